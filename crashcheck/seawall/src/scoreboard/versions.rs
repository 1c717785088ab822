//! The scoreboard row for stores from a newer version, which must be refused unchanged or used as their flags allow.
//!
//! Only one format version exists, so a newer store is simulated by changing the version or a feature bit in the
//! identity file.

use seawall::vfs::mem::{Content, Image, MemVfs};
use seawall::{Error, Store};
use seawall_format::{FORMAT_VERSION, identity, mend};

use super::{COUNTED, Row, Size, case};
use crate::execute::execute;
use crate::generate::Plan;
use crate::images::changed;
use crate::observe::observe;
use crate::options::open;
use crate::panics::quiet_result;
use crate::step::Kind;
use crate::tally::{Piece, Tally};

#[derive(Clone, Copy, Debug)]
enum NewerFormat {
    /// A feature that a program may ignore.
    Ignorable,
    /// A feature that a program must know to write.
    ReadOnly,
    /// A feature that a program must know to read.
    Refuse,
    /// Another version.
    Version,
}

const ALL: [NewerFormat; 4] =
    [NewerFormat::Ignorable, NewerFormat::ReadOnly, NewerFormat::Refuse, NewerFormat::Version];

pub(super) fn versions(row: &mut Row, size: Size, piece: &Piece) {
    let stores: u64 = size.pick(1_000, 100_000);
    row.what = format!("{stores} stores, each with a newer version and three classes of feature bit");
    let plan = Plan::new(row.seed.0, 3, 2);
    row.run(piece, 0..stores, |_, number| {
        // Start from an intact store. Corruption has its own rows.
        let mut sequence = plan.sequence(number);
        sequence.steps.retain(|step| ![Kind::Rot, Kind::FailSync, Kind::FailMerge].contains(&step.kind));
        let image = execute(&sequence).image;
        let mut tally = Tally::of(COUNTED);
        for newer in ALL {
            // The lowest four are in use.
            let bit = 16 << (number % 28);
            let told = |text| format!("sequence {number}, {newer:?}, bit {bit:#x}: {text}");
            tally.add(case(match quiet_result(|| judge(&image, newer, bit)) {
                Ok(judged) => judged.map_err(|text| ("silent", told(text))),
                Err(panic) => Err(("panics", told(panic))),
            }));
        }
        tally
    });
}

/// Returns the store with both copies of its identity changed and their checksums recomputed.
fn made_by(image: &Image, newer: NewerFormat, bit: u32) -> Image {
    let (field, value) = match newer {
        NewerFormat::Ignorable => ("ignorable", bit),
        NewerFormat::ReadOnly => ("read_only", bit),
        NewerFormat::Refuse => ("refuse", bit),
        NewerFormat::Version => ("version", FORMAT_VERSION + 1),
    };
    changed(image, identity::NAME, |content| {
        let mut bytes = content.to_bytes();
        for copy in [0, identity::SECOND_COPY] {
            mend::put::<identity::CopyBytes>(&mut bytes[copy..], field, &value);
        }
        mend::identity(&mut bytes);
        *content = Content::from_bytes(&bytes);
    })
}

fn judge(image: &Image, newer: NewerFormat, bit: u32) -> Result<(), String> {
    let state = |image: &Image| -> Result<_, String> {
        let opened = Store::open_read_only_in(MemVfs::from_image(image.clone()));
        observe(&opened.map_err(|e| e.to_string())?.0).map_err(|e| e.text)
    };
    let known = state(image)?;
    let changed = made_by(image, newer, bit);
    let mem = MemVfs::from_image(changed.clone());
    let opened = open(&mem);
    let looked = state(&changed);
    match (newer, opened) {
        (NewerFormat::Ignorable, Ok((engine, report))) => {
            if report.is_alarm() || observe(&engine).as_ref() != Ok(&known) {
                return Err(format!("a feature that may be ignored changed what is there: {report}"));
            }
            let kept = mem.image().read(identity::NAME) == changed.read(identity::NAME);
            return if kept { Ok(()) } else { Err("the unknown feature bit was cleared".into()) };
        }
        (NewerFormat::ReadOnly, Err(Error::UnsupportedFeature { .. })) if looked.as_ref() == Ok(&known) => {}
        (NewerFormat::Refuse, Err(Error::UnsupportedFeature { .. })) if looked.is_err() => {}
        (NewerFormat::Version, Err(Error::UnsupportedVersion { .. })) if looked.is_err() => {}
        (_, opened) => {
            let opened = opened.map(|(_, report)| report.to_string());
            return Err(format!("a writable open gave {opened:?}, a read-only open {:?}", looked.map(drop)));
        }
    }
    if mem.image() == changed { Ok(()) } else { Err("a refused open modified the store".into()) }
}
