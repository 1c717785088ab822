//! Lives a store's whole life on a simulated machine, under one [oracle](crate::oracle).
//!
//! A seed [generates](generate) a [`Life`]: a [`config`] and hundreds of typed [`step`]s. [`run`] plays it on the real engine
//! and reports what it [covered](Coverage). A [`search`] runs many lives, [shrinks](shrink) those that fail, and separates
//! the [`known`] failures from new ones. A life is deterministic: it has one thread, and no clock or entropy of the host.

pub mod application;
pub mod config;
mod coverage;
mod dir;
pub mod generate;
mod hook;
pub mod known;
mod life;
mod machine;
pub mod presets;
mod run;
pub mod search;
mod shrink;
pub mod step;
mod world;

pub use coverage::{Counts, Coverage};
pub use life::Life;
pub use run::{Lived, check, narrate, run, run_here};
pub use shrink::shrink;
#[doc(hidden)]
pub use world::Span;
