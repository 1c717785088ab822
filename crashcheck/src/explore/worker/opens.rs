//! Shows whether the checker opens any of some files of the state in the working directory.

use std::path::Path;

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

use crashcheck_console::names;

pub(super) struct Opens(nix::Result<Inotify>);

impl Opens {
    pub(super) fn watch(paths: &[String]) -> Self {
        Self(Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).and_then(|inotify| {
            for path in paths {
                inotify.add_watch(Path::new(&names::name(path)), AddWatchFlags::IN_OPEN)?;
            }
            Ok(inotify)
        }))
    }

    /// A file that cannot be watched may have been opened.
    pub(super) fn has_seen_one(self) -> bool {
        self.0.ok().is_none_or(|inotify| inotify.read_events().is_ok())
    }
}
