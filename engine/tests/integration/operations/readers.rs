//! `verify` and `records` report all damage in a segment, however it was sealed, and continue after it.

use seawall::{Index, Proof, Store};
use seawall_testkit::fixtures::{G, Log, corrupt, flip, locate};

use super::*;

/// Stores with six frames of one entry each, in a segment that is unsealed, closed, rotated or recovered.
fn stores() -> [MemVfs; 4] {
    [0, 1, 2, 3].map(|ending| {
        let (vfs, engine) = store_of(1, 256 << 10);
        engine.seal_now().unwrap();
        (0..6).for_each(|_| append(&engine, G, 100).unwrap());
        engine.maintain().unwrap();
        match ending {
            1 => engine.close().unwrap(),
            2 => drop((engine.seal_now().unwrap(), engine)),
            _ => drop(engine),
        }
        if ending == 3 {
            drop(open(&vfs));
        }
        vfs
    })
}

/// The listed entries, with corrupt ones in parentheses.
fn listing(store: &Store<MemVfs>) -> String {
    let words = store.records().unwrap().filter_map(|record| match record {
        Err(_) => Some("gap".to_owned()),
        Ok(record) if record.kind != "command" => None,
        Ok(record) if record.state == Proof::Damaged => Some(format!("({})", record.id.index)),
        Ok(record) => Some(record.id.index.to_string()),
    });
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_frame_with_a_corrected_bit_is_reported_and_listed() {
    for (vfs, byte) in [0, 20, 110].into_iter().flat_map(|byte| stores().map(|vfs| (vfs, byte))) {
        let (name, at) = locate(&vfs.image(), &Log::random(100).entry(2).data);
        flip(&vfs, &name, at / 512 * 512 + byte);
        let (store, report) = Store::open_read_only_in(vfs).unwrap();
        assert_eq!(
            (&*listing(&store), store.verify().unwrap().damage.len(), report.lost),
            ("1 gap 2 3 4 5 6", 1, vec![])
        );
    }
}

#[test]
fn records_and_verify_continue_after_destroyed_frames() {
    let cases: [(&[u64], &[u64], &str, usize); 5] = [
        (&[2], &[], "1 gap (2) 3 4 5 6", 1),
        (&[2, 3], &[5], "1 gap (2) (3) 4 (5) 6", 2),
        (&[1, 4], &[], "gap (1) 2 3 gap (4) 5 6", 2),
        (&[6], &[], "1 2 3 4 5 gap", 1),
        (&[], &[6], "1 2 3 4 5 (6)", 1),
    ];
    for (headers, payloads, listed, ranges) in cases {
        for (ending, vfs) in stores().into_iter().enumerate() {
            for index in headers {
                let (name, at) = locate(&vfs.image(), &Log::random(100).entry(*index).data);
                // One flipped bit would be corrected.
                [20, 21].into_iter().for_each(|byte| flip(&vfs, &name, at / 512 * 512 + byte));
            }
            payloads.iter().for_each(|index| corrupt(&vfs, &Log::random(100).entry(*index).data));
            let (store, _) = Store::open_read_only_in(vfs).unwrap();
            assert_eq!(listing(&store), listed, "ending {ending}");
            let damage = store.verify().unwrap().damage;
            assert_eq!(damage.len(), ranges, "ending {ending}: {damage:?}");
            assert!(
                payloads
                    .iter()
                    .all(|index| damage.iter().any(|d| d.what.contains(&format!("entry {index}@1"))))
            );
        }
    }
}

#[test]
fn verify_fails_if_a_corrupt_entry_table_fails_a_read() {
    for vfs in &stores()[1..] {
        let (name, at) = locate(&vfs.image(), &Log::random(100).entry(3).data);
        let (in_file, row) =
            locate(&vfs.image(), &[u32::try_from(at).unwrap(), 100].map(u32::to_le_bytes).concat());
        assert_eq!(in_file, name);
        flip(vfs, &name, row);
        let (store, _) = Store::open_read_only_in(vfs.clone()).unwrap();
        assert!(store.read(G, Index(3)..Index(4), 0).is_err());
        assert_eq!(store.verify().unwrap().damage[0].what, "the entry table is damaged");
    }
}

#[test]
fn verify_fails_if_a_segment_is_missing() {
    let vfs = &stores()[2];
    vfs.remove(&locate(&vfs.image(), &Log::random(100).entry(3).data).0).unwrap();
    let damage = Store::open_read_only_in(vfs.clone()).unwrap().0.verify().unwrap().damage;
    assert_eq!(
        damage[0].what,
        "the store has lost entries 1 to 6 of group 1; 0000000000000003.seg is missing"
    );
}

#[test]
fn a_read_of_a_missing_segment_blames_no_other() {
    let vfs = &stores()[2];
    vfs.remove(&locate(&vfs.image(), &Log::random(100).entry(3).data).0).unwrap();
    let (store, _) = Store::open_read_only_in(vfs.clone()).unwrap();
    let read = store.read(G, Index(3)..Index(4), 0);
    assert!(matches!(&read, Err(seawall::Error::Damaged { file, .. }) if file == "the log"), "{read:?}");
}
