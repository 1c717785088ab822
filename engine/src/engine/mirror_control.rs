//! All that the engine knows of a mirror, apart from its file system. The mirror is a layer above, which attaches itself.

use super::RawEngine;
use crate::types::error::{Error, Result};
use crate::types::mirror::MirrorStatus;

pub(crate) const NO_MIRROR: Error =
    Error::InvalidOption { option: "mirror", why: "must be set for this call" };

/// Implemented by the mirror's worker.
pub(crate) trait MirrorControl: Send + Sync {
    fn status(&self) -> MirrorStatus;
    fn maintain(&self);
    /// Resyncs a member that is out of service, which may be empty if `is_new`. Otherwise compares all files.
    fn resync(&self, is_new: bool) -> Result<()>;
    /// Notes that the store was closed cleanly.
    fn closed(&self);
    fn abandon(&self);
    fn end(&self);
}

impl RawEngine {
    fn tended(&self) -> Result<&dyn MirrorControl> {
        self.mirror.as_deref().ok_or(NO_MIRROR)
    }

    pub(crate) fn resync(&self) -> Result<()> {
        self.tended()?.resync(false)
    }

    pub(crate) fn resync_new_disk(&self) -> Result<()> {
        self.tended()?.resync(true)
    }
}
