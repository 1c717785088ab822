//! The start that is the same for a node's whole life. It leaves every decision to the supervisor.
//!
//! A missing store is created as a replacement, so the engine refuses votes until the peers have answered. The guard file never
//! fails the open. If it objects or cannot be read, the store counts as stale, and the file keeps its record until a group
//! has caught up.

use std::io::ErrorKind;
use std::path::Path;

use super::plan::{Location, Opened, Plan};
use crate::engine::RawEngine;
use crate::engine::directory::{check_unused, clear_if_blank, clear_if_never_opened};
use crate::engine::guard::GuardHold;
use crate::metadata::guard::Guard;
use crate::metadata::migration::Role;
use crate::types::error::{Error, Result};
use crate::types::options::CreateOptions;
use crate::vfs::DynVfs;

/// Log filters of applications match this released name.
const LOG_TARGET: &str = "seawall::engine::builder::auto";
const OLD_COPY: &str =
    "the guard file shows that this store is an old copy; run it under a supervisor, which lets it catch up";

impl Plan<'_> {
    /// Opens the store, and creates it first if there is none.
    pub(crate) fn open_auto(mut self, options: &CreateOptions) -> Result<Opened> {
        self.settings.options.expect = Some((options.cluster, options.node));
        if self.location.find(Role::Source)?.is_some() {
            // No supervisor will run on it, and the copy would not inherit the guard file's objection.
            return self.open();
        }
        if std::mem::take(&mut self.lacks_guard) {
            tracing::warn!(
                target: LOG_TARGET,
                "no guard file can be written next to the store, so only its peers can notice an old or missing one"
            );
        }
        let is_unused = |dir: &Path| !dir.exists() || check_unused(&DynVfs::at(dir)).is_ok();
        if let (Location::Directory(first), Some(second)) = (&self.location, &self.settings.options.mirror)
            && is_unused(first)
            && is_unused(&second.dir)
        {
            self.create_replacement(options)?;
        }
        self.start(options)
    }

    fn without_guard(&self) -> Self {
        self.clone().with_guard_file(None)
    }

    fn create_replacement(&self, options: &CreateOptions) -> Result<()> {
        self.without_guard().create(&CreateOptions { replacement: true, ..options.clone() }).map(drop)
    }

    fn start(&self, options: &CreateOptions) -> Result<Opened> {
        let vfs = &self.location.vfs();
        let guard = self.guard().inspect_err(warn_of_guard);
        // The store was put back from an old copy, and the only record of the newer one is corrupt or cannot be read now.
        let is_unknown = match &guard {
            Ok(None) => false,
            Ok(Some(guard)) => guard
                .records
                .check_readable((options.cluster, options.node))
                .inspect_err(warn_of_guard)
                .is_err(),
            Err(_) => self.guard_path().is_some_and(may_be_file),
        };
        let guard = guard.ok().flatten();
        let is_readable = guard.as_ref().is_some_and(|guard| !guard.records.is_empty());
        let unguarded = self.without_guard();
        let guarded =
            if is_readable { Self { only_checks_guard: true, ..self.clone() } } else { unguarded.clone() };
        let mut is_refused = false;
        let (mut engine, mut report) = match guarded.open() {
            Err(Error::NotAStore { .. } | Error::CreationIncomplete) => {
                clear_if_never_opened(vfs);
                self.create_replacement(options)?;
                unguarded.open()?
            }
            // The node has waited on an empty volume, and the others have founded a new cluster since.
            Err(Error::WrongIdentity { found, .. })
                if found.node == options.node
                    && self.settings.options.mirror.is_none()
                    && clear_if_blank(vfs) =>
            {
                self.create_replacement(options)?;
                unguarded.open()?
            }
            // The guard file's watermark makes a copy of a running store look corrupt.
            Err(Error::RolledBack { .. } | Error::Guard { .. } | Error::Corrupt { .. }) if is_readable => {
                is_refused = true;
                unguarded.open()?
            }
            opened => opened?,
        };
        engine.is_automatic = true;
        match guard {
            Some(guard) => engine.hold_guard(guard, is_refused || is_unknown),
            None if is_unknown => engine.guard_hold = GuardHold::new(true, None),
            None => {}
        }
        // The application may start Raft without stepping its supervisor.
        if engine.does_guard_object() {
            engine.hold_voters();
        }
        report.warn(is_refused.then_some(OLD_COPY));
        Ok((engine, report))
    }
}

impl RawEngine {
    fn hold_guard(&mut self, mut guard: Guard, is_refused: bool) {
        let other_store = guard.records.of_other_store(&self.identity());
        let objects = is_refused || other_store.is_some();
        if objects {
            guard.start_over();
        }
        self.guard_hold = GuardHold::new(objects, other_store);
        drop(self.start_guard(guard).inspect_err(warn_of_guard));
    }
}

/// A guard path at which there is no file, such as that of a directory, has recorded nothing.
fn may_be_file(path: &Path) -> bool {
    match path.metadata() {
        Ok(found) => found.is_file(),
        Err(e) => !matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

fn warn_of_guard(error: &Error) {
    tracing::warn!(target: LOG_TARGET, %error, "doing without the guard file");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_blank_store_gives_way_to_another_cluster() {
        for (content, is_replaced) in
            [("nothing", true), ("a vote", false), ("a record", false), ("a file", false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let start = |cluster, node| {
                let options = CreateOptions { segment_bytes: 128 << 10, ..CreateOptions::new(cluster, node) };
                crate::Engine::builder().open_auto(dir.path(), &options).map(|(engine, _)| engine)
            };
            let engine = start(1, 1).unwrap();
            let group = crate::GroupId(1);
            engine.create_new_group(group).unwrap();
            let mut batch = crate::WriteBatch::new();
            match content {
                "a vote" => _ = batch.vote(group, crate::Vote::new(1, 0, [])),
                "a record" => _ = batch.put_record(group, "key", "value"),
                "a file" => std::fs::write(dir.path().join("notes"), "mine").unwrap(),
                _ => {}
            }
            drop(engine.write(batch).unwrap());
            engine.close().unwrap();
            assert!(matches!(start(2, 2), Err(Error::WrongIdentity { .. })));
            assert_eq!(start(2, 1).is_ok(), is_replaced, "{content}");
            assert_eq!(start(1, 1).unwrap().groups().is_empty(), is_replaced, "{content}");
        }
    }

    #[test]
    fn an_old_copy_that_only_the_guard_file_shows_does_not_vote_without_a_supervisor() {
        let root = tempfile::tempdir().unwrap();
        let (dir, image) = (root.path().join("store"), root.path().join("image"));
        let options = CreateOptions { segment_bytes: 128 << 10, ..CreateOptions::new(7, 1) };
        let builder = crate::Engine::builder().supervised();
        let [voter, unvoted] = [1, 2].map(crate::GroupId);
        let vote = |engine: &crate::Engine, group, term| {
            let mut batch = crate::WriteBatch::new();
            batch.vote(group, crate::Vote::new(term, 0, []));
            engine.write(batch).map(drop)
        };
        builder.create(&dir, &options).unwrap();
        for term in [1, 2] {
            let (engine, _) = builder.open(&dir).unwrap();
            if term == 1 {
                engine.create_group(voter).and_then(|()| engine.create_group(unvoted)).unwrap();
            }
            vote(&engine, voter, term).unwrap();
            engine.close().unwrap();
            if term == 1 {
                std::fs::create_dir(&image).unwrap();
                for file in dir.read_dir().unwrap().map(|it| it.unwrap()).filter(|it| it.path().is_file()) {
                    std::fs::copy(file.path(), image.join(file.file_name())).unwrap();
                }
            }
        }
        std::fs::remove_dir_all(&dir).and_then(|()| std::fs::rename(&image, &dir)).unwrap();
        let (engine, report) = builder.open_auto(&dir, &options).unwrap();
        assert_eq!(report.caveat, Some(OLD_COPY));
        for group in [voter, unvoted] {
            assert!(matches!(vote(&engine, group, 2), Err(Error::Recovering { .. })));
        }
        engine.append(unvoted, &[crate::Entry::command(1, 1, *b"a plain log")]).unwrap();
    }

    #[test]
    fn a_guard_file_that_cannot_be_read_objects_until_a_group_may_vote() {
        let root = tempfile::tempdir().unwrap();
        let (dir, file) = (root.path().join("store"), root.path().join("store.guard"));
        let builder = crate::Engine::builder().supervised();
        let options = CreateOptions { segment_bytes: 128 << 10, ..CreateOptions::new(7, 1) };
        let start = || Plan::new(&builder, Location::Directory(&dir)).open_auto(&options).unwrap().0;
        assert!(!start().does_guard_object());
        for is_store_lost in [false, true] {
            std::fs::write(&file, [0; 1536]).unwrap();
            if is_store_lost {
                std::fs::remove_dir_all(&dir).unwrap();
            }
            assert!(start().does_guard_object());
            let engine = start();
            assert!(engine.does_guard_object());
            engine.release_guard().unwrap();
            drop(engine);
            assert!(!start().does_guard_object());
        }
        std::fs::remove_file(&file).and_then(|()| std::fs::create_dir(&file)).unwrap();
        assert!(!start().does_guard_object());
        // Opening a link to itself fails, even for root.
        #[cfg(unix)]
        {
            std::fs::remove_dir(&file).and_then(|()| std::os::unix::fs::symlink(&file, &file)).unwrap();
            assert!(start().does_guard_object());
        }
    }
}
