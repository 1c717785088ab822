//! One network namespace for each node, joined by a router that can drop the traffic between any two.
//!
//! The router is this process's own namespace, which has no link to the host. The clients run there, so a partition
//! never separates them from a node. No namespace has a name: all of them end with the run.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::process::{self, Command, Stdio};
use std::thread;

use anyhow::{Context, anyhow, ensure};
use nix::sched::{CloneFlags, unshare};

pub const CLIENT_PORT: u16 = 2379;
pub const PEER_PORT: u16 = 2380;
/// The routing table that sends every packet into the interface `sink`, which counts and discards it.
const SINK_TABLE: u32 = 100;

/// The IP address of a node.
pub fn address(node: usize) -> String {
    format!("10.0.{}.2", node + 1)
}

pub struct Network {
    namespaces: Vec<File>,
    /// The selectors of the routing rules that are in force.
    rules: Vec<String>,
}

impl Network {
    /// The calling process must be in a new network namespace.
    pub fn new(nodes: usize) -> anyhow::Result<Self> {
        for (setting, value) in
            [("ip_forward", "1"), ("conf/all/rp_filter", "0"), ("conf/default/rp_filter", "0")]
        {
            fs::write(format!("/proc/sys/net/ipv4/{setting}"), value)
                .with_context(|| format!("cannot set {setting}"))?;
        }
        // Neighbor discovery would count as dropped traffic. The file is missing if the kernel has no IPv6.
        drop(fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1"));
        ip(&format!(
            "link set lo up\nlink add sink type veth peer name drain\nlink set sink arp off up\nlink set drain up\n\
             route add default dev sink table {SINK_TABLE}\n"
        ))?;
        let namespaces = (1..=nodes).map(add_namespace).collect::<anyhow::Result<_>>()?;
        Ok(Self { namespaces, rules: Vec::new() })
    }

    /// A path through which another process can enter a node's namespace.
    pub fn namespace(&self, node: usize) -> String {
        format!("/proc/{}/fd/{}", process::id(), self.namespaces[node].as_raw_fd())
    }

    /// Drops the packets of the connections that a node in `callers` opens to a node in `callees`. Connections in the
    /// other direction keep working, including their replies.
    pub fn block(&mut self, callers: &[usize], callees: &[usize]) -> anyhow::Result<()> {
        let known = self.rules.len();
        for from in callers.iter().copied().map(address) {
            for to in callees.iter().copied().map(address) {
                self.rules.push(format!("from {from} to {to} ipproto tcp dport {PEER_PORT}"));
                self.rules.push(format!("from {to} to {from} ipproto tcp sport {PEER_PORT}"));
            }
        }
        change_rules("add", &self.rules[known..])
    }

    pub fn heal(&mut self) -> anyhow::Result<()> {
        change_rules("del", &std::mem::take(&mut self.rules))
    }

    /// The number of packets that have been dropped so far.
    pub fn dropped(&self) -> anyhow::Result<u64> {
        const SENT_PACKETS: usize = 9;
        let devices = fs::read_to_string("/proc/self/net/dev")?;
        let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("sink:"));
        let packets = counters.and_then(|counters| counters.split_whitespace().nth(SENT_PACKETS));
        Ok(packets.context("the interface sink has no counters")?.parse()?)
    }
}

fn change_rules(verb: &str, rules: &[String]) -> anyhow::Result<()> {
    let lines: Vec<_> =
        rules.iter().map(|rule| format!("rule {verb} {rule} lookup {SINK_TABLE}\n")).collect();
    ip(&lines.concat())
}

fn add_namespace(number: usize) -> anyhow::Result<File> {
    // Only this thread, and the `ip` that it starts, moves into the new namespace.
    let create = move || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        ip(&format!(
            "link set lo up\nlink add eth0 type veth peer name n{number} netns {}\n\
             address add 10.0.{number}.2/24 dev eth0\nlink set eth0 up\nroute add default via 10.0.{number}.1\n",
            process::id()
        ))?;
        anyhow::Ok(File::open("/proc/thread-self/ns/net")?)
    };
    let namespace = thread::spawn(create).join().map_err(|_| anyhow!("cannot create a namespace"))??;
    ip(&format!("address add 10.0.{number}.1/24 dev n{number}\nlink set n{number} up\n"))?;
    Ok(namespace)
}

/// Runs one `ip` command for each line.
fn ip(lines: &str) -> anyhow::Result<()> {
    let child = Command::new("ip").args(["-batch", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.context("cannot run ip: install iproute2")?;
    child.stdin.take().context("ip has no input")?.write_all(lines.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "ip failed: {}in:\n{lines}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
