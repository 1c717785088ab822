//! The tests that need no harness of their own. Those whose workloads are written in Rust are in `program.rs`.

mod common;

/// Skips a block-mode test unless it has root, FUSE, loop devices and the given programs.
macro_rules! require {
    ($($tool:expr),*) => {
        if let Some(why) = crate::common::missing_for_block_mode(&[$($tool),*]) {
            return println!("SKIPPED 1 test, {}: {why}", std::thread::current().name().unwrap_or_default());
        }
    };
}

mod integration {
    mod block;
    mod crash_states;
    mod recorders;
    mod releases;
    mod untrusted_images;
}

/// The store that the README of 948f855 gives as its example of `crashcheck::disk`.
#[expect(deprecated, reason = "it uses the released paths")]
#[path = "released/948f855/disk.rs"]
mod disk_948f855;
