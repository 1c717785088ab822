//! Block mode: what a crash can leave of a real file system.
//!
//! I own nothing but the order of the parts: [`mounts`] keeps what is mounted to this program, [`supervised`] runs
//! commands there, [`tools`] are the programs of others, [`fs`] the file systems, [`server`] is the device that
//! records, [`record`] one recorded run, [`log`] what was recorded (and the format of dm-log-writes), [`disk`] the
//! bytes of a device, [`states`] its crash states, [`present`] one of them mounted, [`mounter`] the process that does
//! that, [`check`] what is asked of it, [`probe`] a look at all of it, [`campaign`] all of them, [`command`] what a
//! user types.
//!
//! Nothing here knows what order a file system promises (see [`crashcheck_core::profile`]): the states are
//! those that a disk with a volatile write cache can leave, and the real file system makes of them what
//! it makes of them.

pub mod campaign;
pub mod check;
pub mod command;
pub mod disk;
pub mod fs;
pub mod log;
pub mod mounter;
pub mod mounts;
pub mod present;
pub mod probe;
pub mod record;
pub mod server;
pub mod states;
pub mod supervised;
pub mod tools;
mod verdict;
