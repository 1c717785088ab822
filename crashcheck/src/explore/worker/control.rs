//! Shows the checker a negative control: a state that no crash can leave, or one with promises that it cannot keep.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::Context;
use nix::mount::{MsFlags, mount};
use serde::{Deserialize, Serialize};

use super::opens::Opens;
use super::{Reply, Worker};
use crate::explore::checker::Checker;
use crate::explore::expect::files::{Files, has_line};
use crate::explore::footprint;
use crate::sandbox::{machine, namespaces};
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace, State};
use crate::trace::ignored::Ignored;
use crate::trace::recording::Note;
use crashcheck_console::names;
use crashcheck_core::body::{Entry, Listed};

/// How a control differs from the crash state that it is made from.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Control {
    /// The crash point whose acknowledgements the checker gets.
    pub(crate) promised: usize,
    /// Patterns of files that are taken from that crash point too.
    pub(crate) ignored: Vec<String>,
    /// Whether those files are as at the start instead.
    pub(crate) resets_ignored: bool,
    /// Whether the state is one that the program could leave if its syncs did nothing.
    pub(crate) without_syncs: bool,
    /// Whether the built-in check of files requires the made-up acknowledgement as a line.
    pub(crate) is_line: bool,
    /// One more acknowledgement, which the program never made.
    pub(crate) made_up: Option<String>,
    /// Whether the files that the program changed hold garbage.
    pub(crate) garbled: bool,
    /// Whether they are empty.
    pub(crate) truncated: bool,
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
        let unsynced = control.without_syncs.then(|| micro.without_syncs());
        let mut point = CrashPoint::at(unsynced.as_ref().unwrap_or(micro), loss.cut);
        let mut later = CrashPoint::at(micro, control.promised);
        let mut state = point.state(loss);
        let cut = if control.resets_ignored { 0 } else { control.promised };
        let lossless = Loss { cut, ..Loss::default() };
        state.take_ignored(&CrashPoint::at(micro, cut).state(&lossless), &Ignored::new(&control.ignored)?);
        if control.garbled {
            state.garble();
        }
        if control.truncated {
            state.truncate();
        }
        if files.is_some()
            && control.is_line
            && control.made_up.as_ref().is_some_and(|text| !has_line(&state, text))
        {
            return Ok(Err("a line is in no file".to_owned()).into());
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
        let changed = self.changed_files(&state);
        let emptied = control.emptied.iter().map(|file| PathBuf::from(names::name(file)));
        let mut emptied: Vec<PathBuf> = emptied.filter(|path| path.is_file()).collect();
        emptied.extend(Vec::from_iter(emptied.iter().filter_map(|path| self.linked.copy_of(path))));
        let user = self.options.checker.user;
        // No report shows the server's output for this name.
        let check = |checker: &mut Checker| checker.check_reading(&acks, &history, "control");
        self.on(&state, loss, |checker| {
            let opens = Opens::watch(&changed);
            let (result, read_acks) = if machine::is_plain() && !emptied.is_empty() {
                let checked = footprint::with_empty(&emptied, user, || checker.afresh(check))?;
                // Without the experiment, the acknowledged data may be in those files.
                let assumed =
                    if acks.is_empty() { Ok(()) } else { Err("the files cannot be emptied".to_owned()) };
                checked.unwrap_or(Ok((assumed, false)))?
            } else {
                empty(&emptied)?;
                let checked = check(checker);
                emptied.iter().for_each(|path| namespaces::unmount(path));
                checked?
            };
            Ok(Reply { read_acks, opened_changes: opens.has_seen_one(), ..result.into() })
        })
    }

    /// The files of a state that the program has written, or given their names.
    fn changed_files(&self, state: &State<'_>) -> Vec<String> {
        let initial = &self.recording.trace.inos;
        let is_changed = |listed: &&Listed| match listed.entry {
            Entry::File(ino) => state.changing.contains(&ino) || initial.get(&*listed.path) != Some(&ino),
            _ => false,
        };
        state.list.iter().filter(is_changed).map(|listed| listed.path.to_string()).collect()
    }
}

/// Mounts an empty file over each of these files.
fn empty(paths: &[PathBuf]) -> anyhow::Result<()> {
    for path in paths {
        // The working directory is the state, which is private. The mount outlives the name.
        let (blank, none) = (tempfile::NamedTempFile::new_in("/proc/self/cwd")?, None::<&str>);
        fs::set_permissions(&blank, Permissions::from_mode(0o666))?;
        mount(Some(blank.path()), path, none, MsFlags::MS_BIND, none)
            .with_context(|| format!("mounting an empty file over {}", path.display()))?;
    }
    Ok(())
}
