//! A copy that somebody else makes of a store that runs, file by file: cp, rsync, tar.
//!
//! I own the mixes. Each name is copied at an instant of its own, at which it may not be there. The copy must open with a
//! state that the store had meanwhile, or name what it lacks (P41). No file changes while it is copied.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use crashcheck_core::subject::Violation;
use seawall::Error;
use seawall::vfs::mem::{Call, Content, Image, MemVfs};

use super::life::{Judged, Life, OPERATIONS, PAST, ensure, must};
use crate::execute::open;
use crate::judge::{difference, p22};
use crate::observe::observe;
use crate::quiet_result;

/// Some operations during which a copy is made.
pub struct Span {
    operations: Range<usize>,
    directories: Image,
    /// All that stood under each name.
    versions: Vec<(String, Vec<Option<Content>>)>,
}

/// Every span with at most so many mixes: with an instant before each call, and longer ones with one after each operation.
pub fn spans(most: u64) -> Result<Vec<Span>, Violation> {
    let (mut life, seen) = (Life::new(0)?, Arc::new(Mutex::new(Vec::new())));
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
    let mut spans = Vec::new();
    for (is_fine, from) in
        [false, true].into_iter().flat_map(|is_fine| (0..OPERATIONS).map(move |from| (is_fine, from)))
    {
        let span = |to| {
            let calls = within[from..to].iter().flatten().filter(|_| is_fine);
            Span::of(from..to, &ends[from..=to].iter().chain(calls).collect::<Vec<_>>())
        };
        // The longest holds the mixes of the others.
        spans.extend((from + 1..=OPERATIONS).map(span).take_while(|span| span.mixes() <= most).last());
    }
    Ok(spans)
}

/// Leaves out each segment after each operation. No span reaches that far back.
pub(super) fn lacking() -> Judged<u64> {
    let (mut life, mut cases) = (Life::new(0)?, 0);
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

    /// How many copies there can be.
    #[must_use]
    pub fn mixes(&self) -> u64 {
        self.versions.iter().fold(1, |mixes, (_, all)| mixes.saturating_mul(all.len() as u64))
    }

    /// Opens one of them.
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
            Err(Error::Corrupt { .. }) => return Ok(()),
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
