//! Tests of the public API, in one binary so that they are linked once.
//!
//! Tests that change the state of their process have binaries of their own.

mod auto_start;
mod backup;
mod builder;
mod damage;
mod directory;
mod engine;
mod errors;
mod everyday;
mod file_handles;
mod forged;
mod founding;
mod full_disk_open;
mod growth;
mod guard;
mod handles;
mod interrupted_rotation;
mod io_errors;
mod limits;
mod long_manifests;
mod mapped;
mod merge;
mod mirror;
mod mirror_chaos;
mod misread;
mod missing_segments;
mod model;
mod operations;
mod other_pasts;
mod overwritten;
mod pool;
mod prefetch;
mod read_ahead;
mod reads;
mod recorded_metrics;
mod replacement;
mod restarts;
mod restore;
mod salvage;
mod shrink;
mod stalls;
mod submitted;
mod transfer;
mod unwinding;
mod vfs;
