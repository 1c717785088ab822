//! The format does not change by accident: golden files, and format.md against the layouts.
//!
//! `BLESS=1 cargo test -p seawall --test golden` writes the golden files and the worked example
//! again; only a new format version may need it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};

use seawall::vfs::mem::MemVfs;
use seawall::{
    CreateOptions, Digest, Engine, Entry, EntryKind, GroupId, Index, LeaderTag, LogId, Options, Store, Vote,
    WriteBatch,
};
use seawall_format::layout::{Field, Fields};
use seawall_format::{evidence, frame, highwater, identity, mend, segment, snapshot};
use seawall_testkit::fixtures::{G, durably, new_store, read_tree, refusal, small_chunks, staged};

fn options() -> Options {
    Options { zstd_level: None, ..small_chunks() }
}

fn created(seed: [u8; 16]) -> MemVfs {
    new_store(&CreateOptions {
        segment_bytes: 16 << 10,
        unit: 512,
        seed: Some(seed),
        ..CreateOptions::new(3, 4)
    })
}

/// Application records in a state header, in frames and in a footer.
fn golden_store_with_records() -> MemVfs {
    let (vfs, a, b) = (created(*b"golden-store-two"), G, GroupId(1 << 40));
    let (mut first, mut second) = (WriteBatch::new(), WriteBatch::new());
    first.create_group(a).vote(a, Vote::new(2, 77, *b"node four")).put_record(a, "peer/1", "removed");
    first.create_group(b).put_record(b, [0, 255], [0xab; 200]).put_record(a, "peer/2", "replaced");
    second.append(a, Entry::command(1, 2, *b"first")).delete_record(a, "peer/1");
    second.put_record(a, "peer/2", "10.0.0.2").put_record(a, "empty", "");
    for batch in [first, second] {
        let (engine, _) = Engine::open_in(vfs.clone(), options()).unwrap();
        durably(&engine, &batch);
        engine.close().unwrap();
    }
    vfs
}

/// Entries that were sampled, compressed and escaped.
fn entries_of_compressed_store(marker: &[u8]) -> Vec<Entry> {
    let order =
        |n: u64| format!("{{\"order\":{},\"status\":\"shipped\",\"city\":\"Lisbon\"}},", n * n).repeat(4);
    let orders = (1..=30).map(|index| Entry::command(index, 1, order(index).into_bytes()));
    orders.chain([Entry::command(31, 1, [marker, b" is not an envelope"].concat())]).collect()
}

fn golden_store_with_compression() -> MemVfs {
    let vfs = created(*b"golden-store-zip");
    let builder = Engine::builder().options(options()).compression(seawall::Compression::Zstd);
    let (engine, _) = builder.open_in(vfs.clone()).unwrap();
    engine.create_group(G).unwrap();
    entries_of_compressed_store(&[])[..30].chunks(5).for_each(|batch| engine.append(G, batch).unwrap());
    let dictionary = identity::dictionary(&vfs.read(identity::NAME).unwrap()).unwrap();
    engine.append(G, &entries_of_compressed_store(&dictionary.marker())[30..]).unwrap();
    engine.close().unwrap();
    vfs
}

/// Every kind of record, two groups, a snapshot, an unclean shutdown and a clean one.
fn golden_store() -> MemVfs {
    let vfs = created(*b"golden-store-one");
    let (engine, _) = Engine::open_in(vfs.clone(), options()).unwrap();
    let (a, b) = (G, GroupId(1 << 40));
    let mut batch = WriteBatch::new();
    batch.create_group(a).create_group(b);
    durably(&engine, &batch);
    engine.save_vote(a, Vote::new(2, 77, *b"node four")).unwrap();
    let member = Entry {
        id: LogId::new(2, 2),
        leader: LeaderTag::new(b"leader-4").unwrap(),
        kind: EntryKind::Membership,
        data: b"members: 4 5 6".as_slice().into(),
    };
    engine.append(a, &[Entry::command(1, 2, *b"first"), member, Entry::command(3, 2, *b"third")]).unwrap();
    engine.append(b, &[Entry::command(1, 1, *b""), Entry::command(2, 1, vec![0xab; 700])]).unwrap();
    engine.commit(a, Index(2)).unwrap();
    engine.truncate_suffix(a, Index(3)).unwrap();
    staged(&engine, a, LogId::new(1, 2), b"members: 4", &[7; 600]).publish().unwrap();
    engine.compact_prefix(a, Index(1)).unwrap();
    engine.record_external_snapshot(b, LogId::new(2, 1), Digest([9; 32])).unwrap();
    engine.abandon();
    drop(engine);
    let (engine, _) = Engine::open_in(vfs.clone(), options()).unwrap();
    engine.append(a, &[Entry::command(3, 3, *b"after a crash")]).unwrap();
    engine.close().unwrap();
    vfs
}

fn golden_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

fn records_dir() -> PathBuf {
    golden_dir().with_file_name("golden-records")
}

/// One store as each writer has written it: with more repeated record headers, a log manifest, and timeline tags.
fn versions(dir: &Path) -> [PathBuf; 4] {
    ["", "-history", "-manifest", "-manifest-tags"].map(|suffix| format!("{}{suffix}", dir.display()).into())
}

fn format_md() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/design/format.md")
}

fn blessing() -> bool {
    std::env::var_os("BLESS").is_some()
}

/// The files with meaningful contents. Preallocated segments hold only zeros or stale data.
fn files(vfs: &MemVfs) -> BTreeMap<String, Vec<u8>> {
    let image = vfs.image();
    let kept = image.files.keys().filter(|n| !n.starts_with("spare-"));
    kept.map(|n| (n.clone(), image.read(n).unwrap())).collect()
}

#[test]
fn the_golden_store_is_written_byte_for_byte() {
    check_written(&golden_store(), &versions(&golden_dir())[3]);
    check_written(&golden_store_with_records(), &versions(&records_dir())[3]);
}

fn check_written(store: &MemVfs, dir: &Path) {
    let made = files(store);
    if blessing() && !dir.exists() {
        for (name, bytes) in &made {
            let path = dir.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, bytes).unwrap();
        }
    }
    let golden = read_tree(dir);
    assert_eq!(made.keys().collect::<Vec<_>>(), golden.keys().collect::<Vec<_>>());
    for (name, bytes) in &golden {
        assert!(made[name] == *bytes, "{name} differs from the golden file");
    }
}

fn golden_image(dir: &Path) -> seawall::vfs::mem::Image {
    let golden = read_tree(dir);
    let mut image = seawall::vfs::mem::Image::default();
    image.dirs.insert("snapshots".into());
    golden.iter().for_each(|(name, bytes)| image.put(name, bytes));
    image
}

fn open_golden(dir: &Path) -> Store<MemVfs> {
    let (store, report) = Store::open_read_only_in(MemVfs::from_image(golden_image(dir))).unwrap();
    assert!(report.clean && !report.is_alarm(), "{report:?}");
    store
}

#[test]
fn the_golden_records_read_back() {
    versions(&records_dir()).iter().map(|dir| open_golden(dir)).for_each(check_records);
}

fn check_records(store: Store<MemVfs>) {
    assert_eq!(store.features(), [seawall::Feature::ApplicationRecords]);
    let expected = [("empty".into(), Vec::new()), ("peer/2".into(), "10.0.0.2".into())];
    assert_eq!(store.group_records(G, "").unwrap(), expected);
    assert_eq!(store.group(G).unwrap().vote, Some(Vote::new(2, 77, *b"node four")));
    assert_eq!(store.record(GroupId(1 << 40), [0, 255]).unwrap(), Some(vec![0xab; 200]));
    assert_eq!(store.verify().unwrap().damage, []);
}

/// The bytes depend on the version of zstd, so they are written once and then only read.
#[test]
fn the_golden_compressed_entries_read_back() {
    ["golden-compressed", "golden-tagged"].into_iter().for_each(check_compressed);
}

fn check_compressed(name: &str) {
    let dir = golden_dir().with_file_name(name);
    if blessing() && !dir.exists() {
        check_written(&golden_store_with_compression(), &dir);
    }
    let store = open_golden(&dir);
    assert_eq!(store.features(), [seawall::Feature::CompressedEntries]);
    let marker = &std::fs::read(dir.join(identity::NAME)).unwrap()[76..84];
    let entries = store.read(G, Index(1)..Index(32), u64::MAX).unwrap();
    assert_eq!(entries, entries_of_compressed_store(marker));
    assert_eq!(store.verify().unwrap().damage, []);
}

#[test]
fn an_identity_from_before_the_dictionary_is_detected_with_and_without_tags() {
    let open = |name| {
        let mut image = golden_image(&golden_dir().with_file_name(name));
        image.put(identity::NAME, &created(*b"golden-store-zip").read(identity::NAME).unwrap());
        Store::open_read_only_in(MemVfs::from_image(image))
    };
    let damage = open("golden-compressed").unwrap().0.verify().unwrap().damage;
    assert!(damage[0].what.contains("lacks the dictionary"), "{damage:?}");
    assert!(open("golden-tagged").err().unwrap().to_string().contains("lacks the dictionary"));
}

#[test]
fn the_golden_store_reads_back() {
    versions(&golden_dir()).iter().map(|dir| open_golden(dir)).for_each(check_store);
}

#[test]
fn a_segment_that_an_earlier_release_wrote_in_another_past_is_refused() {
    let ([_, earlier, .., current], name) = (versions(&golden_dir()), "0000000000000003.seg");
    let mut image = golden_image(&current);
    image.put(name, &read_tree(&earlier)[name]);
    let lost = refusal(Engine::open_in(MemVfs::from_image(image), options()));
    assert!(lost.contains(&seawall::Lost::File { name: name.into() }), "{lost:?}");
}

/// Changes a segment of a store without a log manifest, and recomputes its checksums.
fn with_forged_segment(dir: &Path, name: &str, change: impl Fn(&mut [u8])) -> MemVfs {
    let mut image = golden_image(dir);
    let mut bytes = image.read(name).unwrap();
    change(&mut bytes);
    let place = mend::claimed_place(&bytes).unwrap();
    mend::whole(&mut bytes, &place);
    image.put(name, &bytes);
    MemVfs::from_image(image)
}

#[test]
fn without_a_manifest_a_segment_that_ends_after_the_log_is_refused_at_once() {
    let name = "0000000000000003.seg";
    let ending_at = |position: u64| {
        with_forged_segment(&golden_dir(), name, |bytes| {
            let trailer = bytes.len() - segment::TrailerBytes::LEN;
            mend::put::<segment::TrailerBytes>(&mut bytes[trailer..], "position", &position);
        })
    };
    let (_, report) = Engine::open_in(ending_at(14), options()).unwrap();
    assert_eq!(report.position.0, 14);

    let vfs = ending_at(15);
    let before = files(&vfs);
    let lost = refusal(Engine::open_in(vfs.clone(), options()));
    assert!(lost.contains(&seawall::Lost::File { name: name.into() }), "{lost:?}");
    assert!(files(&vfs) == before, "the refusal changed the store");

    // The operator puts the store's own segment back.
    let mut image = vfs.image();
    image.put(name, &read_tree(&golden_dir())[name]);
    let (_, report) = Engine::open_in(MemVfs::from_image(image), options()).unwrap();
    assert!(!report.is_alarm(), "{report}");
}

#[test]
fn a_new_footer_does_not_end_after_the_log() {
    let dir = golden_dir().with_file_name("golden-compressed");
    let mut image = with_forged_segment(&dir, "0000000000000003.seg", |bytes| {
        mend::put::<segment::HeaderBytes>(bytes, "cut", &1000_u64);
    })
    .image();
    let name = "0000000000000002.seg";
    let mut without_footer = image.read(name).unwrap();
    *without_footer.last_mut().unwrap() ^= 1;
    image.put(name, &without_footer);
    let vfs = MemVfs::from_image(image);
    for _ in 0..2 {
        let (engine, report) = Engine::open_in(vfs.clone(), options()).unwrap();
        assert_eq!(report.lost, []);
        engine.close().unwrap();
    }
}

fn check_store(store: Store<MemVfs>) {
    assert_eq!((store.identity().cluster, store.identity().node), (3, 4));
    let a = store.group(G).unwrap();
    assert_eq!((a.first, a.last, a.commit), (Index(2), LogId::new(3, 3), Index(2)));
    assert_eq!(a.vote, Some(Vote::new(2, 77, *b"node four")));
    let entries = store.read(G, Index(2)..Index(4), u64::MAX).unwrap();
    assert_eq!((entries[0].kind, entries[0].leader.as_bytes()), (EntryKind::Membership, &b"leader-4"[..]));
    assert_eq!(&entries[1].data[..], b"after a crash");
    let b = store.group(GroupId(1 << 40)).unwrap();
    assert_eq!(b.snapshot.unwrap().digest, Digest([9; 32]));
    assert_eq!(store.verify().unwrap().damage, []);
}

fn layouts() -> BTreeMap<&'static str, Fields> {
    BTreeMap::from([
        ("identity", identity::CopyBytes::fields()),
        ("segment header", segment::HeaderBytes::fields()),
        ("frame", frame::HeaderBytes::fields()),
        ("trailer", segment::TrailerBytes::fields()),
        ("high water", highwater::SlotBytes::fields()),
        ("badge", seawall_format::mirror::SlotBytes::fields()),
        ("evidence", evidence::SlotBytes::fields()),
        ("chunk", snapshot::ChunkBytes::fields()),
        ("manifest", snapshot::ManifestBytes::fields()),
    ])
}

#[test]
fn the_tables_in_format_md_match_the_layouts() {
    let text = std::fs::read_to_string(format_md()).unwrap();
    let mut found: BTreeMap<String, Vec<(String, Range<usize>)>> = BTreeMap::new();
    let mut table = None;
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("### Table: ") {
            table = Some(name.to_owned());
        } else if line.starts_with("## ") {
            table = None;
        }
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        let (Some(table), [field, offset, bytes, _]) = (&table, &cells[..]) else { continue };
        let named = field.bytes().all(|b| b.is_ascii_uppercase() || b == b'_');
        let (true, Ok(offset), Ok(bytes)) = (named, offset.parse::<usize>(), bytes.parse::<usize>()) else {
            continue;
        };
        found.entry(table.clone()).or_default().push(((*field).to_owned(), offset..offset + bytes));
    }
    for (name, fields) in layouts() {
        let expected: Vec<_> = fields.into_iter().map(|(n, place)| (n.to_uppercase(), place)).collect();
        assert_eq!(found.get(name), Some(&expected), "table {name}");
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.chunks(16).enumerate().fold(String::new(), |mut out, (n, row)| {
        write!(out, "{:04x} ", n * 16).unwrap();
        row.iter().for_each(|b| write!(out, " {b:02x}").unwrap());
        out.push('\n');
        out
    })
}

#[test]
fn the_worked_examples_match_the_golden_files() {
    let text = std::fs::read_to_string(format_md()).unwrap();
    let mut fresh = String::new();
    let mut rest = text.as_str();
    while let Some(at) = rest.find("<!-- hex: ") {
        let (before, tail) = rest.split_at(at);
        let (marker, tail) = tail.split_once("-->").unwrap();
        let words: Vec<&str> = marker.split_whitespace().collect();
        let [_, _, file, from, to] = words[..] else { panic!("a marker names file, from and to: {marker}") };
        let bytes = std::fs::read(golden_dir().join(file)).unwrap();
        let dump = format!("```text\n{}```\n", hex(&bytes[from.parse().unwrap()..to.parse().unwrap()]));
        let after = tail.trim_start_matches('\n');
        let old = match after.strip_prefix("```text\n") {
            Some(block) => "```text\n".len() + block.find("```\n").unwrap() + "```\n".len(),
            None => 0,
        };
        write!(fresh, "{before}{marker}-->\n\n{dump}\n").unwrap();
        rest = after[old..].trim_start_matches('\n');
    }
    fresh.push_str(rest);
    if blessing() {
        std::fs::write(format_md(), &fresh).unwrap();
        return;
    }
    assert!(text == fresh, "an example in format.md differs from the golden files");
}
