//! The adapter's tests. They share one binary, so that raft and the engine are instantiated once. The random faults are in the
//! package `seawall-cluster`.

mod contract;
mod quickstart;
mod released;
mod scenarios;
