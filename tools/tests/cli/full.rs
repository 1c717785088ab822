//! Segments that were allocated and never written, on real file systems that are full.

use std::fs::File;
use std::io::Write;
use std::process::Command;

use seawall::vfs::os::OsVfs;
use seawall::vfs::{Access, File as _, Vfs};
use seawall::{CreateOptions, Engine, Entry, Error, GroupId, Options, Vote};

use crate::{Bench, Mounted, run};

const G: GroupId = GroupId(1);

#[test]
fn an_allocated_reserve_takes_votes_and_restarts_on_a_full_disk() {
    for (mkfs, mib) in [("mkfs.ext4", 48), ("mkfs.xfs", 300)] {
        let home = Bench::new();
        let image = home.file("disk", b"");
        File::create(&image).unwrap().set_len(mib << 20).unwrap();
        // Where this fails, the mount says so.
        let _ = Command::new(mkfs).args(["-q", &image]).status();
        let Some(disk) = Mounted::new(&["-o", "loop", &image]) else { continue };
        let (store, vfs) = (disk.0.path().join("store"), OsVfs::at(disk.0.path()));
        Engine::create(&store, &CreateOptions { segment_bytes: 2 << 20, ..CreateOptions::new(1, 1) })
            .unwrap();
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
        assert!(longer.has_hole().unwrap(), "{mkfs}: a hole behind what is allocated");
    }
}
