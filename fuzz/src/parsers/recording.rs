//! A crashcheck recording: its format number, and its body before compression.

use std::path::Path;

use crashcheck::program::file;

use super::golden;

const MAGIC: &[u8] = b"ccTRACE\n";

fn header_len(format: u8) -> usize {
    if format == 2 { 44 } else { 76 }
}

/// Decodes the recording. One that is accepted must also be accepted after it is saved again.
pub fn run(input: &[u8]) -> bool {
    let Some((&format, body)) = input.split_first() else { return false };
    let packed = zstd::bulk::compress(body, 1).expect("it is in memory");
    let mut bytes = [MAGIC, &u32::from(format).to_le_bytes(), blake3::hash(&packed).as_bytes()].concat();
    bytes.resize(header_len(format), 0);
    bytes.extend(packed);
    let Ok(recording) = file::decode(&bytes, Path::new("input")) else { return false };
    file::decode(&file::encode(&recording), Path::new("output")).expect("it was just encoded");
    true
}

/// The small golden recordings of each format.
pub fn seeds() -> Vec<Vec<u8>> {
    let files = ["crashcheck/tests/released", "crashcheck/tests/golden"].into_iter().flat_map(golden);
    let seeds = files.filter_map(|(_, bytes)| {
        let format = *bytes.strip_prefix(MAGIC)?.first()?;
        Some([vec![format], zstd::decode_all(&bytes[header_len(format)..]).expect("a recording")].concat())
    });
    seeds.filter(|seed| seed.len() < 8192).collect()
}
