//! Backups of one member of a mirror.
//!
//! A member records only its own role. If the mirror goes on without it, only the other member records that. So a member
//! is refused if its role proves that it is behind, and the backup has a caveat unless its role proves that it is not.

use std::io::ErrorKind;
use std::path::Path;

use seawall_format::mirror::{NAME, Role};

use super::Backup;
use crate::mirror::vfs::role_file;
use crate::types::error::{Error, Result};
use crate::vfs::{Access, DynVfs};

impl Backup {
    /// As [`Backup::of`], but the directory may also be one member of a mirror. Checkpoints and restores of it are ordinary,
    /// unmirrored directories. Show the [caveat](Backup::caveat) to the operator. In the process that has the mirror open,
    /// use [`Engine::backup`](crate::Engine::backup), which is never behind.
    ///
    /// # Errors
    /// [`Error::MemberBehind`] if the member is being resynced.
    #[doc(hidden)]
    pub fn of_member(dir: impl AsRef<Path>) -> Result<Self> {
        Self::of_directory(DynVfs::at(dir.as_ref()), true)
    }

    /// Why the backup may lack acknowledged writes: it was taken from a member of a mirror, or nothing confirms some entries.
    #[must_use]
    #[doc(hidden)]
    pub fn caveat(&self) -> Option<&'static str> {
        crate::types::caveat::join(self.caveat, self.view.report.doubt())
    }

    /// Whether the store had lost its high-water file after a close, and possibly its newest segments with it.
    #[doc(hidden)]
    #[must_use]
    pub fn is_end_unknown(&self) -> bool {
        self.caveat.is_some_and(|caveat| caveat.contains(crate::types::report::END_UNCONFIRMED))
    }
}

/// Why a directory may be behind the other member of its mirror. `None` if it is not, or is not a member.
pub(crate) fn caveat(vfs: &DynVfs) -> Result<Option<&'static str>> {
    let file = match vfs.open(NAME, Access::Read) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
        file => file.map_err(Error::io("open", NAME))?,
    };
    let Some(badge) = role_file::read(&file).map_err(Error::io("read", NAME))? else {
        let what = "this member's role in the mirror is unknown, so use the other member";
        return Err(Error::Damaged { file: NAME.into(), offset: 0, what });
    };
    match badge.role {
        Role::Copy => Err(Error::MemberBehind),
        Role::Alone => Ok(None),
        Role::Awaited | Role::Closed => {
            Ok(Some("this is one member of a mirror; it is behind if the store has run without it"))
        }
        Role::Trailing => Ok(Some(
            "this is a member of a mirror that writes do not wait for; the other member may have more acknowledged writes",
        )),
    }
}
