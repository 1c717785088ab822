//! The crash states of a truncation or a zeroed range that ends within a block.

use std::collections::BTreeSet;

use crashcheck_core::choices::Bounds;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::trace::{Ino, Op, Step, Trace};

use crate::states::last_images;

const FILE: Ino = Ino(0);
const HALF: u64 = 2048;

fn set_len(halves: u64) -> Op {
    Op::SetLen { ino: FILE, len: halves * HALF }
}

/// Asserts the crash states at the end of `ops`, on a file of three blocks. A state has one character for each half of
/// a block: `a` for the old data, and `0` for zeros.
#[track_caller]
fn check(step: fn(Op) -> Step, ops: &[Op], expected: &[&str]) {
    let mut trace = Trace { inos: [("f".to_owned(), FILE)].into(), ..Trace::default() };
    trace.initial.put("f", &[b'a'; 6 * HALF as usize]);
    trace.steps = ops.iter().cloned().map(step).collect();
    let images =
        last_images(&trace, &Bounds { profile: Profile::Ext4, unit: Unit::Block, ..Bounds::default() });
    let halves = images.iter().map(|image| image.read("f").unwrap().into_iter().step_by(HALF as usize));
    let states: BTreeSet<String> =
        halves.map(|bytes| bytes.map(|byte| char::from(byte.max(b'0'))).collect()).collect();
    assert_eq!(states, expected.iter().map(|state| (*state).to_owned()).collect());
}

#[test]
fn a_truncation_zeroes_its_last_block_separately() {
    let step = Step::with_partial_blocks;
    check(step, &[set_len(1)], &["aaaaaa", "a0aaaa", "a"]);
    check(step, &[set_len(2)], &["aaaaaa", "aa"]);
    // A sync of the inode alone makes the sizes durable, but not the zeros.
    let sync_inode = Op::SyncRange { ino: FILE, offset: 0, len: 0 };
    check(step, &[set_len(1), set_len(3), sync_inode], &["a00", "aa0"]);
    check(step, &[set_len(1), set_len(3), Op::SyncData { ino: FILE }], &["a00"]);
}

#[test]
fn a_hole_zeroes_its_partial_blocks_separately() {
    let hole = Op::Zero { ino: FILE, offset: HALF, len: 4 * HALF };
    let all = ["aaaaaa", "a0aaaa", "aa00aa", "aaaa0a", "a000aa", "a0aa0a", "aa000a", "a0000a"];
    check(Step::with_partial_blocks, &[hole], &all);
}

#[test]
fn a_hole_in_appended_data_can_become_the_end_of_the_file() {
    let append = Op::Write { ino: FILE, offset: 6 * HALF, data: [0; 2 * HALF as usize][..].into() };
    let hole = Op::Zero { ino: FILE, offset: 6 * HALF, len: HALF };
    check(Step::with_partial_blocks, &[append, hole], &["aaaaaa", "aaaaaa0", "aaaaaa00"]);
}

#[test]
fn steps_of_older_recordings_keep_their_states() {
    check(Step::from, &[set_len(1), set_len(3)], &["aaaaaa", "a", "a00"]);
    check(
        Step::from,
        &[Op::Zero { ino: FILE, offset: HALF, len: 4 * HALF }],
        &["aaaaaa", "a000aa", "a0000a"],
    );
}
