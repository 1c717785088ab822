//! Shows the checker a negative control: a state that no crash can leave, or one with promises that it cannot keep.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::Context;
use nix::mount::{MsFlags, mount};
use serde::{Deserialize, Serialize};

use super::{Reply, Worker};
use crate::explore::expect::files::Files;
use crate::sandbox::namespaces;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::ignored::Ignored;
use crate::trace::recording::Note;
use crashcheck_console::names;

/// How a control differs from the crash state that it is made from.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Control {
    /// The crash point whose acknowledgements the checker gets.
    pub(crate) promised: usize,
    /// Patterns of files that are taken from that crash point too.
    pub(crate) ignored: Vec<String>,
    /// One more acknowledgement, which the program never made.
    pub(crate) made_up: Option<String>,
    /// Whether the files that the program changed hold garbage.
    pub(crate) garbled: bool,
    /// Files outside the directory that appear empty, as encoded names.
    pub(crate) emptied: Vec<String>,
}

impl Worker<'_> {
    pub(super) fn control(
        &mut self,
        micro: &MicroTrace,
        files: Option<&mut Files<'_>>,
        loss: &Loss,
        control: &Control,
    ) -> anyhow::Result<Reply> {
        let (mut point, mut later) =
            (CrashPoint::at(micro, loss.cut), CrashPoint::at(micro, control.promised));
        let mut state = point.state(loss);
        let lossless = Loss { cut: control.promised, ..Loss::default() };
        state.take_ignored(&later.state(&lossless), &Ignored::new(&control.ignored)?);
        if control.garbled {
            state.garble();
        }
        if let Some(Err(reason)) = files.map(|files| files.judge_as_of(&state, &mut later, control.promised))
        {
            return Ok(Err(reason).into());
        }
        let (mut acks, mut history) = self.promises(control.promised);
        acks.extend(control.made_up.clone());
        history.extend(
            control.made_up.iter().flat_map(|text| [Note::Begin(text.clone()), Note::Ack(text.clone())]),
        );
        let (result, read_acks) = self.on(&state, loss, |checker| {
            let emptied = empty(&control.emptied)?;
            // No report shows the server's output for this name.
            let checked = checker.check_reading(&acks, &history, "control");
            emptied.iter().for_each(|path| namespaces::unmount(path));
            checked
        })?;
        Ok(Reply { read_acks, ..result.into() })
    }
}

/// Mounts an empty file over each of these files that exists, and returns their paths.
fn empty(files: &[String]) -> anyhow::Result<Vec<PathBuf>> {
    let paths = files.iter().map(|file| PathBuf::from(names::name(file)));
    let paths: Vec<PathBuf> = paths.filter(|path| path.is_file()).collect();
    for path in &paths {
        // The working directory is the state, which is private. The mount outlives the name.
        let (blank, none) = (tempfile::NamedTempFile::new_in("/proc/self/cwd")?, None::<&str>);
        fs::set_permissions(&blank, Permissions::from_mode(0o666))?;
        mount(Some(blank.path()), path, none, MsFlags::MS_BIND, none)
            .with_context(|| format!("mounting an empty file over {}", path.display()))?;
    }
    Ok(paths)
}
