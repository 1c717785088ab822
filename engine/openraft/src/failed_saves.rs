//! The groups whose state machine was dropped unsaved, although the store could not rebuild it.
//!
//! It may have been the last copy, so neither the group's supervisor nor the store's close ends with a success until a repair.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use seawall::{Error, GroupId, Result};

/// Each such group, and why it was not saved.
#[derive(Default)]
pub(crate) struct FailedSaves(Mutex<BTreeMap<GroupId, String>>);

impl FailedSaves {
    fn causes(&self) -> MutexGuard<'_, BTreeMap<GroupId, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn insert(&self, group: GroupId, cause: impl Display) {
        self.causes().insert(group, cause.to_string());
    }

    pub(crate) fn remove(&self, group: GroupId) {
        self.causes().remove(&group);
    }

    pub(crate) fn check(&self, group: GroupId) -> Result<()> {
        self.causes().get(&group).map_or(Ok(()), |cause| Err(error(group, cause)))
    }

    pub(crate) fn check_all(&self) -> Result<()> {
        self.causes().first_key_value().map_or(Ok(()), |(group, cause)| Err(error(*group, cause)))
    }
}

fn error(group: GroupId, cause: &str) -> Error {
    let source = io::Error::other(format!(
        "{cause}. It may have been the last copy of corrupt data: restart this node, and repair it from its peers or a backup"
    ));
    Error::Io { doing: "saving the state machine of", path: format!("group {group}"), source }
}
