//! The command lines of the servers.

use std::path::Path;
use std::time::Duration;

use crate::cluster::{Cluster, Server, Start};
use crate::machines::name;
use crate::network::{CLIENT_PORT, PEER_PORT, address};
use crate::options;

pub const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Small, so that snapshots are built and sent during most faults.
pub const SNAPSHOT_ENTRIES: u64 = 500;

fn words(program: &Path, arguments: &str) -> Vec<String> {
    [program.display().to_string()]
        .into_iter()
        .chain(arguments.split_whitespace().map(String::from))
        .collect()
}

impl Cluster<'_> {
    pub fn command(&self, node: usize) -> Vec<String> {
        let (program, arguments) = match (&self.options.etcd, &self.options.other_build) {
            (Some(etcd), _) => (etcd, self.etcd_arguments(node)),
            (None, Some(other)) if self.servers[node].uses_other_build => (other, self.node_arguments(node)),
            (None, _) => (self.options.build.as_ref().unwrap_or(&self.program), self.node_arguments(node)),
        };
        words(program, &arguments)
    }

    /// The command that founds a node's cluster in its directory, from the store in `from`.
    pub fn found_command(&self, node: usize, from: &str) -> Option<Vec<String>> {
        let (Server { id, cluster, .. }, dir, members) = (&self.servers[node], name(node), self.members());
        let arguments =
            format!("found --cluster {cluster} --id {id:x} --from {from} --dir {dir} --members {members}");
        Some(words(self.options.build.as_ref()?, &arguments))
    }

    fn members(&self) -> String {
        let member = |node: usize| format!("{:x}={}:{PEER_PORT}", self.servers[node].id, address(node));
        self.all().into_iter().map(member).collect::<Vec<_>>().join(",")
    }

    fn node_arguments(&self, node: usize) -> String {
        let members = self.members();
        let (Server { id, cluster, start, .. }, dir, host) = (&self.servers[node], name(node), address(node));
        let intent = match start {
            _ if self.options.has_auto => "auto",
            Start::Found => "new-cluster",
            Start::Join => "new-cluster --join",
            Start::Replace => "replacement",
            Start::Restart => "restart",
        };
        let bug = self.options.bug.map(|bug| format!("--bug {}", options::name(&bug))).unwrap_or_default();
        format!(
            "serve --id {id:x} --dir {dir} --intent {intent} --members {members} --cluster {cluster} \
             --secret-file secret --listen-client {host}:{CLIENT_PORT} --listen-peer {host}:{PEER_PORT} \
             --snapshot-entries {SNAPSHOT_ENTRIES} --stall-timeout {}ms {bug}",
            STALL_TIMEOUT.as_millis()
        )
    }

    fn etcd_arguments(&self, node: usize) -> String {
        let member = |node: usize| format!("{}=http://{}:{PEER_PORT}", name(node), address(node));
        let members = self.all().into_iter().map(member).collect::<Vec<_>>().join(",");
        let (start, dir, host) = (self.servers[node].start, name(node), address(node));
        let state = if start == Start::Found { "new" } else { "existing" };
        let no_fsync =
            if self.options.unsafe_no_fsync && start == Start::Restart { "--unsafe-no-fsync" } else { "" };
        format!(
            "--name {dir} --data-dir {dir} --initial-cluster {members} --initial-cluster-state {state} \
             --listen-client-urls http://{host}:{CLIENT_PORT} --advertise-client-urls http://{host}:{CLIENT_PORT} \
             --listen-peer-urls http://{host}:{PEER_PORT} --initial-advertise-peer-urls http://{host}:{PEER_PORT} \
             --heartbeat-interval 50 --election-timeout 500 --pre-vote --strict-reconfig-check=false \
             --snapshot-count {SNAPSHOT_ENTRIES} {no_fsync}"
        )
    }
}
