//! Tests copies of a running store made file by file, as with `cp`, `rsync` or `tar`.
//!
//! In a mix, each file is copied at a different instant, and may be absent at that instant. In a splice, one file
//! changes while it is read. The copy must recover to a state that the store had during the copying, or report what is
//! missing (P41). An atomic copy must lose nothing.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use crashcheck_core::subject::Violation;
use seawall::Error;
use seawall::vfs::mem::{Call, Content, Image, MemVfs};

use super::workload::{self, OPERATIONS, PAST, Workload};
use crate::difference::difference;
use crate::observe::observe;
use crate::options::open;
use crate::panics::quiet_result;
use crate::violation::{Judged, ensure, holds, must, p22};

/// A range of operations during which a copy is made.
pub struct Span {
    operations: Range<usize>,
    directories: Image,
    /// Every version that each file had in that range.
    versions: Vec<(String, Vec<Option<Content>>)>,
}

/// Returns the disk images between operations, and those before each call within each operation.
fn instants() -> Judged<(Vec<Image>, Vec<Vec<Image>>)> {
    let (mut life, seen) = (Workload::new(0)?, Arc::new(Mutex::new(Vec::new())));
    let (disk, noted) = (life.disk.clone(), seen.clone());
    life.disk.set_faults(Some(Arc::new(move |_: &Call| {
        noted.lock().expect("no panic").push(disk.image());
        None
    })));
    let (mut ends, mut within) = (vec![life.disk.image()], Vec::new());
    for n in 1..=OPERATIONS {
        life.run_to(n)?;
        ends.push(life.disk.image());
        within.push(std::mem::take(&mut *seen.lock().expect("no panic")));
        within[n - 1].dedup();
    }
    life.disk.set_faults(None);
    Ok((ends, within))
}

/// Returns the spans with at most `most` mixes: short ones sampled before each call, and longer ones sampled between
/// operations.
pub fn spans(most: u64) -> Result<Vec<Span>, Violation> {
    let (ends, within) = instants()?;
    let mut spans = Vec::new();
    for (is_fine, from) in
        [false, true].into_iter().flat_map(|is_fine| (0..OPERATIONS).map(move |from| (is_fine, from)))
    {
        let span = |to| {
            let calls = within[from..to].iter().flatten().filter(|_| is_fine);
            Span::of(from..to, &ends[from..=to].iter().chain(calls).collect::<Vec<_>>())
        };
        // The longest span includes the mixes of the shorter ones.
        spans.extend((from + 1..=OPERATIONS).map(span).take_while(|span| span.mixes() <= most).last());
    }
    Ok(spans)
}

/// Copies all files atomically before each call, as a volume snapshot does.
pub(super) fn at_once() -> Judged<u64> {
    let ((_, within), mut cases) = (instants()?, 0);
    for (n, image) in within.into_iter().enumerate().flat_map(|(n, all)| all.into_iter().map(move |i| (n, i)))
    {
        holds(
            &workload::open(&MemVfs::from_image(image), 0)?,
            &PAST.1[n..=n + 1],
            "P41",
            "a copy of one instant",
        )?;
        cases += 1;
    }
    Ok(cases)
}

/// Reads the start of one file, and the rest `operations` later. The other files are copied before or after it.
pub(super) fn spliced(operations: usize) -> Judged<u64> {
    let ((ends, _), mut cases) = (instants()?, 0);
    for (from, (early, late)) in ends.iter().zip(&ends[operations..]).enumerate() {
        for (name, old) in &early.files {
            let Some(new) = late.files.get(name).filter(|new| *new != old) else { continue };
            let (old, new) = (old.to_bytes(), new.to_bytes());
            let differs = |at: &usize| old.get(at - 512..*at) != new.get(at - 512..*at);
            for at in (512..old.len().min(new.len())).step_by(512).filter(differs) {
                for mut image in [early.clone(), late.clone()] {
                    image.put(name, &[&old[..at], &new[at..]].concat());
                    Span::of(from..from + operations, &[&image]).judge(0)?;
                    cases += 1;
                }
            }
        }
    }
    Ok(cases)
}

/// Omits each segment in turn after each operation, which covers segments that are older than any span.
pub(super) fn lacking() -> Judged<u64> {
    let (mut life, mut cases) = (Workload::new(0)?, 0);
    for n in 1..=OPERATIONS {
        life.run_to(n)?;
        let whole = life.disk.image();
        for name in whole.files.keys().filter(|name| name.ends_with(".seg")) {
            let mut image = whole.clone();
            image.files.remove(name);
            Span::of(n..n, &[&image]).judge(0)?;
            cases += 1;
        }
    }
    Ok(cases)
}

impl Span {
    fn of(operations: Range<usize>, instants: &[&Image]) -> Self {
        let names: BTreeSet<_> = instants.iter().flat_map(|image| image.files.keys()).collect();
        let versions = |name: &String| {
            let mut all = Vec::new();
            for content in instants.iter().map(|image| image.files.get(name).cloned()) {
                if !all.contains(&content) {
                    all.push(content);
                }
            }
            (name.clone(), all)
        };
        let directories = Image { dirs: instants[0].dirs.clone(), ..Image::default() };
        Self { operations, directories, versions: names.into_iter().map(versions).collect() }
    }

    /// Returns the number of possible copies.
    #[must_use]
    pub fn mixes(&self) -> u64 {
        self.versions.iter().fold(1, |mixes, (_, all)| mixes.saturating_mul(all.len() as u64))
    }

    /// Builds and checks the copy with this number.
    pub fn judge(&self, mix: u64) -> Result<(), Violation> {
        let (mut image, mut rest, mut taken) =
            (self.directories.clone(), usize::try_from(mix).expect("64 bits"), Vec::new());
        for (name, all) in &self.versions {
            image.files.extend(all[rest % all.len()].clone().map(|content| (name.clone(), content)));
            taken.extend((all.len() > 1).then_some((name, rest % all.len())));
            rest /= all.len();
        }
        let judged = quiet_result(|| self.opens(image)).unwrap_or_else(|panic| Err(p22(&panic)));
        let told = |text| format!("operations {:?}, versions {taken:?}: {text}", self.operations);
        judged.map_err(|wrong| Violation { text: told(wrong.text), ..wrong })
    }

    fn opens(&self, image: Image) -> Judged {
        let (engine, report) = match open(&MemVfs::from_image(image)) {
            Err(Error::Corrupt { report }) => {
                return ensure(!report.lost.is_empty(), "P41", || format!("nothing is named: {report}"));
            }
            opened => must("open", opened)?,
        };
        let allowed = &PAST.1[self.operations.start..=self.operations.end];
        match observe(&engine) {
            Err(unread) => ensure(unread.told, "P41", || unread.text),
            Ok(seen) => {
                ensure(allowed.contains(&seen), "P41", || format!("{report}: {}", difference(allowed, &seen)))
            }
        }
    }
}
