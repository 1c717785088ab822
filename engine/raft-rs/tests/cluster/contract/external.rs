//! Snapshots that the application keeps, and the crashes between its store and the log.

use raft::eraftpb::SnapshotMetadata;
use seawall_raft::{ExternalSnapshots, UsageError, engine_error, usage_error};

use super::faults::{elect, flipped, long_log, probe, start};
use super::records::{store_applied, with_learner};
use super::*;

/// A state machine that is just its last snapshot.
#[derive(Default)]
struct Application {
    state: Mutex<Snapshot>,
    /// The `min_index` of each request.
    requests: Mutex<Vec<u64>>,
    /// Makes an install fail, after it has taken effect if this holds `true`.
    fails_after: Mutex<Option<bool>>,
}

impl Application {
    fn at(state: Snapshot) -> Arc<Self> {
        Arc::new(Self { state: state.into(), ..Self::default() })
    }

    fn metadata(&self) -> SnapshotMetadata {
        self.state.lock().unwrap().get_metadata().clone()
    }

    fn attach(self: &Arc<Self>, group: Group<MemVfs>) -> Group<MemVfs> {
        group.with_external_snapshots(self.clone()).unwrap()
    }
}

impl ExternalSnapshots for Application {
    fn snapshot(&self, min_index: u64, _: u64) -> raft::Result<Snapshot> {
        self.requests.lock().unwrap().push(min_index);
        Ok(self.state.lock().unwrap().clone())
    }

    fn install(&self, snapshot: &Snapshot) -> raft::Result<()> {
        let fails_after = self.fails_after.lock().unwrap().take();
        if fails_after != Some(false) {
            *self.state.lock().unwrap() = snapshot.clone();
        }
        fails_after.map_or(Ok(()), |_| Err(std::io::Error::other("injected").into()))
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(self.metadata().index)
    }
}

fn snapshot_files(vfs: &MemVfs) -> usize {
    let names = vfs.list("snapshots").unwrap();
    names.iter().filter(|name| name.ends_with(".chunk") || name.ends_with(".manifest")).count()
}

#[test]
fn the_log_is_compacted_up_to_the_stored_applied_index_and_no_further() {
    let vfs = created();
    let engine = open(&vfs);
    let application = Application::at(snapshot_of(5, 0, &with_learner(), b"up to 5"));
    let group = application.attach(with_entries(&engine));
    let is_uncovered = |upto| {
        matches!(engine_error(&group.compact(upto).unwrap_err()), Some(seawall::Error::NotCovered { .. }))
    };
    assert!(is_uncovered(2) && snapshot_files(&vfs) > 0);
    let mut writer = Writer::new(&engine);
    writer.applied(&group, 5, &with_learner()).unwrap();
    assert!(!writer.submit().unwrap().must_sync());
    group.compact(4).unwrap();
    assert!(is_uncovered(6));
    engine.maintain().unwrap();
    assert_eq!(snapshot_files(&vfs), 0, "the store's own snapshot is no longer needed");

    let group = application.attach(after_power_loss(&vfs));
    assert_eq!((terms(&group), group.applied().unwrap()), (vec![(5, 3), (6, 3), (7, 3)], 5));
    let mut raw = start(group.clone());
    elect(&mut raw);
    assert_eq!(probe(&mut raw, 4, 0)[0].get_snapshot(), &snapshot_of(5, 3, &with_learner(), b"up to 5"));
    assert_eq!(*application.requests.lock().unwrap(), [4]);
}

#[test]
fn raft_never_gets_a_snapshot_that_the_peer_or_the_log_cannot_use() {
    let group = with_entries(&open(&created()));
    let too_old = |index, min_index| UsageError::SnapshotTooOld { group: 1, index, min_index };
    let not_in_log = |index, term| UsageError::SnapshotNotInLog { group: 1, index, term };
    for ((index, term), (request_index, to), expected) in [
        ((0, 0), (0, 2), too_old(0, 1)),
        ((5, 3), (6, 2), too_old(5, 6)),
        ((5, 3), (0, 4), too_old(5, 6)),
        ((5, 2), (0, 2), not_in_log(5, 2)),
        ((8, 0), (0, 2), not_in_log(8, 0)),
    ] {
        let group = Application::at(snapshot_of(index, term, &voters(), b"")).attach(group.clone());
        assert_eq!(
            group.snapshot(request_index, to),
            Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
        );
        assert_eq!(usage_error(&group.take_read_error().unwrap()), Some(&expected));
    }
}

/// The snapshot is past the end of the log, and then in conflict with its last entry.
#[test]
fn after_a_power_loss_at_any_point_of_an_install_the_log_matches_the_state_machine() {
    for index in [40, 7] {
        let vfs = created();
        let engine = open_with(&vfs, without_threads());
        let old = snapshot_of(1, 1, &voters(), b"nothing");
        let new = snapshot_of(index, 4, &with_learner(), b"new state");
        let application = Application::at(old.clone());
        let mut raw = start(application.attach(with_entries(&engine)));
        let crashes = Arc::new(Mutex::new(Vec::new()));
        let (disk, machine, seen) = (vfs.clone(), application.clone(), crashes.clone());
        vfs.watch(move |call| {
            if matches!(call.kind, CallKind::Write | CallKind::SyncData | CallKind::SyncDir) {
                seen.lock().unwrap().push((disk.durable_image(), machine.state.lock().unwrap().clone()));
            }
        });
        deliver(&mut raw, snapshot_message(5, new.clone()));
        vfs.set_faults(None);
        assert_eq!(*application.state.lock().unwrap(), new);
        let mut crashes = std::mem::take(&mut *crashes.lock().unwrap());
        let first_new = crashes.iter().position(|(_, state)| *state == new).unwrap();
        // The application's write is not a call of the simulated disk, so add the moment before it.
        crashes.extend([(crashes[first_new].0.clone(), old), (vfs.durable_image(), new.clone())]);
        for (image, state) in crashes {
            let (disk, application) = (MemVfs::from_image(image), Application::at(state.clone()));
            disk.track();
            let group = application.attach(Group::open(&open_with(&disk, without_threads()), 1).unwrap());
            let metadata = application.metadata();
            // The store must now report the same state even without the application attached.
            for group in [group, after_power_loss(&disk)] {
                let restart = group.initial_state().unwrap();
                assert_eq!(
                    (group.applied().unwrap(), &restart.conf_state),
                    (metadata.index, metadata.get_conf_state())
                );
                assert_eq!(group.term(metadata.index).unwrap(), metadata.term);
                assert_eq!(terms(&group).len(), if state == new { 0 } else { 6 });
                assert!(restart.hard_state.term >= metadata.term);
            }
        }
    }
}

#[test]
fn a_failed_install_keeps_raft_from_starting_until_it_is_resolved() {
    for takes_effect in [false, true] {
        let vfs = created();
        let engine = open(&vfs);
        let application = Application::at(snapshot_of(1, 1, &voters(), b"nothing"));
        let group = application.attach(with_entries(&engine));
        let mut raw = start(group.clone());
        *application.fails_after.lock().unwrap() = Some(takes_effect);
        raw.step(snapshot_message(5, snapshot_of(40, 4, &with_learner(), b"up to 40"))).unwrap();
        let ready = raw.ready();
        assert!(matches!(Writer::new(&engine).ready(&group, &ready), Err(Error::Io(_))));
        for group in [group.clone(), after_power_loss(&vfs)] {
            let error = group.initial_state().unwrap_err();
            assert_eq!(usage_error(&error), Some(&UsageError::InstallInterrupted { group: 1, index: 40 }));
        }
        let metadata = application.metadata();
        let resumed = start(group.clone().resume_at(metadata.index, metadata.get_conf_state()).unwrap());
        assert_eq!(resumed.raft.raft_log.last_index(), if takes_effect { 40 } else { 7 });

        submit_ready(&group, &ready).unwrap().wait().unwrap();
        assert_eq!((application.metadata().index, group.first_index().unwrap()), (40, 41));
        let error = group.resume_at(7, &voters()).map(drop).unwrap_err();
        let behind = UsageError::StateMachineBehind { group: 1, applied: 7, stored: 40 };
        assert_eq!(usage_error(&error), Some(&behind), "the application lost its snapshot");
    }
}

#[test]
fn a_repair_replaces_the_state_machine_only_with_a_snapshot_that_the_log_accepts_and_needs() {
    let engine = open(&flipped(&long_log(299), b"entry 10 of term 3"));
    let application = Application::at(snapshot_of(100, 3, &with_learner(), b"up to 100"));
    let group = application.attach(Group::open(&engine, 1).unwrap());
    store_applied(&group, 100, &with_learner());
    engine.scrub(u64::MAX).unwrap();
    for (index, term) in [(0, 0), (200, 4), (u64::MAX, 4)] {
        group.repair_with_snapshot(&snapshot_of(index, term, &voters(), b"")).unwrap_err();
    }
    assert!(group.repair_with_snapshot(&snapshot_of(50, 3, &voters(), b"up to 50")).unwrap());
    assert_eq!(
        (application.metadata().index, group.applied().unwrap(), terms(&group).len()),
        (100, 100, 249)
    );
    assert_eq!(group.initial_state().unwrap().conf_state, with_learner());
}

#[test]
fn bootstrap_and_catch_up_pass_their_snapshots_to_the_application() {
    let (vfs, application) = (created(), Arc::new(Application::default()));
    let group = application.attach(Group::open(&open(&vfs), 1).unwrap());
    assert!(group.bootstrap(&voters(), b"first").unwrap() && !group.bootstrap(&voters(), b"second").unwrap());
    assert_eq!(*application.state.lock().unwrap(), snapshot_of(1, 1, &voters(), b"first"));
    assert_eq!(
        (after_power_loss(&vfs).initial_state().unwrap().conf_state, snapshot_files(&vfs)),
        (voters(), 0)
    );

    let group = application.attach(Group::open(&open(&created_as(true)), 1).unwrap());
    let mut snapshot = Some(snapshot_of(6, 3, &voters(), b"up to 6"));
    for index in 7..=8 {
        group.catch_up(snapshot.take().as_ref(), &[token_entry(&group, index)]).unwrap();
    }
    let mut raw = start(group);
    assert_eq!((application.metadata().index, raw.raft.raft_log.applied), (6, 6));
    assert!(
        deliver(&mut raw, append(4, (8, 4), vec![entry(4, 9)], 8))
            .iter()
            .any(|answer| !answer.reject && answer.index == 9)
    );
}
