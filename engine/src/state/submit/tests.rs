//! Tests of batch sizes and of the tracking of pending entries.

use proptest::prelude::*;

use super::*;

/// A step of the model: append entries after some records of other groups, truncate entries, advance the durable position,
/// or drop the durable runs.
#[derive(Clone, Debug)]
enum Step {
    Append { skipped: u64, count: u64 },
    Truncate(u64),
    Durable(u64),
    Settle,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let append = (0u64..3, 1u64..5).prop_map(|(skipped, count)| Step::Append { skipped, count });
    let step = prop_oneof![
        3 => append,
        1 => (1u64..6).prop_map(Step::Truncate),
        2 => (1u64..9).prop_map(Step::Durable),
        1 => Just(Step::Settle),
    ];
    proptest::collection::vec(step, 1..30)
}

#[test]
fn a_batch_tracks_its_size_across_split_and_join() {
    let group = GroupId(1);
    let mut batch = WriteBatch::new();
    assert!(batch.is_empty());
    batch.append(group, Entry::command(1, 1, vec![7; 10])).vote(group, Vote::new(1, 0, [7; 30]));
    batch.commit(group, Index(1));
    let BatchSize { content, largest, growth, .. } = *batch.weight();
    assert_eq!(growth, 0, "each group has room for such a vote");
    assert_eq!(content, Content { records: 3, entries: 1, payload: 10 + 46 });
    assert_eq!((largest, batch.largest()), (46, (46, "vote")));
    let whole = batch.clone();
    let later = batch.split_off(1);
    assert_eq!((batch.len(), later.len(), batch.is_empty()), (1, 2, false));
    assert_eq!((batch.largest(), later.largest().1), ((10, "entry"), "vote"));
    assert_eq!(*batch.join(later), whole);
}

#[test]
fn excess_capacity_is_freed_once_all_entries_are_durable() {
    for (runs, kept) in [(KEPT_CAPACITY, KEPT_CAPACITY), (KEPT_CAPACITY + 1, 1)] {
        let mut line = SubmittedGroup::new(Group::new(Incarnation(1)));
        let runs = runs as u64;
        (1..=runs).for_each(|n| line.pending.push((Index(n), Position(2 * n))));
        line.state.last.index = Index(runs);
        let room = line.pending.capacity();
        line.settle(Position(2 * runs - 1));
        assert_eq!((line.pending.len(), line.pending.capacity()), (1, room));
        line.settle(Position(2 * runs));
        assert_eq!((line.pending.len(), line.pending.capacity()), (0, kept));
    }
}

proptest! {
    /// Compares the runs with a model that stores the position of every entry.
    #[test]
    fn entries_are_pending_until_durable(steps in steps()) {
        let mut line = SubmittedGroup::new(Group::new(Incarnation(1)));
        let mut positions = Vec::<u64>::new();
        let (mut next, mut durable) = (1, 0);
        for step in steps {
            match step {
                Step::Append { skipped, count } => {
                    next += skipped;
                    for _ in 0..count {
                        positions.push(next);
                        let index = Index(positions.len() as u64);
                        line.push(index, Position(next), Position(durable));
                        line.state.last.index = index;
                        next += 1;
                    }
                }
                Step::Truncate(count) => {
                    positions.truncate(positions.len().saturating_sub(usize::try_from(count).unwrap()));
                    let last = Index(positions.len() as u64);
                    line.pending.truncate(line.runs_below(last.next()));
                    line.state.last.index = last;
                    next += 1;
                }
                Step::Durable(count) => durable = (durable + count).min(next - 1),
                Step::Settle => line.settle(Position(durable)),
            }
            let last = positions.iter().take_while(|at| **at <= durable).count();
            prop_assert_eq!(line.durable_last(Position(durable)), Index(last as u64));
            for index in 0..positions.len() + 2 {
                let at = index.checked_sub(1).and_then(|n| positions.get(n)).copied();
                let expected = at.filter(|at| *at > durable).map(Position);
                prop_assert_eq!(line.pending(Index(index as u64), Position(durable)), expected);
            }
        }
    }
}
