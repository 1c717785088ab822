//! Decodes bytes into operations, and runs them on the engine and on the reference model.
//!
//! Every two bytes are one operation, so every input is valid. The simulated disk never crashes: `seawall-check` covers
//! that.

use seawall::{CreateOptions, Entry, GroupId, Index, Vote};
use seawall_testkit::fixtures::{segments_of, without_threads};
use seawall_testkit::model::{Group, What};
use seawall_testkit::operations::Lockstep;

const GROUPS: u64 = 3;

/// Runs the operations, and panics if the engine and the model disagree.
pub fn run(bytes: &[u8]) {
    let create = CreateOptions { seed: Some([7; 16]), ..segments_of(16 << 10) };
    let mut store = Lockstep::new(&create, without_threads());
    (0..GROUPS).for_each(|id| assert!(store.call(GroupId(id), What::Create(None))));
    for &[operation, argument] in bytes.as_chunks::<2>().0 {
        let id = GroupId(u64::from(operation) / 8 % GROUPS);
        let (group, number) = (store.group(id), u64::from(argument));
        let uncommitted = group.last.index.0 - group.commit.0;
        match operation % 8 {
            0 => assert!(store.write(id, appends(&group, argument))),
            1 => assert!(store.write(id, [record(argument)])),
            2 => {
                _ = store.call(id, What::Vote(Vote::new((number >> 4) + 1, (number & 15).into(), [argument])))
            }
            3 => _ = store.call(id, What::Commit(Index(number % 16))),
            4 if uncommitted == 0 => {}
            4 => assert!(store.call(id, What::Truncate(Index(group.commit.0 + 1 + number % uncommitted)))),
            5 => refused(&mut store, id, &group),
            6 => store = store.reopen(false),
            _ => store = store.reopen(true),
        }
    }
}

/// One to four entries, of the last term or the next.
fn appends(group: &Group, argument: u8) -> impl Iterator<Item = What> {
    let (next, term) = (group.last.index.0 + 1, group.last.term.0.max(1) + u64::from(argument & 1));
    let data = move |n| vec![argument ^ n; usize::from(argument >> 4) * 24];
    (0..=argument >> 1 & 3).map(move |n| What::Append(Entry::command(next + u64::from(n), term, data(n))))
}

/// Sets or deletes one of four keys. All of them together fit the state header.
fn record(argument: u8) -> What {
    let value = (argument & 4 == 0).then(|| vec![argument; usize::from(argument >> 3)]);
    What::Record(vec![b'k'; usize::from(argument & 3)], value)
}

/// Calls that must change nothing.
fn refused(store: &mut Lockstep, id: GroupId, group: &Group) {
    let gap = Entry::command(group.last.index.0 + 2, group.last.term.0.max(1), *b"gap");
    assert!(!store.append(id, &[gap]), "a gap is refused");
    assert!(!store.call(id, What::Commit(group.last.index.next())), "commit past the last is refused");
    let (put, delete) = (What::Record("k".into(), Some("refused".into())), What::Record("kk".into(), None));
    assert!(!store.write(id, [put, delete, What::Create(None)]), "the group is there");
    if group.commit > Index(0) {
        assert!(!store.call(id, What::Truncate(group.commit)), "committed entries stay");
    }
}
