//! Runs openraft's suites on seawall on a real disk.
//!
//! The suites are large generic code, so they are instantiated once here for the command and all tests.

mod machine_0_10;
mod machine_0_9;

use std::fmt::Debug;
use std::io;
use std::path::Path;

use seawall::vfs::os::OsVfs;
use seawall_openraft::v0_10::AnyConfig;
use seawall_openraft::{Node, v0_9, v0_10};

use super::of_openraft::{close_node, open_node, stable};
use crate::outcome::Tally;
use crate::suite::{Restarts, Subject};
use crate::suite_0_10::{Members, Nodes};
use crate::{suite_0_9, suite_0_10};

openraft_0_10::declare_raft_types!(Types: D = String, R = ());

/// The group under test.
const GROUP: u64 = 7;

/// The suite of openraft 0.9.
#[must_use]
pub fn nine(restarts: Restarts) -> Tally {
    suite_0_9::run(Nine, restarts)
}

/// The suite of openraft 0.10.
#[must_use]
pub fn ten(restarts: Restarts) -> Tally {
    ten_with::<Types>(v0_10::Log::open, restarts)
}

/// `Log::open`, or a function that calls `Log::open_with`.
type OpenLog<C> = fn(&Node, u64) -> seawall::Result<v0_10::Log<C>>;

/// The suite of openraft 0.10 with an application's type configuration and codec. `open_log` gets the node and a group.
#[must_use]
pub fn ten_with<C>(open_log: OpenLog<C>, restarts: Restarts) -> Tally
where
    C: AnyConfig<NodeId: From<u64>, Node: Default, D: Debug, R: Debug + Default>,
    Members<C>: From<Nodes<C>>,
{
    suite_0_10::run(Ten(open_log), restarts)
}

/// Opens the store in a directory, expecting that it was closed cleanly.
fn open_clean(dir: &Path) -> io::Result<Node> {
    let (node, report) = open_node(OsVfs::at(dir))?;
    assert!(report.clean && !report.is_alarm(), "{report}");
    Ok(node)
}

#[derive(Clone)]
struct Nine;

impl Subject for Nine {
    type Config = stable::Types;
    type Log = v0_9::Log<stable::Types>;
    type Machine = machine_0_9::Machine;
    type Open = Node;

    async fn open(&self, dir: &Path) -> io::Result<(Node, Self::Log, Self::Machine)> {
        let node = open_clean(dir)?;
        let snapshots = v0_9::Snapshots::open(&node, GROUP).map_err(io::Error::other)?;
        let log = v0_9::Log::open(&node, GROUP).map_err(io::Error::other)?;
        Ok((node, log, machine_0_9::Machine::new(snapshots)))
    }

    async fn close(&self, node: Node) -> io::Result<()> {
        close_node(node).await
    }
}

#[derive(Clone)]
struct Ten<C>(OpenLog<C>);

impl<C: AnyConfig<R: Default>> Subject for Ten<C> {
    type Config = C;
    type Log = v0_10::Log<C>;
    type Machine = machine_0_10::Machine<C>;
    type Open = Node;

    async fn open(&self, dir: &Path) -> io::Result<(Node, Self::Log, Self::Machine)> {
        let node = open_clean(dir)?;
        let snapshots = v0_10::Snapshots::open(&node, GROUP).map_err(io::Error::other)?;
        let log = (self.0)(&node, GROUP).map_err(io::Error::other)?;
        Ok((node, log, machine_0_10::Machine::new(snapshots)))
    }

    async fn close(&self, node: Node) -> io::Result<()> {
        close_node(node).await
    }
}
