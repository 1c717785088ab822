//! Crash-state exploration, for recorded traces and for storage code under `cargo test`.
//!
//! Start with [`disk`], an in-memory disk for tests. [`workload`] generates workloads, and [`oracle`] checks logs and
//! maps. The other modules form a pipeline, which the `crashcheck` command also uses:
//!
//! 1. A [`trace`] lists file operations, and [`sound`] validates it. A *cut* is a crash point in a trace.
//! 2. [`micro`] splits the operations into atomic *micro-operations*, ordered by a file system [`profile`].
//! 3. [`doubt`] tracks which are durable at each cut. The others are *free*: a crash may keep or lose them.
//! 4. [`choices`] enumerates subsets of the free ones, [`state`] builds each crash state, and [`id`] identifies it.
//! 5. [`explore`] passes each state to the [`subject`] under test. [`minimise`] and [`replay`] explain failures.
#![deny(missing_docs)]

pub mod body;
pub mod choices;
pub mod counts;
pub mod disk;
pub mod doubt;
pub mod explore;
pub mod id;
pub mod image;
pub mod method;
pub mod micro;
pub mod minimise;
pub mod oracle;
pub mod pool;
pub mod profile;
pub mod replay;
pub mod sound;
pub mod sparse;
pub mod state;
pub mod subject;
pub mod trace;
pub mod workload;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
