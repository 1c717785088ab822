//! The public paths of the modules that record a program, explore its crash states and explain the failures.
//!
//! Start with [`record::record`], [`explore::explore`] and [`report::text`].

pub use crate::campaign::{explore, faults, mutate};
pub use crate::explain::{baseline as ratchet, classes, html as page, report, symbols};
pub use crate::explore::{checker, expect, rerun, search, worker};
pub use crate::record::{
    fuse, power, ptrace as tracer, session as record, stacks as sites, stalling, trace_writer,
};
pub use crate::sandbox::{
    multi_dir as parts, namespaces as sandbox, pipes as stream, privileges as rights, temp_dirs,
};
pub use crate::trace::{
    crash_states, file, location as place, metadata, recording, sparse as holes, state_dir as present,
};

/// Recording through ptrace.
pub mod calls {
    pub use crate::record::ptrace::{OLDER, RINGS, SEEN};
    pub use crate::record::tracer::start;
}

/// Crashes during the checker's own recovery.
pub mod nested {
    pub use crate::campaign::explore::descend;
}
