//! Application records: reads, limits, rollback of a refused batch, and what each kind of copy and fault does to them.
//! `seawall-check` covers their crash states.

use seawall::backup::Purpose;
use seawall::{
    Error, Feature, Index, Lost, MAX_GROUP_RECORD_BYTES, MAX_RECORD_KEY_BYTES, MAX_RECORD_VALUE_BYTES,
    Outcome, Store, Vote, WriteBatch,
};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::{
    G, Log, OTHER, aligned_segments_of, corrupt, names_ending, newest_segment, noise, staged, submit,
    with_group, written,
};

use super::*;

fn write(
    engine: &Engine<MemVfs>,
    fill: impl FnOnce(&mut WriteBatch) -> &mut WriteBatch,
) -> seawall::Result<()> {
    let mut batch = WriteBatch::new();
    fill(&mut batch);
    engine.write(batch).map(|ticket| assert_eq!(ticket.wait(), Outcome::Durable))
}

fn put(engine: &Engine<MemVfs>, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> seawall::Result<()> {
    write(engine, |batch| batch.put_record(G, key, value))
}

fn text(records: seawall::Result<Vec<(Vec<u8>, Vec<u8>)>>) -> String {
    let pair = |(key, value): (Vec<u8>, Vec<u8>)| format!("{}={}", key.escape_ascii(), value.escape_ascii());
    records.unwrap().into_iter().map(pair).collect::<Vec<_>>().join(" ")
}

fn default_store() -> (MemVfs, Engine<MemVfs>) {
    with_group(&CreateOptions::new(1, 1), options())
}

#[test]
fn both_handles_read_by_key_and_by_prefix() {
    let (vfs, engine) = store();
    for (key, value) in
        [(&b"b\xff"[..], "4"), (b"c", "5"), (b"b", ""), (b"", "1"), (b"ba", "old"), (b"ba", "3")]
    {
        put(&engine, key, value).unwrap();
    }
    write(&engine, |batch| batch.delete_record(G, "c").put_record(OTHER, "b", "other")).unwrap();
    let (store, _) = Store::open_read_only_in(vfs).unwrap();
    for (prefix, expected) in
        [("", r"=1 b= ba=3 b\xff=4"), ("b", r"b= ba=3 b\xff=4"), ("ba", "ba=3"), ("c", "")]
    {
        assert_eq!(text(engine.records(G, prefix)), expected);
        assert_eq!(text(store.group_records(G, prefix)), expected);
    }
    for (key, expected) in [("b", Some(Vec::new())), ("ba", Some(b"3".to_vec())), ("c", None)] {
        assert_eq!((&engine.record(G, key).unwrap(), &store.record(G, key).unwrap()), (&expected, &expected));
    }
    assert_eq!(engine.group(G).unwrap().vote, None);
    let missing = GroupId(9);
    let errors = [
        engine.record(missing, "b").err(),
        engine.records(missing, "").err(),
        store.record(missing, "b").err(),
    ];
    assert!(errors.iter().all(|error| matches!(error, Some(Error::UnknownGroup { .. }))), "{errors:?}");
}

#[test]
fn only_an_accepted_record_enables_the_feature() {
    let (vfs, engine) = with_group(&aligned_segments_of(64 << 10), options());
    vfs.track();
    let before = vfs.image();
    write(&engine, |batch| batch.delete_record(G, "missing")).unwrap();
    let refused = [
        write(&engine, |batch| batch.put_record(GroupId(9), "k", "v")),
        write(&engine, |batch| batch.put_record(G, "k", "v").commit(G, Index(5))),
        put(&engine, [0; 257], "v"),
        put(&engine, "more than an eighth of a segment", [0; 8 << 10]),
    ];
    let are_right = matches!(
        refused,
        [
            Err(Error::UnknownGroup { .. }),
            Err(Error::CommitOutOfRange { .. }),
            Err(Error::TooLarge { .. }),
            Err(Error::StateFull { .. })
        ]
    );
    assert!(are_right, "{refused:?}");
    assert!(engine.features().is_empty() && vfs.image() == before);

    let ticket = submit(&engine, WriteBatch::new().put_record(G, "k", "v"));
    let (durable, _) = Store::open_read_only_in(MemVfs::from_image(vfs.durable_image())).unwrap();
    assert_eq!(
        (durable.features(), durable.record(G, "k").unwrap()),
        (vec![Feature::ApplicationRecords], None)
    );
    assert_eq!(ticket.wait(), Outcome::Durable);
    put(&engine, "k", "v").unwrap();
    assert_eq!(engine.status().submitted, ticket.position(), "the same value is not written again");
}

#[test]
fn each_limit_is_exact_with_default_options() {
    let (vfs, engine) = default_store();
    let bytes = |len: u64| noise(len, usize::try_from(len).unwrap());
    let check = |refused: seawall::Result<()>, limit: u64, advice: &str| {
        let error = refused.unwrap_err();
        let is_right = matches!(error, Error::TooLarge { size, limit: found, .. } if (size, found) == (limit + 1, limit));
        assert!(is_right && error.to_string().contains(advice), "{error}");
    };
    check(put(&engine, bytes(MAX_RECORD_KEY_BYTES + 1), ""), MAX_RECORD_KEY_BYTES, "shorter key");
    check(
        put(&engine, "", bytes(MAX_RECORD_VALUE_BYTES + 1)),
        MAX_RECORD_VALUE_BYTES,
        "entries or snapshots",
    );
    for key in [bytes(MAX_RECORD_KEY_BYTES), b"a".into(), b"b".into()] {
        put(&engine, key, bytes(MAX_RECORD_VALUE_BYTES)).unwrap();
    }
    let left = MAX_GROUP_RECORD_BYTES - 4 * 20 - (MAX_RECORD_KEY_BYTES + 3) - 3 * MAX_RECORD_VALUE_BYTES;
    check(put(&engine, "c", bytes(left + 1)), MAX_GROUP_RECORD_BYTES, "delete some");
    put(&engine, "c", bytes(left)).unwrap();
    write(&engine, |batch| batch.delete_record(G, "c").put_record(G, "d", bytes(left))).unwrap();

    // The state header is now in parts, and the reserve has grown to hold it.
    let full = engine.records(G, "").unwrap();
    engine.seal_now().unwrap();
    drop(engine);
    assert!(open(&vfs).records(G, "").unwrap() == full && full.len() == 4);
}

#[test]
fn a_refused_batch_restores_records_across_other_operations() {
    let (_, engine) = store();
    write(&engine, |batch| batch.put_record(G, "a", "1").put_record(G, "b", "2")).unwrap();
    let refused = write(&engine, |batch| {
        batch
            .put_record(G, "a", "x")
            .vote(G, Vote::new(1, 0, []))
            .delete_record(G, "b")
            .put_record(G, "c", "y");
        batch.remove_group(G).create_group(G).put_record(G, "a", "z").create_group(OTHER)
    });
    assert!(matches!(refused, Err(Error::GroupExists { .. })), "{refused:?}");
    assert_eq!(text(engine.records(G, "")), "a=1 b=2");
}

#[test]
fn records_outlive_their_segment_and_an_install_but_not_their_group() {
    let (vfs, engine) = store();
    write(&engine, |batch| batch.put_record(G, "kept", "1").put_record(OTHER, "gone", "2")).unwrap();
    let first = newest_segment(&vfs.image());
    staged(&engine, G, LogId::new(5, 1), b"", b"state").install().unwrap();
    write(&engine, |batch| batch.remove_group(OTHER).create_group(OTHER)).unwrap();
    engine.seal_now().and_then(|_| engine.maintain()).unwrap();
    assert!(!names_ending(&vfs.image(), ".seg").contains(&first));
    let crashed = vfs.copy();
    engine.close().unwrap();
    for engine in [open(&crashed), open(&vfs)] {
        assert_eq!([G, OTHER].map(|group| text(engine.records(group, ""))), ["kept=1", ""]);
    }
}

#[test]
fn a_corrupt_copy_is_repaired_and_the_loss_of_both_is_reported() {
    let (vfs, engine) = store();
    put(&engine, "k", "a unique value").unwrap();
    append(&engine, OTHER, 10).unwrap();
    drop(engine);
    let corrupt_one_copy = || {
        corrupt(&vfs, b"a unique value");
        Engine::open_in(vfs.copy(), options())
    };
    let (engine, report) = corrupt_one_copy().unwrap();
    assert_eq!((text(engine.records(G, "")).as_str(), report.repaired.len()), ("k=a unique value", 1));
    let Err(Error::Corrupt { report }) = corrupt_one_copy() else { panic!("the store opened") };
    assert_eq!(report.lost[0], Lost::GroupEvent { group: G });
}

#[test]
fn a_full_disk_refuses_growth_but_neither_overwrites_nor_votes() {
    let (vfs, engine) = default_store();
    vfs.leave_free(0);
    assert!(matches!(put(&engine, "first", ""), Err(Error::NoSpace { .. })) && engine.features().is_empty());
    vfs.set_capacity(None);
    put(&engine, "0", noise(0, 8000)).and_then(|()| engine.maintain()).unwrap();
    vfs.leave_free(0);
    let refused = (1..8).find_map(|key| put(&engine, key.to_string(), noise(key, 8000)).err());
    assert!(matches!(refused, Some(Error::NoSpace { .. })), "{refused:?}");
    for term in 1..40 {
        put(&engine, "0", noise(term, 8000)).unwrap();
        engine.save_vote(G, Vote::new(term, 0, [7; 64])).unwrap();
    }
    drop(engine);
    assert_eq!(open(&vfs).record(G, "0").unwrap(), Some(noise(39, 8000)));
}

#[test]
fn a_flood_of_records_cannot_block_a_vote() {
    let (vfs, _) = store();
    let limits =
        Options { max_in_flight_bytes: 8000, max_batch_bytes: 4000, max_entry_bytes: 2000, ..options() };
    let (engine, _) = Engine::open_in(vfs, limits).unwrap();
    let queue = |n| engine.write(WriteBatch::new().put_record(G, "k", noise(n, 50)).clone()).err();
    assert!(matches!((0..1000).find_map(queue), Some(Error::Overloaded { .. })));
    engine.save_vote(G, Vote::new(1, 0, [7; 64])).unwrap();
}

#[test]
fn a_replacement_keeps_only_the_encoding_and_other_copies_keep_all() {
    let (_, engine) = store();
    for key in ["own", "seawall/applied", "seawall/openraft/encoding"] {
        put(&engine, key, "1").unwrap();
    }
    let all = "own=1 seawall/applied=1 seawall/openraft/encoding=1";
    for (purpose, expected) in [
        (Purpose::Checkpoint, all),
        (Purpose::Original, all),
        (Purpose::Replacement, "seawall/openraft/encoding=1"),
    ] {
        let copy = written(&engine.backup().unwrap(), purpose);
        let (store, _) = Store::open_read_only_in(copy.clone()).unwrap();
        assert_eq!(text(store.group_records(G, "")), expected, "{purpose:?}");
        assert_eq!(store.features(), [Feature::ApplicationRecords], "{purpose:?}");
        if purpose == Purpose::Replacement {
            let replacement = open(&copy);
            put(&replacement, "own", "2").unwrap();
            assert!(replacement.group(G).unwrap().recovering, "a record is not a vote");
        }
    }
}

#[test]
fn a_blocked_group_accepts_records() {
    let (vfs, engine) = store();
    append(&engine, G, 100).unwrap();
    corrupt(&vfs, &Log::random(100).entry(1).data);
    assert!(engine.read(G, Index(1)..Index(2), u64::MAX).is_err());
    assert!(matches!(engine.save_vote(G, Vote::new(1, 0, [])), Err(Error::Blocked { .. })));
    put(&engine, "k", "v").unwrap();
}
