//! The public API of garbage collection: which groups pin segments, and segment rewrite on demand (see `log::rewrite`).

use seawall_format::types::GroupId;

use super::RawEngine;
use crate::types::error::Result;
use crate::types::options::MergePolicy;
use crate::types::status::MergeStatus;

impl RawEngine {
    pub(crate) fn pinned_segments(&self, group: GroupId) -> usize {
        self.shared.segments.catalog().index.sealed_segments(group)
    }

    pub(crate) fn merge(&self, policy: &MergePolicy) -> Result<MergeStatus> {
        policy.check()?;
        while self.shared.background.rewrite(policy)? {}
        Ok(self.shared.background.merge_status())
    }
}
