//! A dictionary and the body of an envelope. A read must fail, or return what zstd's own decoder returns.

use std::io::{self, Read};

use seawall::vfs::mem::MemVfs;
use seawall::{Entry, Feature, Index, Store};
use seawall_format::envelope::{Dictionary, MAX_COMPRESSED_ENTRY, Method};
use seawall_format::identity;

use super::{GROUP, golden, join, new_engine, split};

const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];

fn decompress(dictionary: &[u8], body: &[u8]) -> io::Result<Vec<u8>> {
    let mut decoder = zstd::Decoder::with_dictionary(ZSTD_MAGIC.chain(body), dictionary)?.single_frame();
    decoder.window_log_max(MAX_COMPRESSED_ENTRY.ilog2())?;
    let mut original = Vec::new();
    decoder.take(MAX_COMPRESSED_ENTRY as u64).read_to_end(&mut original)?;
    Ok(original)
}

/// Stores the envelope, and reads it in each way.
pub fn run(input: &[u8]) -> bool {
    let [dictionary, body] = split(input);
    let Some(dictionary) = Dictionary::new(*b"a marker", dictionary.to_vec()) else { return false };
    let (original, mut envelope) = (decompress(dictionary.bytes(), body).unwrap_or_default(), Vec::new());
    dictionary.wrap(Method::Zstd, body, &original, &mut envelope);

    // The dictionary is added afterwards, because a store that has it would escape the envelope.
    let disk = MemVfs::new();
    let engine = new_engine(&disk);
    engine.enable_feature(Feature::CompressedEntries).expect("there is space");
    engine.append(GROUP, &[Entry::command(1, 1, envelope)]).expect("the first entry");
    engine.close().expect("nothing fails");
    let mut image = disk.image();
    let file = identity::with_dictionary(&image.read(identity::NAME).expect("a store"), &dictionary);
    image.put(identity::NAME, &file.expect("the first dictionary"));

    let Ok((store, _)) = Store::open_read_only_in(MemVfs::from_image(image)) else { return false };
    let verifies = store.verify().is_ok_and(|found| found.damage.is_empty());
    drop(store.records().map(Iterator::count));
    match store.read(GROUP, Index(1)..Index(2), u64::MAX) {
        Ok(entries) => assert!(entries[0].data[..] == original),
        Err(e) => assert!(!verifies, "the store verifies, but a read fails: {e}"),
    }
    verifies
}

/// Entries of several sizes, with a trained dictionary and with a raw one.
pub fn seeds() -> Vec<Vec<u8>> {
    let files = golden("engine/tests/golden-compressed");
    let (_, file) = files.iter().find(|(name, _)| name == identity::NAME).expect("a store");
    let trained = identity::dictionary(file).expect("a dictionary");
    let seed = |dictionary: &[u8], fields: usize| {
        let entry: String = (0..fields).map(|n| format!("\"account\":{},", n * n)).collect();
        let frame = zstd::bulk::Compressor::with_dictionary(1, dictionary)
            .and_then(|mut zstd| zstd.compress(entry.as_bytes()));
        join([dictionary, &frame.expect("it is in memory")[ZSTD_MAGIC.len()..]])
    };
    [1, 10, 300]
        .into_iter()
        .flat_map(|fields| [seed(trained.bytes(), fields), seed(b"\"account\":", fields)])
        .collect()
}
