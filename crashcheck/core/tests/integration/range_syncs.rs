//! What the sync of a range makes durable, and what it does not.

use crashcheck_core::body::Tree;
use crashcheck_core::doubt::Doubt;
use crashcheck_core::id::{Choice, Mask};
use crashcheck_core::micro::split;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::state::View;
use crashcheck_core::trace::{Ino, Op, Step, Trace};

const FILE: Ino = Ino(0);
const BLOCK: u64 = 4096;

fn write(block: u64, byte: u8) -> Op {
    Op::Write { ino: FILE, offset: block * BLOCK, data: [byte; BLOCK as usize][..].into() }
}

fn set_len(blocks: u64) -> Op {
    Op::SetLen { ino: FILE, len: blocks * BLOCK }
}

fn sync(block: u64, blocks: u64) -> Op {
    Op::SyncRange { ino: FILE, offset: block * BLOCK, len: blocks * BLOCK }
}

/// Applies `ops` to a file with the blocks `a` and `a`, and asserts which blocks it has if all else is lost.
#[track_caller]
fn check(profile: Profile, ops: &[Op], blocks: &[u8]) {
    let mut trace = Trace { inos: [("f".to_owned(), FILE)].into(), ..Trace::default() };
    trace.initial.put("f", &[b'a'; 2 * BLOCK as usize]);
    let (tree, steps) = (Tree::initial(&trace), ops.iter().cloned().map(Step::from).collect::<Vec<_>>());
    let micro = split(&tree, &steps, profile, Unit::Block);
    let mut doubt = Doubt::new(tree, &steps, &micro);
    for _ in &steps {
        doubt.advance();
    }
    let file = View::new(&doubt).image(&Choice { kept: Mask::default(), tear: None }).read("f").unwrap();
    assert_eq!(file.into_iter().step_by(BLOCK as usize).collect::<Vec<_>>(), blocks, "{profile:?}");
}

#[test]
fn a_size_is_synced_only_for_what_was_written_in_the_range() {
    for profile in Profile::ALL {
        check(profile, &[write(2, b'x'), write(3, b'y'), sync(3, 1)], b"aa\0y");
        check(profile, &[write(2, b'x'), write(3, b'y'), sync(2, 1)], b"aax");
        check(profile, &[write(2, 0), sync(2, 1)], b"aa\0");
        check(profile, &[write(3, b'y'), sync(2, 1)], b"aa");
        check(profile, &[write(3, b'y'), write(2, b'x'), sync(2, 1)], b"aax");
        check(profile, &[set_len(4), write(2, b'x'), sync(2, 1)], b"aax\0");
    }
}

#[test]
fn a_truncation_needs_a_journal_or_a_sync_of_the_inode() {
    check(Profile::PosixStrict, &[set_len(1), write(0, b'x'), sync(0, 1)], b"xa");
    check(Profile::Ext4, &[set_len(1), write(0, b'x'), sync(0, 1)], b"x");
    check(Profile::PosixStrict, &[set_len(1), write(0, b'x'), write(1, b'y'), sync(0, 0)], b"a");
}
