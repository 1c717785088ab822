//! A read that is wrong once: at each read of an open, of all entries and snapshots, and of a scrub.
//!
//! I own what must come of it, which is nothing (P30): the same state as without it, nothing called lost or repaired,
//! and nothing wrong on the disk after it. I do not know how a read is made wrong (see planted).

use std::sync::Arc;

use crashcheck_core::image::{Image, PAGE};
use seawall::Store;
use seawall::vfs::mem::MemVfs;

use crate::execute::open;
use crate::judge::difference;
use crate::media::{Known, changed, torn_tail};
use crate::observe::observe;
use crate::oracle::State;
use crate::planted::{Harm, Misread, PlantedVfs, Source, with_misread};
use crate::quiet_result;
use crate::truth::frames;

/// What is wrong, and the number of a row that counts it.
pub type Finding = (&'static str, String);

/// A store that is opened, read and scrubbed.
struct Subject {
    name: &'static str,
    disk: Source,
    /// What it holds.
    state: State,
    /// How many bytes each read gives.
    reads: Vec<usize>,
}

/// One wrong read of one store.
pub struct Case {
    subject: Arc<Subject>,
    misread: Misread,
}

/// Each read with each kind of wrong bytes: all of them, or one sector.
///
/// # Panics
/// If a store is not found exact without a wrong read.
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

/// A store that was closed, one that was left open, and one that is torn besides.
fn subjects() -> Vec<Arc<Subject>> {
    let subject = |name, now: Image, known: &Known| {
        let older = known.older().pop().expect("it has a past");
        let (used, reads) = with_misread(None, || use_all(&now));
        let (state, _) = used.unwrap_or_else(|(_, text)| panic!("the store {name}, misread nowhere: {text}"));
        Arc::new(Subject { name, disk: Source { now, older }, state, reads })
    };
    let (clean, unclean) = (Known::clean(), Known::unclean());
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

/// Opens a store, reads all that it holds and scrubs it. Gives that, and the disk after it.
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
    /// What came of it, if anything did.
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
        // What was written meanwhile is as it must be.
        let (store, report) = Store::open_read_only_in(PlantedVfs(mem))
            .map_err(|e| ("silent", format!("the next look is refused: {e}")))?;
        let damage = store.verify().map_err(|e| ("silent", e.to_string()))?.damage;
        if report.is_alarm() || !damage.is_empty() {
            return Err(("silent", format!("the next look says {report}, and finds {damage:?}")));
        }
        let again = observe(&store).map_err(|e| ("silent", e.to_string()))?;
        if again != *state {
            return Err(("silent", format!("the next look: {}", difference(&[state], &again))));
        }
        Ok(())
    }
}
