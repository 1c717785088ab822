//! Tests of real node processes on loopback, through etcd's client library.

mod api;
mod bad_input;
mod cluster;
mod faults;
mod founding;
mod operator;
mod platform;
mod released;
mod runbook;
mod slow_link;
