//! Records a command that writes to several directories. It runs on one in-memory copy of all of them, because they may
//! be on different file systems.

use std::io::PipeReader;
use std::sync::atomic::AtomicBool;

use crate::advice;
use crate::record::session::{self, Options, Recorded};
use crate::sandbox::multi_dir::{self, Part};
use crate::sandbox::privileges::Rights;
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::location;
use crate::trace::metadata::Metadata;
use crate::trace::recording::Recording;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::trace::Ino;

/// Like [`session::record_with`], for the directories in `options.parts`.
pub(crate) fn record(
    options: &Options,
    owner: Option<Rights>,
    events: Option<PipeReader>,
    stop: &AtomicBool,
) -> anyhow::Result<Recorded> {
    advice::set_needs_fuse();
    options.parts.iter().try_for_each(|part| location::allow(&part.dir()))?;
    let start = read_parts(&options.parts, options.limit)?;
    let micro = MicroTrace::new(&start.trace, Profile::PosixStrict, Unit::Sector);
    session::on_copy(options, (&start, &micro, &Loss::default()), owner, events, stop)
}

/// Reads several directories into the initial state of one recording.
pub(crate) fn read_parts(parts: &[Part], mut limit: u64) -> anyhow::Result<Recording> {
    let mut all = Recording::default();
    for part in parts {
        let start = session::read_start(&part.dir(), limit)?;
        limit -= start.bytes;
        let (Recording { trace, modes, .. }, first) = (start.recording, u32::try_from(all.modes.len())?);
        let (moved, number) = (|path| format!("{}/{path}", part.name), |ino: Ino| Ino(first + ino.0));
        let tree = &mut all.trace.initial;
        tree.dirs.extend(part.name.match_indices('/').map(|(at, _)| part.name[..at].to_owned()));
        tree.dirs.extend(trace.initial.dirs.into_iter().map(moved).chain([part.name.clone()]));
        tree.files.extend(trace.initial.files.into_iter().map(|(path, file)| (moved(path), file)));
        tree.links.extend(trace.initial.links.into_iter().map(|(path, link)| (moved(path), link)));
        all.trace.inos.extend(trace.inos.into_iter().map(|(path, ino)| (moved(path), number(ino))));
        all.modes.extend(modes.into_iter().map(|(ino, mode)| (number(ino), mode)));
    }
    all.metadata = Metadata::read(&all.trace, &multi_dir::top(parts).unwrap_or_else(|| "/".into()))?;
    all.origin.here = true;
    Ok(all)
}
