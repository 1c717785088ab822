//! `crashcheck replay`: writes one crash state of a recording to a directory.

use std::path::PathBuf;

use anyhow::bail;
use clap::Args;
use serde_json::json;

use super::explore::unit;
use super::setup::new_dir;
use crate::console::{Exit, Usage, count, print, print_json, values};
use crate::escape;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::file;
use crate::trace::state_dir::StateDir;
use crashcheck_core::profile::Profile;

#[derive(Args, Debug)]
pub(super) struct ReplayArgs {
    /// The state's ID, as printed in a finding
    id: String,
    /// The recording; `-` is standard input
    #[arg(value_hint = values::FILE_OR_STDIN)]
    trace: PathBuf,
    /// The directory to create
    #[arg(long, value_name = "DIR")]
    into: PathBuf,
    /// A profile that allows the state
    #[arg(long, value_parser = Profile::parse, default_value = "posix-strict")]
    profile: Profile,
    /// Treat 4096-byte blocks as atomic, as `explore --blocks` does
    #[arg(long)]
    blocks: bool,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
}

pub(super) fn replay(args: &ReplayArgs) -> anyhow::Result<Exit> {
    let recording = file::read(&args.trace)?;
    let micro = |profile| MicroTrace::new(&recording.trace, profile, unit(args.blocks));
    // State IDs always use the numbering of posix-strict, whatever the profile.
    let (named, micro) = (micro(Profile::PosixStrict), micro(args.profile));
    let loss = Loss::parse(&args.id).filter(|loss| named.allows(loss));
    let loss = loss.and_then(|loss| named.translate(&loss, &micro)).filter(|loss| micro.allows(loss));
    let Some(loss) = loss else {
        let (id, trace, profile) = (&args.id, args.trace.display(), args.profile.name());
        let next = "copy the name and a profile from a finding, and add --blocks if that search used it";
        bail!(Usage(format!("{id} names no state of {trace} under {profile}: {next}")));
    };
    let mut point = CrashPoint::at(&micro, loss.cut);
    new_dir(&args.into, || Ok(StateDir::new(&args.into, &recording)?.show(&point.state(&loss))?))?;
    let seen = format!(
        "{} of {}",
        recording.acks_before(loss.cut),
        count(recording.acks().count(), "acknowledgement")
    );
    print(&format!(
        "{}: the state after step {} of {}, {} lost, {seen} seen before\n",
        escape::path(&args.into),
        loss.cut,
        micro.steps.len(),
        count(loss.lost.len(), "micro-operation")
    ))?;
    let acks: Vec<_> = recording.acks_at(loss.cut).collect();
    print_json(args.json, &json!({ "cut": loss.cut, "lost": loss.lost.len(), "acks": acks }))?;
    Ok(Exit::Pass)
}
