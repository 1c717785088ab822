//! The states in which a crash may leave files: of a recorded trace, and of a store inside `cargo test`.
//!
//! [`disk`] is what a test needs: a disk in memory, for a store that takes its files through an interface of its own.
//! The rest is what it is made of, and what `crashcheck` shows states of other programs with: [`trace`] is what was
//! done to the disk, [`sound`] says whether one is believed, [`micro`] splits it into what a crash keeps or loses as a
//! whole, [`profile`] says which of those keep order, [`doubt`] walks a trace and says what is durable and what is in
//! doubt, [`state`] builds and hashes one crash state, [`id`] names it, [`choices`] lists which to try, [`explore`]
//! tries them, [`replay`] tries one again by its name, [`minimise`] makes a finding small, [`method`] says what weaker
//! methods would have tried, [`pool`] does all that on every core, [`counts`] adds it up.
//!
//! Nothing here knows a store: a [`subject`] recovers and judges. For logs and maps an [`oracle`] can judge, and
//! [`workload`] writes the programs.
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
