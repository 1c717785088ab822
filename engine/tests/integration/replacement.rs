//! Replacement stores: what a recovering group rejects, and how it rejoins.

use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Engine, Entry, Error, GroupId, Index, Options, Store, Vote, WriteBatch};
use seawall_testkit::fixtures::{G, segments_of, with_group, without_threads};

fn options() -> Options {
    Options { max_in_flight_entries: 8, ..without_threads() }
}

fn open(vfs: &MemVfs) -> Engine<MemVfs> {
    Engine::open_in(vfs.clone(), options()).unwrap().0
}

fn replacement() -> (MemVfs, Engine<MemVfs>) {
    with_group(&CreateOptions { replacement: true, ..segments_of(16 << 10) }, options())
}

fn vote(entry: &Entry) -> Vote {
    Vote::new(entry.id.term.0, 0, [])
}

/// The next entry, containing the group's current rejoin token.
fn with_token(engine: &Engine<MemVfs>) -> Entry {
    let command = format!("<{}>", engine.rejoin_token(G).unwrap().unwrap());
    Entry::command(engine.group(G).unwrap().last.index.next().0, 3, command.into_bytes())
}

fn rejoin(engine: &Engine<MemVfs>) -> [Entry; 2] {
    [(); 2].map(|()| {
        assert_recovering(engine, G);
        let entry = with_token(engine);
        engine.catch_up(G, std::slice::from_ref(&entry), vote).unwrap();
        entry
    })
}

#[track_caller]
fn assert_recovering(engine: &Engine<MemVfs>, group: GroupId) {
    let status = engine.group(group).unwrap();
    assert!(status.recovering);
    assert!(matches!(engine.save_vote(group, Vote::new(9, 0, [])), Err(Error::Recovering { .. })));
    let next = Entry::command(status.last.index.next().0, 9, []);
    assert!(matches!(engine.append(group, &[next]), Err(Error::Recovering { .. })));
}

#[test]
fn a_group_is_recovering_over_rotations_and_restarts_until_it_has_both_tokens() {
    let (vfs, engine) = replacement();
    let long: Vec<_> = (1..=100).map(|index| Entry::command(index, 1, [7; 900])).collect();
    engine.catch_up(G, &long, vote).unwrap();
    engine.catch_up(G, &long[90..95], vote).unwrap();
    engine.catch_up(G, &[with_token(&engine)], vote).unwrap();
    drop(engine);
    assert!(Store::open_read_only_in(vfs.copy()).unwrap().0.group(G).unwrap().recovering);
    rejoin(&open(&vfs));
    let engine = open(&vfs);
    assert_eq!((engine.rejoin_token(G).unwrap(), engine.group(G).unwrap().commit), (None, Index(103)));
    engine.append(G, &[Entry::command(104, 3, [])]).unwrap();
    engine.save_vote(G, Vote::new(4, 0, [])).unwrap();
}

#[test]
fn catch_up_stops_at_the_last_token_and_rejects_a_vote_below_its_term() {
    let (_, engine) = replacement();
    engine.catch_up(G, &[with_token(&engine)], vote).unwrap();
    let entries = [with_token(&engine), Entry::command(3, 5, [])];
    assert!(matches!(engine.catch_up(G, &entries, |_| Vote::new(2, 9, [])), Err(Error::StaleVote { .. })));
    assert_recovering(&engine, G);
    for _ in 0..2 {
        engine.catch_up(G, &entries, vote).unwrap();
        let status = engine.group(G).unwrap();
        assert_eq!((status.last, status.vote), (entries[0].id, Some(vote(&entries[0]))));
    }
}

#[test]
fn tokens_are_valid_for_only_one_incarnation_of_one_group() {
    let (_, engine) = replacement();
    let entries = rejoin(&engine);
    let mut at_once = WriteBatch::new();
    at_once.remove_group(G).create_group(G).vote(G, Vote::new(1, 0, []));
    assert!(matches!(engine.write(at_once), Err(Error::Recovering { .. })));
    engine.remove_group(G).unwrap();
    for group in [G, GroupId(2)] {
        engine.create_group(group).unwrap();
        engine.catch_up(group, &entries, vote).unwrap();
        assert_recovering(&engine, group);
    }
}

#[test]
fn a_new_group_has_nothing_to_recover() {
    let (_, engine) = replacement();
    assert!(matches!(engine.create_new_group(G), Err(Error::GroupExists { .. })));
    assert_recovering(&engine, G);
    engine.create_new_group(GroupId(2)).unwrap();
    engine.append(GroupId(2), &[Entry::command(1, 1, [])]).unwrap();
}

#[test]
fn a_copy_from_before_the_catch_up_does_not_accept_the_tokens_of_that_catch_up() {
    let (vfs, engine) = replacement();
    drop(engine);
    let copy = open(&vfs.copy());
    copy.catch_up(G, &rejoin(&open(&vfs)), vote).unwrap();
    assert_recovering(&copy, G);
}
