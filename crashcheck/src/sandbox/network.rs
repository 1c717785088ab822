//! A private network that has only the loopback interface, so that servers neither collide nor are reachable.

use std::fs::{self, File};
use std::io::{self, Read, Write};

use anyhow::Context;
use nix::libc;
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

/// The index of the loopback interface, in every network namespace.
const LOOPBACK: i32 = 1;
/// The length of a netlink message's header.
const HEADER: usize = 16;

/// Moves this thread into new network and IPC namespaces. As after a reboot, no port is in use or in `TIME_WAIT`, and
/// no System V object exists.
pub(crate) fn enter() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC).context(
        "a server needs its own network and IPC namespaces (see user.max_net_namespaces and user.max_ipc_namespaces)",
    )?;
    loopback_up().context("bringing up the loopback interface, which needs CAP_NET_ADMIN")
}

/// Does what `ip link set lo up` does, through rtnetlink(7).
fn loopback_up() -> io::Result<()> {
    let (family, protocol) = (AddressFamily::Netlink, SockProtocol::NetlinkRoute);
    let mut kernel = File::from(socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?);
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
    let up = libc::IFF_UP.to_ne_bytes();
    // `nlmsghdr`: length, type, flags, sequence number and port.
    let header = [&32_u32.to_ne_bytes()[..], &libc::RTM_NEWLINK.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8]];
    // `ifinfomsg`: family and type, index, flags, and the mask of the flags to change.
    let link = [[0; 4], LOOPBACK.to_ne_bytes(), up, up];
    kernel.write_all(&[header.concat(), link.concat()].concat())?;
    // The acknowledgement is a header and a negated error number.
    let mut answer = [0; HEADER + 4];
    kernel.read_exact(&mut answer)?;
    let [.., a, b, c, d] = answer;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}

/// How many TCP connections have been opened in this thread's network.
pub(crate) fn connections() -> Option<u64> {
    let table = fs::read_to_string("/proc/thread-self/net/snmp").ok()?;
    let mut rows = table.lines().filter(|row| row.starts_with("Tcp:")).map(str::split_whitespace);
    let (_, count) = rows.next()?.zip(rows.next()?).find(|(name, _)| *name == "ActiveOpens")?;
    count.parse().ok()
}
