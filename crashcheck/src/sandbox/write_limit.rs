//! Limits writes to one directory with Landlock, which needs no privileges.

use std::path::Path;

use landlock::{
    ABI, AccessFs, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset, RulesetAttr, RulesetCreated,
    RulesetCreatedAttr,
};

/// The first version that covers truncation.
const VERSION: ABI = ABI::V3;

fn rules() -> anyhow::Result<RulesetCreated> {
    let strict = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    Ok(strict.handle_access(AccessFs::from_write(VERSION))?.create()?)
}

pub(crate) fn is_supported() -> bool {
    rules().is_ok()
}

/// Applies to this thread and to all that it starts, for good.
pub(crate) fn apply(dir: &Path) -> anyhow::Result<()> {
    rules()?
        .add_rule(PathBeneath::new(PathFd::new(dir)?, AccessFs::from_write(VERSION)))?
        .add_rule(PathBeneath::new(PathFd::new("/dev/null")?, AccessFs::WriteFile | AccessFs::Truncate))?
        .restrict_self()?;
    Ok(())
}
