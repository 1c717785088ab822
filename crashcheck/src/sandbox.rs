//! Isolation of the programs that crashcheck runs: namespaces, privileges, private temporary directories and bounded pipes.

pub mod multi_dir;
pub mod namespaces;
pub mod pipes;
pub mod privileges;
pub mod temp_dirs;
