//! An old segment still lists entries that were later overwritten. They must never replace those of a missing segment.

use seawall::vfs::Vfs;
use seawall::vfs::mem::MemVfs;
use seawall::{Engine, Entry, Error, Index, MergePolicy, Vote};
use seawall_testkit::fixtures::{G, new_store, repair_lost, segments_of, stored, without_threads};

fn open(disk: &MemVfs) -> seawall::Result<Engine<MemVfs>> {
    Engine::open_in(disk.clone(), without_threads()).map(|(engine, _)| engine)
}

/// Append, truncate the last entry, vote (which saves the watermark of earlier records), close, crash, rotate and rewrite.
const STEPS: [u8; 6] = *b"atvcdm";

/// Runs the steps on a store and returns its entries.
fn run(disk: &MemVfs, steps: &[u8]) -> Vec<Entry> {
    let (mut engine, mut term) = (open(disk).unwrap(), 1);
    engine.create_group(G).unwrap();
    for (rank, step) in (1..).zip(steps) {
        let last = engine.group(G).unwrap().last.index;
        let vote = |rank| engine.save_vote(G, Vote::new(term, rank, *b"me")).unwrap();
        match step {
            b'a' => engine.append(G, &[Entry::command(last.0 + 1, term, *b"entry")]).unwrap(),
            b't' => term += engine.truncate_suffix(G, last).map(|()| 1).unwrap(),
            b'v' => vote(10 * rank),
            b'm' => {
                (0..3).for_each(|n| vote(10 * rank + n));
                engine.merge(&MergePolicy::EAGER).unwrap();
            }
            b'c' => {
                engine.close().unwrap();
                engine = open(disk).unwrap();
            }
            _ => {
                drop(engine);
                engine = open(disk).unwrap();
            }
        }
    }
    engine.read_present(G, Index(1)..Index::LAST, u64::MAX).unwrap()
}

#[test]
fn overwritten_entries_do_not_reappear_when_a_segment_is_missing() {
    for n in 0..STEPS.len().pow(3) {
        let after = [n % 6, n / 6 % 6, n / 36].map(|digit| STEPS[digit]);
        let disk = new_store(&segments_of(16 << 10));
        let (entries, image) = (run(&disk, &[b"aaaactttaac", &after[..]].concat()), disk.image());
        open(&disk).unwrap();
        for name in image.files.keys().filter(|name| name.ends_with(".seg")) {
            let lacking = MemVfs::from_image(image.clone());
            lacking.remove(name).unwrap();
            let engine = match open(&lacking) {
                Err(Error::Corrupt { .. }) => continue,
                opened => opened.unwrap(),
            };
            repair_lost(&engine, &entries);
            assert_eq!(stored(&engine, G), entries, "{}, without {name}", after.escape_ascii());
        }
    }
}
