//! The hand-over with plain files as stores: each point at which a kill can stop it, and each path that it must refuse.

use std::fs::{self, File};

use tempfile::TempDir;

use super::*;

/// A store is a file with this text, or a directory with such a file.
fn write(path: &Path, is_dir: bool, text: &str) {
    if is_dir {
        fs::create_dir(path).unwrap();
    }
    fs::write(if is_dir { path.join("log") } else { path.into() }, text).unwrap();
}

fn read(path: &Path, is_dir: bool) -> Option<String> {
    fs::read_to_string(if is_dir { path.join("log") } else { path.into() }).ok()
}

fn names(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

/// A directory with the store `old`.
fn setup(is_dir: bool) -> (TempDir, PathBuf, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (dir.path().join("old"), dir.path().join("new"));
    write(&old, is_dir, "old");
    (dir, old, new)
}

fn staged(source: &Path, target: &Path, is_dir: bool, text: &str) -> Handover {
    let handover = Handover::begin(source, target).unwrap().unwrap();
    write(handover.staging(), is_dir, text);
    handover
}

/// Does the steps up to `last`, and stops without cleaning up.
fn kill_after(mut handover: Handover, last: u32) {
    for step in 2..=last {
        match step {
            2 => handover.reserve(),
            3 => handover.retire(),
            _ => exchange(&handover.target, &handover.staging),
        }
        .unwrap();
    }
    handover.owns_staging = false;
}

#[track_caller]
fn refused(source: &Path, target: &Path, cause: &str) {
    let message = Handover::begin(source, target).unwrap_err().to_string();
    assert!(message.contains(cause), "{message}");
}

#[test]
fn a_kill_after_any_step_leaves_at_most_one_store_and_a_rerun_finishes() {
    for (old_is_dir, new_is_dir) in [(true, true), (true, false), (false, true), (false, false)] {
        for step in 1..=4 {
            let (dir, old, new) = setup(old_is_dir);
            kill_after(staged(&old, &new, new_is_dir, "first copy"), step);
            assert!(old.exists() && (new.exists() || step == 1));
            assert_eq!(read(&old, old_is_dir).as_deref(), (step < 3).then_some("old"));
            assert_eq!(read(&new, new_is_dir).as_deref(), (step == 4).then_some("first copy"));

            let again = Handover::begin(&old, &new).unwrap();
            assert_eq!(again.is_some(), step < 3);
            if let Some(again) = again {
                write(again.staging(), new_is_dir, "second copy");
                again.commit().unwrap();
            }
            assert_eq!(read(&new, new_is_dir).unwrap(), if step < 3 { "second copy" } else { "first copy" });
            assert_eq!(read(&dir.path().join("old.retired"), old_is_dir).unwrap(), "old");
            assert_eq!(old.is_dir(), !old_is_dir, "the old program cannot open the marker");
            assert_eq!(names(dir.path()), ["new", "old", "old.retired"]);
            assert!(Handover::begin(&old, &new).unwrap().is_none());
        }
    }
}

#[test]
fn a_store_switches_back_to_its_old_path() {
    let (dir, old, new) = setup(true);
    fs::create_dir(&new).unwrap();
    staged(&old, &new, true, "new").commit().unwrap();
    let marker = fs::read_to_string(&old).unwrap();
    assert!(marker.starts_with("seawall-migrate 1 retired new\n"), "{marker}");
    refused(&old, &dir.path().join("third"), "retired, because the store has moved to new");
    refused(&dir.path().join("old.retired"), &dir.path().join("third"), "it is a retired store");

    staged(&new, &old, true, "back").commit().unwrap();
    assert_eq!((read(&old, true).as_deref(), read(&new, true)), (Some("back"), None));
    refused(&old, &new, "what an earlier migration left there");
    fs::remove_dir_all(dir.path().join("old.retired")).unwrap();
    staged(&old, &new, true, "new again").commit().unwrap();
}

#[test]
fn markers_survive_a_move_of_the_common_parent() {
    let dir = tempfile::tempdir().unwrap();
    let paths = |root: &str| ["a/old", "b/c/new"].map(|path| dir.path().join(root).join(path));
    let [old, new] = paths("before");
    [&old, &new].iter().for_each(|path| fs::create_dir_all(files::parent(path)).unwrap());
    write(&old, true, "old");
    kill_after(staged(&old, &new, true, "new"), 3);
    fs::rename(dir.path().join("before"), dir.path().join("after")).unwrap();
    let [old, new] = paths("after");
    assert!(Handover::begin(old.join(""), &new).unwrap().is_none());
    assert_eq!(read(&new, true).unwrap(), "new");
}

#[test]
fn a_source_behind_a_symbolic_link_is_retired_at_its_real_path() {
    let (dir, old, new) = setup(true);
    let link = dir.path().join("link");
    if !seawall_testkit::files::symlink_or_skip(&old, &link) {
        return;
    }
    staged(&link, &new, true, "new").commit().unwrap();
    assert!(old.is_file() && link.is_file());
    assert!(Handover::begin(&link, &new).unwrap().is_none());
}

#[test]
fn unusable_paths_are_refused_and_nothing_changes() {
    let (dir, old, new) = setup(true);
    let used = dir.path().join("used");
    write(&used, false, "other data");
    refused(&dir.path().join("missing"), &new, "there is no store at");
    refused(&old, &dir.path().join("missing/new"), "cannot find the directory");
    refused(&old, &used, "the target is not empty");
    for overlapping in [&old, &old.join("inside"), &dir.path().join("old.retired"), dir.path()] {
        refused(&old, overlapping, "it overlaps");
    }
    let running = File::open(old.join("log")).unwrap();
    running.lock().unwrap();
    refused(&old, &new, "the store is still open");
    drop(running);

    let first = staged(&old, &new, true, "new");
    refused(&old, &new, "locked, probably by another migration");
    assert_eq!(read(first.staging(), true).unwrap(), "new");
    drop(first);
    assert_eq!(names(dir.path()), ["old", "used"]);
    assert_eq!((read(&old, true).unwrap(), read(&used, false).unwrap()), ("old".into(), "other data".into()));
}

#[test]
fn the_only_copy_is_safe_from_a_migration_of_another_source() {
    let (dir, old, new) = setup(true);
    let other = dir.path().join("other");
    write(&other, true, "other");
    kill_after(staged(&old, &new, true, "new"), 3);
    refused(&other, &new, "reserved for an unfinished migration from old");
    refused(&other, &old, "retired, because the store has moved to new");
    refused(&new, &dir.path().join("third"), "reserved for an unfinished migration");
    assert!(Handover::begin(&old, &new).unwrap().is_none());
    assert_eq!(read(&new, true).unwrap(), "new");
}

#[test]
fn a_lost_target_is_not_reported_as_migrated() {
    for (step, lost) in [(3, "new.migrating"), (4, "new")] {
        let (dir, old, new) = setup(true);
        kill_after(staged(&old, &new, true, "new"), step);
        fs::remove_dir_all(dir.path().join(lost)).unwrap();
        refused(&old, &new, "the store is missing");
    }
}

#[test]
fn a_commit_needs_a_closed_copy_and_a_free_target() {
    let (_dir, old, new) = setup(true);
    let nothing = Handover::begin(&old, &new).unwrap().unwrap();
    assert!(matches!(nothing.commit(), Err(Error::Path { .. })));

    let handover = staged(&old, &new, false, "new");
    let open = File::open(handover.staging()).unwrap();
    open.lock().unwrap();
    assert!(matches!(handover.commit(), Err(Error::InUse { .. })));
    drop(open);

    let handover = staged(&old, &new, true, "new");
    write(&new, true, "started meanwhile");
    assert!(matches!(handover.commit(), Err(Error::TargetNotEmpty { .. })));
    assert_eq!(
        (read(&old, true).unwrap(), read(&new, true).unwrap()),
        ("old".into(), "started meanwhile".into())
    );
}

#[test]
fn a_kill_while_a_second_source_is_added_loses_neither() {
    fn create(path: &Path) {
        let options =
            seawall::CreateOptions { segment_bytes: 256 << 10, ..seawall::CreateOptions::new(1, 1) };
        seawall::Engine::create(path, &options).unwrap();
        let (engine, _) = seawall::Engine::open(path, seawall::Options::default()).unwrap();
        engine.create_group(seawall::GroupId(1)).unwrap();
    }
    // A file with the source's name stands for its group.
    let stage = |source: &Path, target: &Path| {
        let handover = Handover::begin_or_extend(source, target).unwrap()?;
        create(handover.staging());
        if handover.extends_target() {
            handover.stage_target().unwrap();
            assert!(
                seawall::Engine::open(target, seawall::Options::default()).is_err(),
                "the target is not locked"
            );
        }
        fs::copy(source, handover.staging().join(source.file_name().unwrap())).unwrap();
        Some(handover)
    };
    // With three renames, the step is complete.
    let kills = (2..=4).flat_map(|step| (1..=3).map(move |renames| (step, renames)));
    for (step, renames) in kills.chain([(1, 3)]) {
        let (dir, old, new) = setup(false);
        let second = dir.path().join("second");
        write(&second, false, "before");
        stage(&old, &new).unwrap().commit().unwrap();
        if renames == 3 {
            kill_after(stage(&second, &new).unwrap(), step);
            assert_eq!((second.is_file(), is_seawall(&new)), (step < 3, step == 1 || step == 4));
        } else {
            kill_within(stage(&second, &new).unwrap(), step, renames);
        }
        let is_current = second.is_file();
        assert_eq!(is_current, (step, renames) <= (3, 1));
        if is_current {
            write(&second, false, "after");
        }

        // Only a group that is in the target, wherever that is now, may lack its source.
        let absent = dir.path().join("absent");
        let check =
            |group| Handover::check_none_missing(&[(2, second.clone()), (group, absent.clone())], &new);
        check(1).unwrap();
        assert!(matches!(check(3), Err(Error::SourceMissing { path }) if path == absent));

        assert!(Handover::has_no_source(&absent, &new, false).unwrap());
        assert!(stage(&old, &new).is_none());
        stage(&second, &new).map(Handover::commit).transpose().unwrap();
        assert_eq!(read(&new.join("old"), false).unwrap(), "old");
        assert_eq!(read(&new.join("second"), false).unwrap(), if is_current { "after" } else { "before" });
        assert_eq!(names(dir.path()), ["new", "old", "old.retired", "second", "second.retired"]);
    }
}

/// Stops the exchange of a step after this many of its renames, as a kill can on Windows.
fn kill_within(handover: Handover, step: u32, renames: usize) {
    let (path, sibling) = match step {
        2 => (handover.target.clone(), handover.displaced.clone()),
        3 => (handover.source.clone(), handover.retired.clone()),
        _ => (handover.target.clone(), handover.staging.clone()),
    };
    // The exchange is the last part of its step, and is its own inverse.
    kill_after(handover, step);
    exchange(&path, &sibling).unwrap();
    for (from, to) in &exchange::renames(&path, &sibling)[..renames] {
        fs::rename(from, to).unwrap();
    }
}

#[test]
fn a_kill_between_the_renames_of_an_exchange_is_as_if_it_were_atomic() {
    for (old_is_dir, new_is_dir) in [(true, true), (true, false), (false, true), (false, false)] {
        for (step, renames) in [(3, 1), (3, 2), (4, 1), (4, 2)] {
            let (dir, old, new) = setup(old_is_dir);
            kill_within(staged(&old, &new, new_is_dir, "first copy"), step, renames);
            let is_retired = (step, renames) != (3, 1);
            if renames == 2 && new_is_dir {
                // The program creates its directories before it calls the migration.
                fs::create_dir(if step == 3 { &old } else { &new }).unwrap();
            }
            if old_is_dir {
                assert!(!Handover::has_no_source(&old, &new, true).unwrap());
            }
            let again = Handover::begin(&old, &new).unwrap();
            assert_eq!(again.is_none(), is_retired);
            if let Some(again) = again {
                write(again.staging(), new_is_dir, "second copy");
                again.commit().unwrap();
            }
            assert_eq!(
                read(&new, new_is_dir).unwrap(),
                if is_retired { "first copy" } else { "second copy" }
            );
            assert_eq!(read(&dir.path().join("old.retired"), old_is_dir).unwrap(), "old");
            assert_eq!(names(dir.path()), ["new", "old", "old.retired"]);
        }
    }
}

#[test]
fn a_store_that_appears_during_an_interrupted_exchange_is_reported_and_kept() {
    let (dir, old, new) = setup(true);
    kill_within(staged(&old, &new, true, "new"), 3, 2);
    write(&old, true, "started empty");
    refused(&old, &new, "a node may have run on it");
    fs::rename(&old, dir.path().join("aside")).unwrap();
    assert!(Handover::begin(&old, &new).unwrap().is_none());
    assert_eq!(read(&new, true).unwrap(), "new");
    assert_eq!(read(&dir.path().join("old.retired"), true).unwrap(), "old");
}

#[test]
fn the_source_is_closed_as_late_as_the_system_allows() {
    struct Open<'a>(&'a Path);
    impl Drop for Open<'_> {
        fn drop(&mut self) {
            assert!(self.0.with_file_name("new").exists(), "the target is not reserved");
            assert_eq!(self.0.is_dir(), cfg!(windows), "whether the source is still in place");
        }
    }
    let (_dir, old, new) = setup(true);
    staged(&old, &new, true, "new").commit_and_close(Open(&old)).unwrap();
}
