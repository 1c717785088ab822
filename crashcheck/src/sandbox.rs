//! Isolation of the programs that crashcheck runs: namespaces, privileges, private temporary directories and bounded pipes.

pub(crate) mod activity;
pub(crate) mod crash_watch;
pub(crate) mod ipc;
pub mod multi_dir;
pub mod namespaces;
pub(crate) mod network;
mod path_fd;
pub mod pipes;
pub mod privileges;
pub(crate) mod server;
pub mod temp_dirs;
pub(crate) mod user_namespace;
