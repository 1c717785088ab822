//! Tests of copying and verification. `handover::tests` covers the hand-over, and the package in `peers` other stores.

mod log;
mod openraft;
mod peers;
mod raft_rs;
mod readme;
mod start;

use std::fmt::Debug;
use std::path::PathBuf;

/// A temporary directory, and these paths in it.
fn temporary<const N: usize>(names: [&str; N]) -> (tempfile::TempDir, [PathBuf; N]) {
    let dir = tempfile::tempdir().unwrap();
    let paths = names.map(|name| dir.path().join(name));
    (dir, paths)
}

#[track_caller]
fn assert_fails<T: Debug>(result: crate::Result<T>, cause: &str) {
    let message = result.expect_err(cause).to_string();
    assert!(message.contains(cause), "expected {cause:?} in {message:?}");
}
