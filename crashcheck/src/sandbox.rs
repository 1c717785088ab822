//! Isolation of the programs that crashcheck runs: namespaces, privileges, private temporary directories and bounded pipes.

pub(crate) mod activity;
pub(crate) mod confinement;
pub(crate) mod crash_watch;
pub(crate) mod descendants;
pub(crate) mod ipc;
pub(crate) mod links;
pub(crate) mod machine;
mod mount_table;
pub mod multi_dir;
pub mod namespaces;
pub(crate) mod network;
pub(crate) mod path_fd;
pub mod pipes;
pub mod privileges;
pub(crate) mod server;
pub mod temp_dirs;
pub(crate) mod threads;
pub(crate) mod user_namespace;
