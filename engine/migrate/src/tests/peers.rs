//! Supervised peers take a migrated store for its source, and so notice if that was an old copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::RawNode;
use raft::eraftpb::Message;
use seawall::{CreateOptions, Engine, GroupId, Options, Release};
use seawall_raft::{Action, Group, Running, Supervisor, Wait, Writer};

use super::{assert_fails, temporary};
use crate::raft_rs::migrate;
use crate::{Migration, Source};

fn open(path: &Path, id: u64, is_new: bool) -> Group {
    if is_new {
        Engine::create(path, &CreateOptions { segment_bytes: 256 << 10, ..CreateOptions::new(1, id) })
            .unwrap();
    }
    Group::open(&Arc::new(Engine::open(path, Options::default()).unwrap().0), 1).unwrap()
}

fn handle_ready(raw: &mut RawNode<Group>) -> Vec<Message> {
    let mut ready = raw.ready();
    let mut writer = Writer::new(raw.store().engine());
    writer.ready(raw.store(), &ready).unwrap();
    writer.submit().unwrap().wait().unwrap();
    [ready.take_messages(), ready.take_persisted_messages(), raw.advance(ready).take_messages()].concat()
}

/// Runs two of three voters for some rounds, and returns the stale groups of the second.
fn run(paths: [&Path; 2]) -> Vec<GroupId> {
    let groups = [1, 2].map(|id| open(paths[id - 1], id as u64, false));
    let supervisors = [1, 2].map(|id| Supervisor::new(&groups[id - 1], id as u64));
    let mut rafts: [Option<RawNode<Group>>; 2] = [None, None];
    let mut mail: Vec<Message> = Vec::new();
    for round in 0..15 {
        for ((id, raft), supervisor) in (1..).zip(&mut rafts).zip(&supervisors) {
            let call = |to, request: &[u8]| Some(supervisors.get(to as usize - 1)?.serve(request));
            if let Action::Start = supervisor.step(raft.as_ref().map(Running::of), call).unwrap() {
                let group = groups[id as usize - 1].clone();
                let config = raft::Config { applied: group.applied().unwrap(), ..raft::Config::new(id) };
                *raft = RawNode::new(&config, group, &slog::Logger::root(slog::Discard, slog::o!())).ok();
            }
            let Some(raw) = raft else { continue };
            if id == 1 && round == 4 {
                raw.campaign().unwrap();
            }
            for message in mail.extract_if(.., |it| it.to == id && supervisor.admits(it.from)) {
                raw.step(message).unwrap();
            }
            mail.extend(handle_ready(raw));
        }
    }
    assert!(groups[0].engine().record(GroupId(1), "seawall/history/replicas").unwrap().is_some());
    groups[1].engine().stale_groups()
}

/// Two stores that have run together, and an older copy of the second.
fn begin() -> (tempfile::TempDir, [PathBuf; 3]) {
    let (dir, [peer, current, image]) = temporary(["peer", "current", "image"]);
    for (id, path) in [(1, &peer), (2, &current)] {
        open(path, id, true).bootstrap(&([1, 2, 3], []).into(), b"").unwrap();
    }
    assert_eq!(run([&peer, &current]), []);
    seawall_testkit::files::copy_tree(&current, &image);
    assert_eq!(run([&peer, &current]), []);
    (dir, [peer, current, image])
}

/// Migrates a store, and checks what the copy has before any supervisor runs on it.
fn moved(old: &Path, id: u64) -> PathBuf {
    let recorded = |path| {
        let (store, _) = seawall::Store::open_read_only(path).unwrap();
        let records =
            ["seawall/history", "seawall/history/leaders"].map(|key| store.record(GroupId(1), key).unwrap());
        (records, store.stale_groups())
    };
    let before = recorded(old);
    let new = PathBuf::from(format!("{}-new", old.display()));
    let source = |path: &Path| Ok(Source::of_node(open(path, id, false), id));
    migrate(Migration::new(old, &new, id), source, |path, is_new| Ok(open(path, id, is_new))).unwrap();
    assert_eq!(recorded(&new), before);
    new
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Past {
    Current,
    /// An old copy that has since had as many opens and writes as the current store.
    Reverted,
    KnownAsStale,
    GroupRecreated,
}

#[test]
fn no_migration_of_either_node_changes_whether_a_store_is_stale() {
    for past in [Past::Current, Past::Reverted, Past::KnownAsStale, Past::GroupRecreated] {
        for migrations in [&[1, 2][..], &[2, 2]] {
            let (_dir, [peer, current, image]) = begin();
            let mut paths =
                [peer, if matches!(past, Past::Reverted | Past::KnownAsStale) { image } else { current }];
            match past {
                Past::Current => {}
                Past::Reverted => {
                    let engine = open(&paths[1], 2, false).engine().clone();
                    (2..30).for_each(|id| engine.create_group(GroupId(id)).unwrap());
                }
                Past::KnownAsStale => assert_eq!(run([&paths[0], &paths[1]]), [GroupId(1)]),
                Past::GroupRecreated => {
                    open(&paths[1], 2, false).engine().remove_group(GroupId(1)).unwrap();
                    open(&paths[1], 2, false).bootstrap(&([1, 2, 3], []).into(), b"").unwrap();
                }
            }
            for &id in migrations {
                paths[id - 1] = moved(&paths[id - 1], id as u64);
            }
            assert_eq!(
                run([&paths[0], &paths[1]]).is_empty(),
                past == Past::Current,
                "{past:?}, {migrations:?}"
            );
        }
    }
}

#[test]
fn the_copy_of_a_supervised_store_compares_its_log_as_after_a_crash() {
    let (_dir, [_, current, _]) = begin();
    let supervisor = Supervisor::new(&open(&moved(&current, 2), 2, false), 2).with_peer_wait(None);
    let action = supervisor.step(None, |_, _| None).unwrap();
    assert!(matches!(action, Action::Wait(Wait::CutWrite { .. })), "{action:?}");
}

#[test]
fn a_copy_that_was_closed_counts_as_crashed_too() {
    let (dir, [_, current, _]) = begin();
    let copy = dir.path().join("copy");
    Engine::create(&copy, &CreateOptions::new(1, 2)).unwrap();
    seawall::replica::supervised::inherit(&current, &copy).unwrap();
    let events = seawall::Store::evidence(&copy).unwrap().events;
    assert!(events.iter().any(|noted| noted.event.text.contains("since a crash")), "{events:?}");
}

#[test]
fn a_copy_for_a_release_without_records_is_made_only_of_a_current_store() {
    let (dir, [peer, current, image]) = begin();
    assert_eq!(run([&peer, &image]), [GroupId(1)]);
    let new = dir.path().join("new");
    let target = |path: &Path, is_new| {
        if is_new {
            Engine::builder().readable_by(Release::Commit7ededbd).create(path, &CreateOptions::new(1, 2))?;
        }
        Ok(open(path, 2, false))
    };
    let source = |path: &Path| Ok(Source::of_node(open(path, 2, false), 2));
    assert_fails(migrate(Migration::new(&image, &new, 2), source, target), "stale");
    migrate(Migration::new(&current, &new, 2), source, target).unwrap();
    assert_eq!(open(&new, 2, false).engine().features(), []);
}

#[test]
fn the_automatic_start_does_not_open_a_source_that_its_guard_file_refuses() {
    let (dir, [_, current, image]) = begin();
    let builder = Engine::builder().guard_file(dir.path().join("guard"));
    builder.open(&current).unwrap().0.close().unwrap();
    let source = |path: &Path| {
        let (engine, _) = builder.open_auto(path, &CreateOptions::new(1, 2))?;
        Ok(Source::of_node(Group::open(&Arc::new(engine), 1)?, 2))
    };
    let migration = Migration::new(&image, dir.path().join("new"), 2);
    assert_fails(migrate(migration, source, |path, is_new| Ok(open(path, 2, is_new))), "rolled back");
}

#[test]
fn the_guard_file_of_the_source_accepts_only_a_copy_of_its_current_state() {
    let (dir, [_, current, image]) = begin();
    let builder = Engine::builder().guard_file(dir.path().join("guard"));
    builder.open(&current).unwrap().0.close().unwrap();
    for (source, starts) in [(image, false), (current, true)] {
        let (engine, _) = builder.open_auto(moved(&source, 2), &CreateOptions::new(1, 2)).unwrap();
        let group = Group::open(&Arc::new(engine), 1).unwrap();
        let action = Supervisor::new(&group, 2).step(None, |_, _| None).unwrap();
        assert_eq!(matches!(action, Action::Start), starts, "{action:?}");
    }
}

/// Leaves the files that a migration leaves if it is killed while it makes a copy for a release without records.
fn kill_migration(source: &Path, target: &Path) -> PathBuf {
    let files = || {
        let paths = source.parent().unwrap().read_dir().unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.is_file()).collect::<Vec<_>>()
    };
    let handover = Migration::new(source, target, 2).begin().unwrap().unwrap();
    let staging = handover.staging().to_owned();
    Engine::builder()
        .readable_by(Release::Commit7ededbd)
        .create(&staging, &CreateOptions::new(1, 2))
        .unwrap();
    let left = files();
    drop(handover);
    assert_eq!(left.len(), files().len() + 3);
    for path in left.iter().filter(|path| !path.exists()) {
        fs::write(path, "").unwrap();
    }
    staging
}

#[test]
fn a_killed_migration_affects_no_later_open_or_migration() {
    let (dir, [_, current, image]) = begin();
    let builder = Engine::builder().guard_file(dir.path().join("guard"));
    builder.open(&current).unwrap().0.close().unwrap();

    let staging = kill_migration(&image, &dir.path().join("new"));
    // Only the open of a source is refused. The node itself starts, and catches up.
    builder.open_auto(&image, &CreateOptions::new(1, 2)).unwrap();
    fs::rename(&image, &staging).unwrap();
    assert!(matches!(builder.open(&staging), Err(seawall::Error::RolledBack { .. })));

    kill_migration(&current, &dir.path().join("current-new"));
    moved(&current, 2);
    let names = dir.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.starts_with("current")).collect();
    names.sort();
    assert_eq!(names, ["current", "current-new", "current.retired"]);
}
