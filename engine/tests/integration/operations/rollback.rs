//! A file that is older than the rest of its store never makes a read return other data.

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::Image;
use seawall::{Compression, Feature, Index, MergePolicy, Proof, Store, Vote, WriteBatch};
use seawall_testkit::fixtures::{G, repair_lost, stored, written_from};

use super::*;

const LAST: u64 = 300;

fn text(index: u64) -> Entry {
    Entry::command(index, 1, format!("{{\"order\":{index},\"status\":\"shipped\"}},").repeat(12).into_bytes())
}

/// Each version of a store that gains every feature, oldest first. `end` leaves the compressed entries somewhere.
fn versions(end: fn(&MemVfs, Engine<MemVfs>)) -> Vec<Image> {
    let (vfs, engine) = store();
    let mut versions = vec![vfs.image()];
    let mut step = |done: seawall::Result<()>| {
        done.unwrap();
        versions.push(vfs.image());
    };
    let mut record = WriteBatch::new();
    record.put_record(G, "key", "value");
    step(engine.enable_feature(Feature::ExactPayloads));
    step(engine.write(record).map(|ticket| _ = ticket.wait()));
    step(engine.set_compression(Compression::Zstd));
    for batch in (1..=LAST).map(text).collect::<Vec<_>>().chunks(20) {
        step(engine.append(G, batch));
    }
    step(engine.save_vote(G, Vote::new(2, 0, [])).and(engine.commit(G, Index(LAST))).and(engine.maintain()));
    end(&vfs, engine);
    versions.push(vfs.image());
    versions
}

const ENDINGS: [fn(&MemVfs, Engine<MemVfs>); 4] = [
    |_, engine| drop(engine),
    |_, engine| engine.close().unwrap(),
    |vfs, engine| {
        drop(engine);
        drop(open(vfs));
    },
    |_, engine| drop(engine.seal_now().and_then(|_| engine.merge(&MergePolicy::EAGER)).unwrap()),
];

fn with_file(image: &Image, name: &str, bytes: &[u8]) -> MemVfs {
    let mut image = image.clone();
    image.put(name, bytes);
    MemVfs::from_image(image)
}

#[track_caller]
fn check_complete(engine: &Engine<MemVfs>, case: &str) {
    assert!(stored(engine, G).into_iter().eq((1..=LAST).map(text)), "{case}");
    assert_eq!(engine.group(G).unwrap().vote, Some(Vote::new(2, 0, [])), "{case}");
    assert_eq!(engine.record(G, "key").unwrap().unwrap(), b"value", "{case}");
}

#[test]
fn every_earlier_version_of_every_file_is_reported_or_harmless() {
    for versions in ENDINGS.map(versions) {
        let newest = versions.last().unwrap();
        for name in newest.files.keys() {
            let mut contents: Vec<_> = versions.iter().filter_map(|version| version.read(name)).collect();
            contents.dedup();
            for (n, old) in contents.iter().enumerate() {
                let vfs = with_file(newest, name, old);
                for (store, _) in Store::open_read_only_in(vfs.clone()).iter() {
                    let listed = store
                        .records()
                        .unwrap()
                        .flatten()
                        .filter(|r| r.kind == "command" && r.state != Proof::Damaged);
                    listed.for_each(|record| {
                        assert!(record.data == text(record.id.index.0).data, "{name} {n}")
                    });
                }
                match Engine::open_in(vfs, options()) {
                    Ok((engine, _)) => {
                        repair_lost(&engine, &Vec::from_iter((1..=LAST).map(text)));
                        check_complete(&engine, &format!("{name} {n}"));
                    }
                    Err(e) => assert_eq!(e.kind(), seawall::ErrorKind::Corruption, "{name} {n}: {e}"),
                }
            }
        }
    }
}

#[test]
fn every_reader_names_a_missing_dictionary() {
    for versions in ENDINGS.map(versions) {
        let vfs = with_file(versions.last().unwrap(), "IDENTITY", &versions[0].read("IDENTITY").unwrap());
        let errors = [
            Store::open_read_only_in(vfs.clone()).err(),
            Backup::of_vfs(vfs.clone()).err(),
            Engine::open_in(vfs, options()).err(),
        ];
        errors.into_iter().for_each(|e| assert!(e.unwrap().to_string().contains("lacks the dictionary")));
    }
}

#[test]
fn a_restored_replacement_notices_another_dictionary() {
    let restored = written_from(versions(ENDINGS[1]).last().unwrap(), Purpose::Replacement);
    let mut identity = restored.read("IDENTITY").unwrap();
    [77, 4096 + 77].into_iter().for_each(|in_marker| identity[in_marker] ^= 1);
    seawall_format::mend::identity(&mut identity);
    let error =
        Engine::open_in(with_file(&restored.image(), "IDENTITY", &identity), options()).err().unwrap();
    assert!(error.to_string().contains("lacks the dictionary"), "{error}");
}

#[test]
fn one_stale_copy_of_the_identity_is_repaired() {
    let versions = versions(ENDINGS[1]);
    let newest = versions.last().unwrap();
    let (old, new) = (versions[0].read("IDENTITY").unwrap(), newest.read("IDENTITY").unwrap());
    for (first, second) in [(&old, &new), (&new, &old)] {
        let vfs = with_file(newest, "IDENTITY", &[&first[..4096], &second[4096..]].concat());
        check_complete(&open(&vfs), "one stale copy");
        assert!(vfs.read("IDENTITY").unwrap() == new);
    }
}

#[test]
fn an_open_restores_the_feature_of_existing_records() {
    let versions = versions(ENDINGS[0]);
    let vfs = with_file(&versions[2], "IDENTITY", &versions[0].read("IDENTITY").unwrap());
    assert!(open(&vfs).has_feature(Feature::ApplicationRecords));
}
