//! Predicts the crash outcomes of a litmus test under a profile, by enumerating every subset of its unsynced
//! operations.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crate::calibrate::litmus::{Act, Litmus};
use crate::calibrate::outcome::words;
use crashcheck_core::body::{Entry, Tree};
use crashcheck_core::choices::{self, Bounds};
use crashcheck_core::doubt::Doubt;
use crashcheck_core::micro::split;
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::state::View;
use crashcheck_core::trace::{Ino, Op, Step};

/// The maximum number of unsynced micro-operations to enumerate.
const MOST: usize = 16;

/// The allowed outcomes for each number of returned operations. The next operation may be in progress.
///
/// # Panics
/// If the test is invalid, or has too many unsynced operations to enumerate.
#[must_use]
pub fn predict(litmus: &Litmus, profile: Profile) -> Vec<BTreeSet<String>> {
    let (before, parts) = steps_of(litmus.setup, litmus.acts);
    let steps = parts.concat();
    let micro = split(&before, &steps, profile, Unit::Block);
    let mut doubt = Doubt::new(before, &steps, &micro);
    let mut allowed = vec![outcomes(&doubt, litmus.acts)];
    for part in parts {
        let begun = allowed.last_mut().expect("the list starts with the initial state");
        let mut returned = BTreeSet::new();
        for _ in part {
            doubt.advance();
            returned = outcomes(&doubt, litmus.acts);
            begun.extend(returned.iter().cloned());
        }
        allowed.push(returned);
    }
    allowed
}

/// The same when all operations have returned.
pub(super) fn in_the_end(setup: &[Act], acts: &[Act], profile: Profile) -> BTreeSet<String> {
    let (before, parts) = steps_of(setup, acts);
    let steps = parts.concat();
    let micro = split(&before, &steps, profile, Unit::Block);
    let mut doubt = Doubt::new(before, &steps, &micro);
    for _ in &steps {
        doubt.advance();
    }
    outcomes(&doubt, acts)
}

/// The tree after `setup`, and the steps of each of `acts`.
fn steps_of(setup: &[Act], acts: &[Act]) -> (Tree, Vec<Vec<Step>>) {
    let mut tree = Tree::default();
    setup.iter().for_each(|act| drop(perform(&mut tree, act)));
    (tree.clone(), acts.iter().map(|act| perform(&mut tree, act)).collect())
}

fn outcomes(doubt: &Doubt<'_>, acts: &[Act]) -> BTreeSet<String> {
    let mut view = View::new(doubt);
    assert!(view.order.len() <= MOST, "{acts:?} has too many unsynced operations: {}", view.order.len());
    let order = view.order.clone();
    let bounds = Bounds { max_subset_units: MOST, ..Bounds::default() };
    let mut found = BTreeSet::new();
    let _ = choices::each(&order, &bounds, None, &[], &mut |choice| {
        found.insert(words(&view.image(choice)));
        ControlFlow::Continue(())
    });
    found
}

/// Applies an operation to a tree, and returns its steps.
pub(super) fn perform(tree: &mut Tree, act: &Act) -> Vec<Step> {
    let steps: Vec<Step> = ops(tree, act).into_iter().map(Step::from).collect();
    *tree = split(tree, &steps, Profile::PosixStrict, Unit::Block).last;
    steps
}

fn ops(tree: &Tree, act: &Act) -> Vec<Op> {
    let own = str::to_owned;
    let file = |path: &str| match tree.names.get(&tree.name(path)) {
        Some(Entry::File(ino)) => *ino,
        other => panic!("{path} is not a file: {other:?}"),
    };
    let write = |path: &str, offset, letter, len| Op::Write {
        ino: file(path),
        offset,
        data: vec![letter; len].into(),
    };
    vec![match *act {
        Act::Create(path) => {
            Op::Create { path: own(path), ino: Ino(tree.bodies.len().try_into().expect("a few files")) }
        }
        Act::Write(path, offset, letter, len) | Act::MapWrite(path, offset, letter, len) => {
            write(path, offset, letter, len)
        }
        Act::WriteDsync(path, offset, letter, len) => {
            let sync = Op::SyncRange { ino: file(path), offset, len: len as u64 };
            return vec![write(path, offset, letter, len), sync];
        }
        Act::SetLen(path, len) => Op::SetLen { ino: file(path), len },
        Act::Allocate(path, len) => {
            Op::SetLen { ino: file(path), len: len.max(tree.bodies[&file(path)].len) }
        }
        Act::Punch(path, offset, len) => Op::Zero { ino: file(path), offset, len },
        Act::Rename(from, to) => Op::Rename { from: own(from), to: own(to) },
        Act::Exchange(one, other) => Op::Exchange { one: own(one), other: own(other) },
        Act::Link(from, to) => Op::Link { path: own(to), ino: file(from) },
        Act::Remove(path) => Op::Remove { path: own(path) },
        Act::MakeDir(path) => Op::CreateDir { path: own(path) },
        Act::RemoveDir(path) => Op::RemoveDir { path: own(path) },
        Act::Sync(path) => Op::SyncAll { ino: file(path) },
        Act::MapSync(path, len) => Op::SyncRange { ino: file(path), offset: 0, len },
        Act::SyncData(path) => Op::SyncData { ino: file(path) },
        Act::SyncDir(path) => Op::SyncDir { path: own(path) },
    }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calibrate::litmus::LITMUS;

    fn named(name: &str) -> &'static Litmus {
        LITMUS.iter().find(|litmus| litmus.name == name).expect("it is in the list")
    }

    #[test]
    fn each_profile_allows_a_subset_of_the_posix_strict_outcomes() {
        for litmus in LITMUS {
            let strict = predict(litmus, Profile::PosixStrict);
            assert_eq!(strict.len(), litmus.acts.len() + 1);
            for profile in Profile::ALL {
                let ordered = predict(litmus, profile);
                for (at, (more, fewer)) in strict.iter().zip(&ordered).enumerate() {
                    let beyond: Vec<_> = fewer.difference(more).collect();
                    assert!(beyond.is_empty(), "{} {} at {at}: {beyond:?}", profile.name(), litmus.name);
                }
            }
        }
    }

    #[test]
    fn a_completed_sync_is_durable() {
        let names = ["rename over, file and directory synced", "create, directory synced"];
        for (name, at, kept) in [(names[0], 5, "a=4096xB"), (names[1], 4, "a=4096xA")] {
            for profile in Profile::ALL {
                let allowed = &predict(named(name), profile)[at];
                assert!(
                    allowed.iter().all(|outcome| outcome.contains(kept)),
                    "{}: {allowed:?}",
                    profile.name()
                );
            }
        }
    }

    #[test]
    fn a_sync_commits_a_journal_as_far_as_its_inode_needs() {
        // How many outcomes are left in the end: without a journal, and with one.
        for (name, strict, journalled) in [
            ("create, then fsync", 4, 1),
            ("link, then fsync", 4, 1),
            ("rename, then fsync", 4, 1),
            ("shrink, then fdatasync", 4, 1),
            ("move, old directory synced", 3, 1),
            ("move, new directory synced", 2, 1),
            ("rename, then fdatasync", 2, 2),
            ("rename, then fsync of another", 2, 2),
            ("exchange, then fsync", 2, 2),
            ("msync of the first page", 2, 2),
        ] {
            let left = |profile| predict(named(name), profile).pop().unwrap().len();
            let left = [Profile::PosixStrict, Profile::Ext4, Profile::Xfs].map(left);
            assert_eq!(left, [strict, journalled, journalled], "{name}");
        }
    }

    #[test]
    fn the_profiles_differ_where_their_file_systems_do() {
        let after =
            |name, profile| predict(named(name), profile).into_iter().flatten().collect::<BTreeSet<String>>();
        let emptied = |profile| after("rename over, no sync", profile).contains("a=empty");
        assert!(!emptied(Profile::Ext4), "auto_da_alloc");
        assert!(after("rename over, no sync", Profile::Ext4).contains("a=4096x0"), "it waits for no data");
        assert!(
            emptied(Profile::Ext4NoAutoDaAlloc) && emptied(Profile::Xfs) && emptied(Profile::PosixStrict)
        );
        let zeros = |profile| after("two appends, each synced", profile).contains("a=100x0");
        assert!(!zeros(Profile::Xfs), "the size grows only with the data");
        assert!(zeros(Profile::Ext4) && zeros(Profile::Btrfs));
        let overtaken =
            |profile| after("rename to another directory", profile).contains("d/ e/ d/a=4096xA d/b=empty");
        assert!(overtaken(Profile::PosixStrict) && !overtaken(Profile::Ext4), "namespace ops are ordered");
    }
}
