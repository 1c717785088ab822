//! `seawall history`: prints the audit log and the groups' memberships. It works even if the store cannot be opened.

use std::io::Write;
use std::path::PathBuf;

use crashcheck_console::escape::word;
use seawall::{Membership, Noted, Proof, Store};
use serde::Serialize;

use super::report_gap;
use crate::exit::{Exit, Failure};
use crate::print::{Data, json, name};

/// Print the audit log and membership history, even if the store cannot be opened (read-only).
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The store's directory.
    dir: PathBuf,
    /// Print only this group's memberships.
    #[arg(long)]
    group: Option<u64>,
    /// Print one JSON object per line; payloads are in `data` if they are UTF-8, otherwise in `data_hex`.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
enum View<'a> {
    Evidence(&'a Noted),
    EvidenceGone {
        fault: &'static str,
    },
    Membership {
        #[serde(flatten)]
        membership: &'a Membership,
        #[serde(flatten)]
        data: Data<'a>,
    },
}

impl View<'_> {
    fn line(&self, out: &mut impl Write) -> std::io::Result<()> {
        match self {
            Self::Evidence(Noted { sequence, epoch, event }) => {
                let act = name(&event.act);
                write!(out, "{sequence:>8}  epoch {epoch}  {act:<13} {}", word(&event.text))?;
                if !event.bytes.is_empty() {
                    write!(out, ", bytes {}..{}", event.bytes.start, event.bytes.end)?;
                }
                if event.index.0 > 0 {
                    write!(out, ", group {} index {}", event.group, event.index)?;
                }
                if event.position.0 > 0 {
                    write!(out, ", kept up to position {}", event.position)?;
                }
                writeln!(out)
            }
            Self::EvidenceGone { fault } => writeln!(out, "the audit log is damaged: {fault}"),
            Self::Membership { membership: Membership { source, group, id, state, .. }, data } => {
                let (source, state) = (name(source), name(state));
                writeln!(out, "group {group}  {source:<8} {}.{}  {state:<8}  {data}", id.term, id.index)
            }
        }
    }
}

impl Args {
    /// Prints the audit log, oldest event first, then the memberships.
    pub(crate) fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        let failed = |e| Failure::store(&self.dir, e);
        let evidence = Store::evidence(&self.dir).map_err(failed)?;
        let (memberships, gaps) = Store::memberships_and_gaps(&self.dir).map_err(failed)?;
        let fault = evidence.fault(0);
        let wanted = memberships.iter().filter(|m| self.group.is_none_or(|group| group == m.group.0));
        let is_damaged = fault.is_some() || wanted.clone().any(|m| m.state == Proof::Damaged);
        let views = evidence
            .events
            .iter()
            .map(View::Evidence)
            .chain(fault.map(|fault| View::EvidenceGone { fault }))
            .chain(wanted.map(|m| View::Membership { membership: m, data: Data::new(&m.data) }));
        for view in views {
            if self.json {
                json(out, &view)?;
            } else {
                view.line(out)?;
            }
        }
        let mut exit = if is_damaged { Exit::Damage } else { Exit::Ok };
        for gap in gaps {
            exit = report_gap(&self.dir, gap, out)?;
        }
        Ok(exit)
    }
}
