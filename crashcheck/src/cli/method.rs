//! Chooses how to record and where to check states, from what the command line needs and the machine allows.

use std::path::Path;

use anyhow::bail;

use crate::sandbox::machine::{self, Features, Need};
use crate::sandbox::namespaces;
use crate::trace::stash;

/// What the machine allows. The error says why there is no sandbox.
pub(super) struct Method(Result<Features, String>);

impl Method {
    pub(super) fn find(has_server: bool) -> anyhow::Result<Self> {
        machine::probe(has_server).map(Self)
    }

    pub(super) fn has_sandbox(&self) -> bool {
        self.0.is_ok()
    }

    pub(super) fn has_fuse(&self) -> bool {
        self.0.as_ref().is_ok_and(|features| features.fuse)
    }

    /// Fails if `what` cannot work here.
    pub(super) fn require(&self, need: Need, what: &str) -> anyhow::Result<()> {
        let advice = need.container_advice();
        match &self.0 {
            Err(why) => {
                bail!("{what} needs namespaces and mounts, which are not allowed here ({why}); {advice}")
            }
            Ok(_) if need == Need::Fuse && !self.has_fuse() => bail!(
                "{what} needs FUSE, which cannot be used here: load the kernel's module `fuse`, let this user open \
                 /dev/fuse (chmod 666 /dev/fuse), or {advice}"
            ),
            Ok(_) => Ok(()),
        }
    }

    /// Enters the sandbox, or else does without. Call it before starting any thread.
    pub(super) fn enter(&self) -> anyhow::Result<()> {
        if self.has_sandbox() {
            return namespaces::enter();
        }
        machine::set_plain();
        Ok(())
    }

    /// Says where the states of a directory will be checked, and fails if that is impossible.
    pub(super) fn place_of_states(&self, dir: &Path) -> anyhow::Result<String> {
        if self.has_sandbox() {
            return Ok("checking states in sandboxes".to_owned());
        }
        Ok(format!(
            "checking states in the plain directory with one worker, since namespaces or mounts are not allowed; its \
             contents are in {} meanwhile",
            crate::escape::path(&stash::choose(dir)?)
        ))
    }
}
