//! The adapter's tests. They share one binary, so that the engine is instantiated once.
#![cfg(all(feature = "v0_9", feature = "v0_10"))]

mod cluster;
mod codecs;
mod configs;
mod contract;
mod door;
mod faults;
mod peers;
mod released;
mod start;
mod suites;
mod types;
