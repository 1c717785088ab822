//! Simulates clusters of raft-rs and openraft nodes on seawall, under the shipped supervisors.
//!
//! A seed draws a [`Plan`]: a [`Config`] and a list of [`Step`]s. [`run`] performs the steps on a [`World`] of simulated disks
//! and a simulated network, on one thread with a paused clock. Faults overlap, and only the supervisors repair them. Safety is
//! checked throughout, and liveness in a last phase. [`run_script`] applies the same checks to a scripted scenario.
//!
//! | Module | Job |
//! | --- | --- |
//! | `config`, `step`, `generate`, `shrink` | Plans |
//! | `world` | Time, the clients, the operator, and the faults |
//! | `disk`, `damage`, `network` | The simulated hardware |
//! | `application`, `raft_rs`, `openraft` | The interface of a node, and an application for each framework |
//! | `oracle` | What was acknowledged, which copies exist, and whether a group must serve |
//! | `runner`, `env`, `report`, `logging` | One run and its result |

mod application;
mod config;
mod damage;
mod disk;
mod env;
mod generate;
mod logging;
mod network;
mod openraft;
mod oracle;
mod raft_rs;
mod report;
mod runner;
mod shrink;
mod state;
mod step;
mod world;

pub use config::{
    Config, Encoding, Fork, Framework, Habits, Home, Ids, Launch, ReadyStyle, SnapshotSource, SpaceCheck,
};
pub use report::{Counts, Event, Excuse, Failure, Kind, Report};
pub use runner::{run, run_script};
pub use shrink::shrink;
pub use step::{Change, Damage, Exit, MessageFaults, Plan, Step, Target, When, Who};
pub use world::World;
