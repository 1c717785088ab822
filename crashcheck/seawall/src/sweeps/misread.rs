//! Tests transient read errors: each read of an open, a full scan and a scrub returns wrong bytes once.
//!
//! This must have no effect (P30): the state is the same, nothing is reported as lost or repaired, and nothing wrong is
//! written to disk. [`crate::inject`] injects the bad read.

use std::sync::Arc;

use crashcheck_core::image::{Image, PAGE};
use seawall::Store;
use seawall::vfs::mem::MemVfs;

use crate::difference::difference;
use crate::frames::frames;
use crate::images::changed;
use crate::inject::{FaultyVfs, Harm, Misread, Source, with_misread};
use crate::observe::observe;
use crate::options::open;
use crate::oracle::State;
use crate::panics::quiet_result;
use crate::sweeps::media::{Known, torn_tail};

/// The name of a scoreboard counter, and a description of the violation.
pub type Finding = (&'static str, String);

/// A store that is opened, read and scrubbed.
struct Subject {
    name: &'static str,
    disk: Source,
    /// Its expected state.
    state: State,
    /// The length of each read.
    reads: Vec<usize>,
}

/// One wrong read of one store.
pub struct Case {
    subject: Arc<Subject>,
    misread: Misread,
}

/// Returns each read with each kind of wrong data, in the whole read or in one sector.
///
/// # Panics
/// If a store does not recover exactly without a bad read.
pub fn cases() -> impl Iterator<Item = Case> + Send {
    subjects().into_iter().flat_map(|subject| {
        let parts = subject.reads.clone().into_iter().enumerate().flat_map(|(read, len)| {
            let sectors = (0..len).step_by(PAGE).map(move |at| at..len.min(at + PAGE));
            std::iter::once(0..len).chain(sectors.filter(move |_| len > PAGE)).map(move |bytes| (read, bytes))
        });
        parts.filter(|(_, bytes)| !bytes.is_empty()).flat_map(move |(read, bytes)| {
            let subject = subject.clone();
            [Harm::Zeros, Harm::Older, Harm::Elsewhere, Harm::Bit].into_iter().map(move |harm| Case {
                subject: subject.clone(),
                misread: Misread { read, bytes: bytes.clone(), harm },
            })
        })
    })
}

/// Returns three stores: closed, left open, and left open with a torn tail.
fn subjects() -> Vec<Arc<Subject>> {
    let subject = |name, now: Image, known: &Known| {
        let older = known.older().pop().expect("the store has an older image");
        let (used, reads) = with_misread(None, || use_all(&now));
        let (state, _) = used.unwrap_or_else(|(_, text)| panic!("store {name} fails without faults: {text}"));
        Arc::new(Subject { name, disk: Source { now, older }, state, reads })
    };
    let clean = Known::clean();
    let unclean = Known::unclean();
    let (mut torn, _) = torn_tail(&unclean);
    let newest =
        torn.files.keys().rfind(|name| name.ends_with(".seg")).expect("a store has a segment").clone();
    let last = *frames(&torn, &newest).last().expect("one was just written");
    let half = last.at + last.len / 2;
    torn = changed(&torn, &newest, |content| content.write(half, &[0; PAGE]));
    vec![
        subject(clean.name, clean.image.clone(), &clean),
        subject(unclean.name, unclean.image.clone(), &unclean),
        subject("torn", torn, &unclean),
    ]
}

/// Opens, reads and scrubs a store, and returns its state and the resulting disk.
fn use_all(image: &Image) -> Result<(State, MemVfs), Finding> {
    let alarm = |text| ("false_alarms", text);
    let mem = MemVfs::from_image(image.clone());
    let (engine, report) = open(&mem).map_err(|e| alarm(format!("open refused: {e}")))?;
    if report.is_alarm() {
        return Err(alarm(format!("open said {report}")));
    }
    let state = observe(&engine).map_err(|e| alarm(e.to_string()))?;
    let scrubbed = engine.scrub(u64::MAX).map_err(|e| alarm(format!("a scrub ends in: {e}")))?;
    if !scrubbed.lost.is_empty() {
        return Err(alarm(format!("a scrub found {:?}", scrubbed.lost)));
    }
    Ok((state, mem))
}

impl Case {
    /// Runs the case and returns its violation, if any.
    #[must_use]
    pub fn finding(&self) -> Option<Finding> {
        let name = self.subject.name;
        let found = quiet_result(|| self.judge()).unwrap_or_else(|panic| Err(("panics", panic)));
        let Misread { read, bytes, harm } = &self.misread;
        let what = format!("bytes {bytes:?} of read {read} gave {harm:?}, in the store {name}");
        found.err().map(|(kind, text)| (kind, format!("{what}: {text}")))
    }

    fn judge(&self) -> Result<(), Finding> {
        let Subject { disk, state, .. } = &*self.subject;
        let misread = Some((self.misread.clone(), disk.clone()));
        let (seen, mem) = with_misread(misread, || use_all(&disk.now)).0?;
        if seen != *state {
            return Err(("silent", difference(&[state], &seen)));
        }
        // The bad read must not have affected anything that was written.
        let (store, report) = Store::open_read_only_in(FaultyVfs(mem))
            .map_err(|e| ("silent", format!("the next open failed: {e}")))?;
        let damage = store.verify().map_err(|e| ("silent", e.to_string()))?.damage;
        if report.is_alarm() || !damage.is_empty() {
            return Err(("silent", format!("the next open reports {report}, and finds {damage:?}")));
        }
        let again = observe(&store).map_err(|e| ("silent", e.to_string()))?;
        if again != *state {
            return Err(("silent", format!("the next open: {}", difference(&[state], &again))));
        }
        Ok(())
    }
}
