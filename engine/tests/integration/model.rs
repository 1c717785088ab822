//! The whole interface against the reference model, with a reopen after any operation.
//!
//! A failing case prints its operations; `PROPTEST_CASES=n` runs more of them.

use proptest::prelude::*;
use seawall::{CreateOptions, Digest, Entry, GroupId, Index, LogId, Vote};
use seawall_testkit::fixtures::{segments_of, small_chunks};
use seawall_testkit::model::{Snapshot, What};
use seawall_testkit::operations::Lockstep;

/// An operation, or one whose terms and indexes depend on the group's log.
#[derive(Clone, Debug)]
enum Step {
    Call(What),
    Append { count: u64, raise: u64, len: usize },
    External(u64),
    Publish(u64, usize),
    Reopen { is_clean: bool },
    Maintain,
}

fn owned(id: LogId, len: usize) -> Snapshot {
    Snapshot::owned(id, *b"m", vec![id.index.0 as u8; len])
}

fn steps() -> impl Strategy<Value = Vec<(GroupId, Step)>> {
    let index = || 0..24u64;
    let call = prop_oneof![
        2 => Just(What::Create(None)),
        1 => Just(What::Remove),
        2 => (index(), 1..5u64)
            .prop_map(|(i, term)| What::Append(Entry::command(i, term, format!("{i}@{term}").into_bytes()))),
        3 => (1..6u64, 0..3u8).prop_map(|(term, rank)| What::Vote(Vote::new(term, rank.into(), [rank]))),
        2 => index().prop_map(|i| What::Commit(Index(i))),
        3 => index().prop_map(|i| What::Truncate(Index(i))),
        3 => index().prop_map(|i| What::Compact(Index(i))),
        2 => (index(), 1..6u64).prop_map(|(i, term)| What::Install(owned(LogId::new(i, term), 700))),
    ];
    let step = prop_oneof![
        18 => call.prop_map(Step::Call),
        6 => (1..6u64, 0..2u64, 0..900usize).prop_map(|(count, raise, len)| Step::Append { count, raise, len }),
        2 => index().prop_map(Step::External),
        2 => (index(), 0..1500usize).prop_map(|(i, len)| Step::Publish(i, len)),
        4 => Just(Step::Reopen { is_clean: false }),
        2 => Just(Step::Reopen { is_clean: true }),
        1 => Just(Step::Maintain),
    ];
    prop::collection::vec(((1..3u64).prop_map(GroupId), step), 1..60)
}

fn run(mut store: Lockstep, (id, step): (GroupId, Step)) -> Lockstep {
    let group = store.group(id);
    let log_id = |index| LogId::new(index, group.term(Index(index)).map_or(9, |term| term.0));
    match step {
        Step::Call(what) => _ = store.call(id, what),
        Step::Append { count, raise, len } => {
            let (last, term) = (group.last.index.0, (group.last.term.0 + raise).max(1));
            let entry = |n| Entry::command(last + n, term, vec![last as u8; len / count as usize]);
            store.append(id, &Vec::from_iter((1..=count).map(entry)));
        }
        Step::External(i) => {
            _ = store.call(id, What::Snapshot(Snapshot::external(log_id(i), Digest([3; 32]))))
        }
        Step::Publish(i, len) => _ = store.call(id, What::Snapshot(owned(log_id(i), len))),
        Step::Reopen { is_clean } => return store.reopen(is_clean),
        Step::Maintain => store.maintain(),
    }
    store
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_engine_matches_the_model(steps in steps()) {
        let create = CreateOptions { seed: Some([1; 16]), ..segments_of(16 << 10) };
        steps.into_iter().fold(Lockstep::new(&create, small_chunks()), run).reopen(false);
    }
}
