//! Probes copies of a running store made file by file, as with `cp`, `rsync` or `tar`.
//!
//! The copy must recover to a state that the store had during the copying, or report what is missing (P41). An atomic copy
//! must lose nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};

use crashcheck_core::subject::Violation;
use seawall::vfs::mem::{Call, Content, Image, MemVfs, PAGE};
use seawall::{Error, Side};

use super::{Fork, Origin};
use crate::difference::difference;
use crate::observe::observe;
use crate::options::open;
use crate::oracle::State;
use crate::panics::quiet_result;
use crate::restored::open_without_alarm;
use crate::simulator::life::Life;
use crate::simulator::step::probe::{MAX_MIXES, Sample};
use crate::violation::{Judged, ensure, holds, must, p22, sum_cases};

/// Runs one operation, if any is left. Returns the images before each of its calls, and the one after it.
fn instants(fork: &mut Fork) -> Judged<Option<Vec<Image>>> {
    let (disk, paths, (sender, seen)) = (fork.disk(), fork.paths(), mpsc::channel());
    fork.disk().set_faults(Some(Arc::new(move |_: &Call| sender.send(disk.image()).ok().and(None))));
    let advanced = fork.advance(1);
    fork.disk().set_faults(None);
    let mut images: Vec<_> = seen.try_iter().chain([fork.disk().image()]).collect();
    images.dedup();
    Ok(advanced?.then(|| images.iter().map(|image| paths.extract(image, Side::First)).collect()))
}

/// Runs all operations, and returns the image for each of the fork's states.
fn images(fork: &mut Fork) -> Judged<Vec<Image>> {
    let mut images = vec![fork.image()];
    while fork.advance(1)? {
        images.push(fork.image());
    }
    Ok(images)
}

fn check_copy(image: Image, allowed: &[State]) -> Judged<u64> {
    match open(&MemVfs::from_image(image)) {
        Err(Error::Corrupt { report }) => {
            ensure(!report.lost.is_empty(), "P41", || format!("no loss is reported: {report}"))?
        }
        opened => match observe(&must("open", opened)?.0) {
            Err(unread) => ensure(unread.told, "P41", || unread.text)?,
            Ok(seen) => ensure(allowed.contains(&seen), "P41", || difference(allowed, &seen))?,
        },
    }
    Ok(1)
}

pub(super) fn atomic(origin: &Origin<'_>) -> Judged<u64> {
    let mut fork = origin.fork()?;
    let mut cases = 0;
    while let Some(images) = instants(&mut fork)? {
        for image in images {
            let copy = open_without_alarm(&MemVfs::from_image(image))?;
            holds(&copy, &fork.states[fork.states.len() - 2..], "P41", "a copy of one instant")?;
            cases += 1;
        }
    }
    Ok(cases)
}

/// The other files are copied before or after the spliced one.
pub(super) fn spliced(origin: &Origin<'_>, operations: usize) -> Judged<u64> {
    let mut fork = origin.fork()?;
    let mut cases = 0;
    let images = images(&mut fork)?;
    for (span, allowed) in images.windows(operations + 1).zip(fork.states.windows(operations + 1)) {
        for (name, old) in &span[0].files {
            let Some(new) = span[operations].files.get(name).filter(|new| *new != old) else { continue };
            let old = old.to_bytes();
            let new = new.to_bytes();
            let differs = |at: &usize| old[at - PAGE..*at] != new[at - PAGE..*at];
            let offsets = (PAGE..old.len().min(new.len())).step_by(PAGE).filter(differs);
            for others in [&span[0], &span[operations]] {
                cases += sum_cases(&format!("{name} spliced at"), offsets.clone(), |&at| {
                    let mut image = others.clone();
                    image.put(name, &[&old[..at], &new[at..]].concat());
                    check_copy(image, allowed)
                })?;
            }
        }
    }
    Ok(cases)
}

pub(super) fn lacking(origin: &Origin<'_>) -> Judged<u64> {
    let mut fork = origin.fork()?;
    let images = images(&mut fork)?;
    sum_cases("operation", 1..images.len(), |&n| {
        sum_cases("without", images[n].files.keys().filter(|name| name.ends_with(".seg")), |&name| {
            let mut image = images[n].clone();
            image.files.remove(name);
            check_copy(image, &fork.states[n..=n])
        })
    })
}

/// Every version that each file has had. `None` stands for a time at which it did not exist.
#[derive(Clone)]
struct Versions(BTreeMap<String, Vec<Option<Content>>>);

impl Versions {
    fn with(mut self, image: &Image) -> Self {
        for name in image.files.keys() {
            self.0.entry(name.clone()).or_insert_with(|| vec![None]);
        }
        for (name, all) in &mut self.0 {
            let content = image.files.get(name).cloned();
            if !all.contains(&content) {
                all.push(content);
            }
        }
        self
    }

    fn mixes(&self) -> usize {
        self.0.values().map(Vec::len).fold(1, usize::saturating_mul)
    }

    fn mix(&self, mut number: usize) -> BTreeMap<String, Content> {
        let mut files = BTreeMap::new();
        for (name, all) in &self.0 {
            files.extend(all[number % all.len()].clone().map(|content| (name.clone(), content)));
            number /= all.len();
        }
        files
    }
}

/// A range of operations during which a copy is made.
pub struct Span {
    dirs: BTreeSet<String>,
    versions: Versions,
    states: Vec<State>,
}

impl Span {
    /// The longest span from the origin that has at most `most` mixes.
    fn longest(origin: &Origin<'_>, each_call: bool, most: u64) -> Judged<Self> {
        let mut fork = origin.fork()?;
        let Image { dirs, files, .. } = fork.image();
        let mut versions = Versions(files.into_iter().map(|(name, it)| (name, vec![Some(it)])).collect());
        while let Some(images) = instants(&mut fork)? {
            let skipped = if each_call { 0 } else { images.len() - 1 };
            let longer = images[skipped..].iter().fold(versions.clone(), Versions::with);
            if longer.mixes() as u64 > most {
                fork.states.pop();
                break;
            }
            versions = longer;
        }
        Ok(Self { dirs, versions, states: fork.states })
    }

    /// The same, from the step with this index.
    pub(crate) fn in_life(life: &Life, at: usize, each_call: bool, most: u64) -> Judged<Self> {
        let (past, future) = life.steps.split_at(at);
        Self::longest(&Origin { config: life.config.clone(), past, future }, each_call, most)
    }

    /// Returns the number of possible copies.
    #[must_use]
    pub fn mixes(&self) -> u64 {
        self.versions.mixes() as u64
    }

    /// Builds and checks the copy with this number.
    pub fn judge(&self, mix: u64) -> Result<(), Violation> {
        let image =
            Image { dirs: self.dirs.clone(), files: self.versions.mix(mix as usize), ..Image::default() };
        quiet_result(|| check_copy(image, &self.states)).map_err(|panic| p22(&panic))?.map(drop)
    }
}

pub(super) fn mixed(origin: &Origin<'_>, each_call: bool, most: u32, mixes: Sample) -> Judged<u64> {
    let span = Span::longest(origin, each_call, most.into())?;
    sum_cases("mix", mixes.of(0..span.mixes()).take(MAX_MIXES as usize), |&mix| span.judge(mix).map(|()| 1))
}
