//! Preallocated but unwritten segments, on real file systems that are full.

use std::fs::File;
use std::io::Write;
use std::process::Command;

use seawall::vfs::os::OsVfs;
use seawall::vfs::{Access, File as _, Vfs};
use seawall::{CreateOptions, Engine, Entry, Error, Options, Vote};
use seawall_testkit::fixtures::{G, aligned_segments_of, without_threads};

use crate::{Bench, Mounted, run};

/// Formats an image in `home`, and mounts it. If `mkfs` fails, so does the mount, which reports a skipped test.
fn formatted(home: &Bench, mib: u64, mkfs: &str, options: &[&str]) -> Option<Mounted> {
    let image = home.file("disk", b"");
    File::create(&image).unwrap().set_len(mib << 20).unwrap();
    let _ = Command::new(mkfs).arg("-q").args(options).arg(&image).status();
    Mounted::new(&["-o", "loop", &image])
}

#[test]
fn preallocated_space_allows_votes_and_restarts_on_a_full_disk() {
    for (mkfs, mib) in [("mkfs.ext4", 48), ("mkfs.xfs", 300)] {
        let home = Bench::new();
        let Some(disk) = formatted(&home, mib, mkfs, &[]) else { continue };
        let (store, vfs) = (disk.0.path().join("store"), OsVfs::at(disk.0.path()));
        Engine::create(&store, &aligned_segments_of(2 << 20)).unwrap();
        let open = || {
            let (engine, report) = Engine::open(&store, Options::default()).unwrap();
            assert!(report.repaired.is_empty() && !report.is_alarm(), "{mkfs}: {report}");
            engine
        };
        let most = vfs.available_space().unwrap() - (16 << 20);
        assert!(vfs.create("most").unwrap().allocate(most).unwrap());
        let engine = open();
        engine.create_group(G).unwrap();
        let append = |index| engine.append(G, &[Entry::command(index, 1, vec![7; 300_000])]);
        let refused = (1..).find_map(|index| append(index).err());
        assert!(matches!(refused, Some(Error::NoSpace { .. })), "{mkfs}: {refused:?}");
        drop(engine);
        let mut rest = File::create(disk.0.path().join("rest")).unwrap();
        while rest.write_all(&[7; 1024]).is_ok() {}
        for life in 0..3 {
            let engine = open();
            (1..=100).for_each(|n| engine.save_vote(G, Vote::new(100 * life + n, 0, vec![7; 9000])).unwrap());
        }
        run(&["verify", store.to_str().unwrap()], b"").expect_code(0);

        let longer = vfs.open("most", Access::ReadWrite).unwrap();
        assert!(!longer.has_hole().unwrap());
        longer.set_len(most + 4096).unwrap();
        assert!(longer.has_hole().unwrap(), "{mkfs}: expected a hole after the allocated range");
    }
}

/// `cp -a` on xfs shares all blocks with the copy, so that overwriting the reserve would need free space.
#[test]
fn reserved_space_stays_usable_after_a_reflink_copy() {
    for is_running in [false, true] {
        let home = Bench::new();
        let Some(disk) = formatted(&home, 300, "mkfs.xfs", &["-m", "reflink=1"]) else { return };
        let (store, vfs) = (disk.0.path().join("store"), OsVfs::at(disk.0.path()));
        let copy = || {
            let mut cp = Command::new("cp");
            cp.args(["-a", "--reflink=always"]).arg(&store).arg(disk.0.path().join("copy"));
            assert!(cp.status().unwrap().success());
        };
        Engine::create(&store, &CreateOptions::new(1, 1)).unwrap();
        let open = || Engine::open(&store, without_threads()).unwrap();
        let (mut engine, _) = open();
        engine.create_group(G).unwrap();
        (1..=50).for_each(|index| engine.append(G, &[Entry::command(index, 1, vec![7; 20_000])]).unwrap());
        engine.maintain().unwrap();
        if is_running {
            copy();
            engine.maintain().unwrap();
        } else {
            engine.close().unwrap();
            copy();
            let (reopened, report) = open();
            assert_eq!(report.caveat, None);
            engine = reopened;
        }
        assert!(vfs.create("most").unwrap().allocate(vfs.available_space().unwrap() - (2 << 20)).unwrap());
        let mut rest = File::create(disk.0.path().join("rest")).unwrap();
        while rest.write_all(&[7; 1024]).is_ok() {}
        for term in 1..=300 {
            let voted = engine.save_vote(G, Vote::new(term, 0, []));
            assert!(voted.is_ok(), "copied while running: {is_running}; vote {term}: {voted:?}");
        }
    }
}

#[test]
fn a_file_system_without_inodes_has_no_space() {
    let Some(disk) = Mounted::new(&["-t", "tmpfs", "-o", "nr_inodes=4", "tmpfs"]) else { return };
    let vfs = OsVfs::at(disk.0.path());
    assert!(vfs.available_space().unwrap() > 0);
    assert!((0..4).any(|n| vfs.create(&n.to_string()).is_err()));
    assert_eq!(vfs.available_space().unwrap(), 0);
}
