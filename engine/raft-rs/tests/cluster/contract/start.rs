//! Starting a group in an unusual state: migrated, poisoned, or as a replacement.

use seawall::Founding;
use seawall::backup::Purpose;
use seawall_raft::{UsageError, engine_error, found_in, is_recoverable, usage_error};

use super::*;

#[test]
fn a_compacted_log_without_snapshot_data_asks_for_a_snapshot() {
    for (in_chunks, saved_at) in [(false, 5), (false, 6), (true, 5), (true, 6)] {
        let group = Group::open(&open(&created()), 1).unwrap();
        let group = if in_chunks { group.in_chunks() } else { group };
        group.start_log_after(5, 3).unwrap();
        submit_entries(&group, &[entry(3, 6)]).unwrap().wait().unwrap();

        assert_eq!(group.snapshot(0, 2), Err(StorageError::SnapshotTemporarilyUnavailable.into()));
        assert_eq!((group.snapshot_wanted(), group.take_read_error()), (Some(5), None));
        group.save_snapshot(saved_at, &voters(), b"state").unwrap();
        assert_eq!(group.snapshot_wanted(), None);
        assert_eq!(group.snapshot(0, 2).unwrap().get_metadata().index, saved_at);
    }
}

#[test]
fn a_group_does_not_open_on_entries_whose_fsync_fails() {
    for fails_before_open in [true, false] {
        let vfs = created();
        let engine = open_with(&vfs, without_threads());
        let (group, idle) = (with_entries(&engine), Group::open(&engine, 2).unwrap());
        fail_syncs(&vfs);
        let written = submit_entries(&group, &[entry(3, 8)]).unwrap();
        if fails_before_open {
            written.wait().unwrap_err();
        }
        drop((group, idle));
        assert!(Group::open(&engine, 1).is_err());
        for id in 1..=3 {
            assert!(matches!(Group::open(&engine, id), Err(seawall::Error::Poisoned { .. })), "group {id}");
        }
    }
}

#[test]
fn raft_does_not_start_after_the_fsync_of_a_catch_up_failed() {
    let vfs = created_as(true);
    let group = Group::open(&open_with(&vfs, without_threads()), 1).unwrap();
    group.catch_up(None, &[token_entry(&group, 1)]).unwrap();
    fail_syncs(&vfs);
    group.catch_up(None, &[token_entry(&group, 2)]).unwrap_err();
    let refused = group.initial_state().unwrap_err();
    assert!(matches!(engine_error(&refused), Some(seawall::Error::Poisoned { .. })), "{refused}");
}

#[test]
fn an_old_image_of_a_replacement_does_not_rejoin_with_its_old_tokens() {
    let vfs = created_as(true);
    let group = Group::open(&open(&vfs), 1).unwrap();
    let old_image = after_power_loss(&vfs);
    for index in 1..=2 {
        let committed = [token_entry(&group, index)];
        group.catch_up(None, &committed).unwrap();
        old_image.catch_up(None, &committed).unwrap();
    }
    group.initial_state().unwrap();
    let refused = old_image.initial_state().unwrap_err();
    assert!(matches!(engine_error(&refused), Some(seawall::Error::Recovering { .. })), "{refused}");
}

#[test]
fn a_peer_of_another_cluster_or_group_is_refused() {
    let [group, peer] = [true, false].map(|lost| Group::open(&open(&created_as(lost)), 7).unwrap());
    group.check_peer(peer.address()).unwrap();
    for peer in [(2, 7), (1, 8), (7, 1)] {
        let refused = group.check_peer(peer).unwrap_err();
        assert_eq!(usage_error(&refused), Some(&UsageError::ForeignPeer { own: (1, 7), peer }));
        assert!(is_recoverable(&refused));
    }
}

#[test]
fn a_restored_store_does_not_start_without_the_state_that_its_log_continues() {
    let source = Group::open(&open(&created()), 1).unwrap();
    source.start_log_after(5, 1).unwrap();
    let mut writer = Writer::new(source.engine());
    writer.applied(&source, 5, &voters()).unwrap();
    writer.submit().unwrap().wait().unwrap();
    let restored = MemVfs::new();
    source.engine().backup().unwrap().write_in(&restored, Purpose::Replacement, &|_, _| ()).unwrap();
    let founded = MemVfs::new();
    found_in(&Founding::of_vfs(restored.copy(), 2).unwrap(), &founded, 1, &voters().voters).unwrap();

    let replacement = Group::open(&open(&restored), 1).unwrap();
    for index in 6..=7 {
        replacement.catch_up(None, &[token_entry(&replacement, index)]).unwrap();
    }
    let behind = |applied| UsageError::StateMachineBehind { group: 1, applied, stored: 5 };
    for group in [replacement, Group::open(&open(&founded), 1).unwrap()] {
        assert_eq!(usage_error(&group.initial_state().unwrap_err()), Some(&behind(0)));
        assert_eq!(usage_error(&group.clone().resume_at(4, &voters()).err().unwrap()), Some(&behind(4)));
        assert_eq!(group.resume_at(5, &voters()).unwrap().initial_state().unwrap().conf_state, voters());
    }
}
