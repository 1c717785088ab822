//! A degraded member repairs frames of the active segment, but never with frames of another history.

use seawall::Entry;
use seawall::vfs::{Access, write_all_at};

use super::*;

fn flip_entry(disk: &MemVfs, index: u64) {
    let (path, at) = locate(&disk.image(), &LOG.entry(index).data);
    flip(disk, &path, at);
}

#[test]
fn a_member_that_left_during_this_open_repairs_the_newest_frame() {
    let (disks, engine) = paired(driven(MirrorMode::Both));
    append(&engine, 1);
    kill(&disks[1]);
    engine.resync().unwrap_err();
    disks[1].set_faults(None);
    flip_entry(&disks[0], 1);
    engine.resync().unwrap();
    engine.close().unwrap();
    disks.iter().for_each(|disk| assert_holds(durable(disk), 1));
}

#[test]
fn a_frame_that_no_later_one_confirms_is_repaired() {
    for is_restarted in [false, true] {
        let (disks, mut engine) = paired(driven(MirrorMode::Both));
        append(&engine, 2);
        kill(&disks[1]);
        append(&engine, 60);
        if is_restarted {
            engine.close().unwrap();
            engine = reopen(&disks, None).unwrap();
        }
        // Zero the frame of the second member's last entry and the next one, with their headers.
        let [(path, from), (_, to)] = [1, 3].map(|index| locate(&disks[0].image(), &LOG.entry(index).data));
        let file = Vfs::open(&disks[0], &path, Access::ReadWrite).unwrap();
        write_all_at::<MemVfs>(&file, &vec![0; to - from], (from + LOG.entry(1).data.len()) as u64).unwrap();
        disks[1].set_faults(None);
        engine.resync().unwrap();
        let (found, _) = locate(&disks[1].durable_image(), &LOG.entry(2).data);
        assert!(found.ends_with(".seg"), "{found}");
    }
}

#[test]
fn a_member_that_ran_ahead_does_not_supply_its_own_frames() {
    for (entries, is_restarted) in [(1, false), (2, false), (2, true)] {
        let (disks, engine) = paired(driven(MirrorMode::Both));
        engine.close().unwrap();
        // Of the next open, only the role record reaches the first member. The second gets entry 1 of another term.
        let ahead = disks.each_ref().map(durable);
        // Each new simulated disk has the same entropy, and the two opens need different timelines.
        ahead.iter().for_each(|disk| _ = disk.entropy().unwrap());
        let other = Entry { id: LogId::new(1, 2), ..LOG.entry(1) };
        open(&ahead, driven(MirrorMode::Both)).unwrap().append(GROUP, &[other]).unwrap();
        let role = Vfs::open(&disks[0], "MIRROR", Access::ReadWrite).unwrap();
        write_all_at::<MemVfs>(&role, &ahead[0].read("MIRROR").unwrap(), 0).unwrap();

        let disks = [&disks[0], &ahead[1]].map(|disk| MemVfs::from_image(disk.image()));
        kill(&disks[1]);
        let mut engine = reopen(&disks, Some(Side::First)).unwrap();
        append(&engine, entries);
        let places = disks.each_ref().map(|disk| locate(&disk.image(), &LOG.entry(1).data));
        assert_eq!(places[0], places[1]);
        flip_entry(&disks[0], 1);
        disks[1].set_faults(None);
        if is_restarted {
            drop(engine);
            engine = reopen(&disks, None).unwrap();
        }
        engine.resync().unwrap();
        drop(engine);
        let found = reopen(&disks, None).unwrap().read(GROUP, Index(1)..Index(2), 0).unwrap_or_default();
        assert!(found.iter().all(|it| *it == LOG.entry(1)), "{entries} entries, restarted: {is_restarted}");
    }
}
