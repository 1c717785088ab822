//! Reads recordings of format 2, which release 948f855 wrote.
//!
//! The header has no seal, files are stored without holes, and some fields of today's [`Recording`] do not exist. The
//! types that are shared with the current format have the same encoding in both, which the golden recordings check.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use crashcheck_core::image::{Content, Image};
use crashcheck_core::trace::{Ino, Step, Trace};
use serde::Deserialize;

use crate::trace::recording::{self, Frame, Gap, Meta, Note, Recording, Task};

pub(super) const VERSION: u32 = 2;
/// Format 2 did not pad files that compress well, so their length does not bound the file data in them. This limit is
/// twice the amount of writes that its recorder allowed by default.
pub(super) const MAX_UNPACKED_BYTES: usize = 2 << 30;

/// The directory before the first step.
#[derive(Deserialize)]
struct Initial<'a> {
    dirs: BTreeSet<String>,
    names: BTreeMap<String, Ino>,
    #[serde(borrow)]
    files: BTreeMap<Ino, &'a [u8]>,
    links: BTreeMap<String, String>,
}

/// Everything after the steps.
#[derive(Deserialize)]
struct Details {
    metas: Vec<Meta>,
    notes: Vec<Note>,
    calls: Vec<String>,
    tasks: Vec<Task>,
    sites: Vec<Vec<Frame>>,
    modules: Vec<Module>,
    modes: BTreeMap<Ino, u32>,
    gaps: Vec<Gap>,
    origin: Origin,
}

#[derive(Deserialize)]
struct Module {
    path: String,
    id: Vec<u8>,
    len: u64,
}

#[derive(Deserialize)]
struct Origin {
    recorder: String,
    dir: String,
    given: String,
    command: Vec<String>,
    cwd: String,
    kernel: String,
    filesystem: String,
    exit: i32,
}

/// Decodes an unpacked recording. Only file data may exceed `max_list_bytes`: a list takes many times its encoded size
/// in memory.
pub(super) fn decode(bytes: &[u8], max_list_bytes: usize) -> anyhow::Result<Recording> {
    let (initial, rest) = postcard::take_from_bytes::<Initial<'_>>(bytes)?;
    let (step_count, _) = postcard::take_from_bytes::<usize>(rest)?;
    ensure!(step_count <= max_list_bytes, "it has more steps than a file of its length can hold");
    let (steps, rest) = postcard::take_from_bytes::<Vec<Step>>(rest)?;
    ensure!(rest.len() <= max_list_bytes, "its lists are longer than a file of its length can hold");
    let Details { metas, notes, calls, tasks, sites, modules, modes, gaps, origin } =
        postcard::from_bytes(rest)?;
    Ok(Recording {
        trace: initial.with_steps(steps),
        metas,
        notes,
        calls,
        tasks,
        sites,
        modules: modules.into_iter().map(Into::into).collect(),
        modes,
        gaps,
        origin: origin.into(),
        ..Recording::default()
    })
}

impl Initial<'_> {
    fn with_steps(self, steps: Vec<Step>) -> Trace {
        let contents: BTreeMap<Ino, Content> =
            self.files.into_iter().map(|(ino, bytes)| (ino, Content::from_bytes(bytes))).collect();
        let content = |ino: &Ino| contents.get(ino).cloned().unwrap_or_default();
        let files = self.names.iter().map(|(path, ino)| (path.clone(), content(ino))).collect();
        Trace { initial: Image { dirs: self.dirs, files, links: self.links }, inos: self.names, steps }
    }
}

impl From<Module> for recording::Module {
    fn from(Module { path, id, len }: Module) -> Self {
        Self { path, id, len, function: None }
    }
}

impl From<Origin> for recording::Origin {
    fn from(Origin { recorder, dir, given, command, cwd, kernel, filesystem, exit }: Origin) -> Self {
        Self { recorder, dir, given, parts: Vec::new(), command, cwd, kernel, filesystem, exit, here: false }
    }
}
