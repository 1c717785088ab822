//! The stored applied index and configuration, and the application's own records.

use raft::StateRole;
use seawall_raft::{UsageError, engine_error, usage_error};

use super::faults::{is_no_space, large, small_disk, start};
use super::*;

/// Stores an applied index, and waits until it is durable.
pub(super) fn store_applied(group: &Group<MemVfs>, index: u64, conf: &ConfState) {
    let (mut writer, (sender, durable)) = (Writer::new(group.engine()), mpsc::channel());
    writer.applied(group, index, conf).unwrap();
    writer.submit().unwrap().on_durable(move |result| sender.send(result).unwrap());
    durable.recv_timeout(PATIENCE).unwrap().unwrap();
}

pub(super) fn with_learner() -> ConfState {
    ConfState::from(([1, 2, 3], [4]))
}

#[test]
fn a_node_restarts_from_its_stored_applied_index_and_configuration() {
    let vfs = created();
    let group = with_entries(&open(&vfs));
    assert_eq!(group.engine().features(), [], "an application that uses no records keeps the old format");
    store_applied(&group, 4, &with_learner());
    let mut raw = start(after_power_loss(&vfs));
    assert!(raw.raft.prs().get(4).is_some());
    assert_eq!(raw.ready().committed_entries().iter().map(|entry| entry.index).collect::<Vec<_>>(), [5, 6]);

    let state = |group: Group<MemVfs>| (group.applied().unwrap(), group.initial_state().unwrap().conf_state);
    assert_eq!(state(group.clone().resume_at(5, &voters()).unwrap()), (5, voters()));
    assert!(!group.must_load_snapshot().unwrap());
    group.save_snapshot(6, &voters(), b"up to 6").unwrap();
    assert!(group.must_load_snapshot().unwrap());
    assert_eq!(state(after_power_loss(&vfs)), (6, voters()), "the snapshot is newer");
    assert_eq!(state(group.resume_at(2, &with_learner()).unwrap()), (6, voters()));
}

#[test]
fn a_group_starts_from_a_configuration_without_a_snapshot() {
    let vfs = created();
    let group = Group::open(&open(&vfs), 1).unwrap();
    store_applied(&group, 0, &ConfState::from(([1], [])));
    assert!(!group.bootstrap(&voters(), b"").unwrap());
    let mut raw = start(group);
    raw.campaign().unwrap();
    drop(turn(&mut raw));
    assert_eq!((raw.raft.state, raw.raft.raft_log.applied), (StateRole::Leader, 1));
    assert_eq!(after_power_loss(&vfs).initial_state().unwrap().conf_state.voters, [1]);
}

#[test]
fn an_applied_index_that_goes_back_or_past_the_log_and_a_reserved_key_are_refused() {
    let engine = open(&created());
    let group = with_entries(&engine);
    store_applied(&group, 4, &voters());
    let behind = |applied, stored| Some(UsageError::StateMachineBehind { group: 1, applied, stored });
    let error = group.clone().resume_at(3, &voters()).map(drop).unwrap_err();
    assert_eq!(usage_error(&error).cloned(), behind(3, 4));
    let mut writer = Writer::new(&engine);
    assert_eq!(usage_error(&writer.applied(&group, 3, &voters()).unwrap_err()).cloned(), behind(3, 4));
    writer.applied(&group, 8, &voters()).unwrap();
    assert_eq!(usage_error(&writer.applied(&group, 5, &voters()).unwrap_err()).cloned(), behind(5, 8));
    let error = writer.delete_record(&group, "seawall/raft/applied").unwrap_err();
    assert!(matches!(usage_error(&error), Some(UsageError::ReservedKey { .. })), "{error}");
    writer.put_record(&group, "key", "value").unwrap();
    let error = writer.submit().map(drop).unwrap_err();
    assert!(matches!(engine_error(&error), Some(seawall::Error::CommitOutOfRange { .. })), "{error}");
    assert_eq!((group.applied().unwrap(), group.records("").unwrap()), (4, Vec::new()));
}

/// The small `Ready` is one batch, and the large one is split.
#[test]
fn no_crash_separates_records_from_the_applied_index_or_stores_them_before_their_ready() {
    for last in [9, 60] {
        let vfs = created();
        let options = Options { max_batch_bytes: 8 << 10, max_in_flight_bytes: 8 << 10, ..without_threads() };
        let engine = open_with(&vfs, options);
        let mut raw = start(with_entries(&engine));
        let mut writer = Writer::new(&engine);
        writer.put_record(raw.store(), "old", "value").unwrap();
        writer.submit().unwrap().wait().unwrap();
        let images = images_before_syncs(&vfs);
        raw.step(append(3, (7, 3), large(3, 8..last + 1), 8)).unwrap();
        let (ready, mut writer) = (raw.ready(), Writer::new(&engine));
        writer.put_record(raw.store(), "new", [7; 3000]).unwrap();
        writer.applied(raw.store(), 7, &with_learner()).unwrap();
        writer.ready(raw.store(), &ready).unwrap();
        writer.delete_record(raw.store(), "old").unwrap();
        writer.submit().unwrap().wait().unwrap();
        vfs.set_faults(None);

        let state = |group: Group<MemVfs>| {
            let keys: Vec<_> = group.records("").unwrap().into_iter().map(|(key, _)| key).collect();
            let conf = group.initial_state().unwrap().conf_state;
            ((group.applied().unwrap(), conf, keys), group.last_index().unwrap())
        };
        let (old, new) = ((1, voters(), vec![b"old".to_vec()]), (7, with_learner(), vec![b"new".to_vec()]));
        assert_eq!(state(after_power_loss(&vfs)), (new.clone(), last));
        let images = Vec::from_iter(images.try_iter());
        assert!(images.len() > if last == 9 { 0 } else { 3 });
        for image in images {
            let (records, end) = state(Group::open(&open(&MemVfs::from_image(image)), 1).unwrap());
            let is_before = records == old && (last == 60 || end == 7);
            assert!(is_before || (records == new && end == last), "{records:?} with a log up to {end}");
        }
    }
}

#[test]
fn oversized_records_refuse_only_their_group() {
    let engine = open(&created());
    let (group, other) = (with_entries(&engine), follower(&engine, 2).store().clone());
    let mut writer = Writer::new(&engine);
    writer.applied(&group, 5, &voters()).unwrap();
    writer.put_record(&group, "small", "value").unwrap();
    writer.put_record(&group, [b'k'; 300], "value").unwrap();
    writer.put_record(&other, "small", "value").unwrap();
    let (written, refused) = writer.submit_partial().unwrap();
    assert!(written.must_sync());
    assert!(matches!(engine_error(&refused[0].error), Some(seawall::Error::TooLarge { .. })));
    assert_eq!((refused.len(), group.applied().unwrap(), group.record("small").unwrap()), (1, 1, None));
    assert_eq!(other.record("small").unwrap().unwrap(), b"value");
}

#[test]
fn records_are_not_stored_without_the_entries_that_a_full_disk_refused() {
    let engine = open_with(&small_disk(), without_threads());
    let group = with_entries(&engine);
    for (entries, is_stored) in [(large(3, 8..1000), false), (Vec::new(), true)] {
        let mut writer = Writer::new(&engine);
        writer.put_record(&group, "key", "value").unwrap();
        writer.entries(&group, &entries).unwrap();
        assert_eq!(writer.submit().is_err_and(|error| is_no_space(&error)), !is_stored);
        assert_eq!(group.record("key").unwrap().is_some(), is_stored);
    }
}

#[test]
fn records_that_were_added_before_a_snapshot_are_submitted_before_it() {
    let engine = open(&created());
    let (mut raw, other) = (start(with_entries(&engine)), follower(&engine, 2).store().clone());
    raw.step(snapshot_message(5, snapshot_of(40, 4, &with_learner(), b"up to 40"))).unwrap();
    let (ready, mut writer) = (raw.ready(), Writer::new(&engine));
    writer.applied(raw.store(), 6, &voters()).unwrap();
    writer.put_record(raw.store(), "key", "as of 6").unwrap();
    writer.put_record(&other, "key", "value").unwrap();
    writer.ready(raw.store(), &ready).unwrap();
    assert!(raw.store().record("key").unwrap().is_some() && other.record("key").unwrap().is_none());
    writer.submit().unwrap().wait().unwrap();
    assert_eq!(raw.store().initial_state().unwrap().conf_state, with_learner());
}
