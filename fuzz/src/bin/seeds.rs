//! `seeds CORPUS`: writes the seed corpus of each fuzz target into a directory.
//!
//! The inputs are whole stores, single segments and single frames. The other targets make their own seeds.

use std::io;
use std::path::Path;
use std::{env, fs};

use seawall_fuzz::{mutate, pack, parsers, seeds};

fn main() -> io::Result<()> {
    let corpus = env::args_os().nth(1).ok_or_else(|| io::Error::other("usage: seeds CORPUS"))?;
    let mut count = 0;
    let mut put = |target: &str, bytes: &[u8]| {
        count += 1;
        let dir = Path::new(&corpus).join(target);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(format!("seed-{count:03}")), bytes)
    };
    for store in seeds::stores() {
        put("recover_directory", &pack::pack(&store))?;
        for (_, bytes) in store.iter().filter(|(name, _)| name.ends_with(".seg")) {
            let mut segment = bytes.clone();
            mutate::scanned(&mut segment);
            put("segment_scan", &segment)?;
            for at in (512..bytes.len()).step_by(512).filter(|at| bytes[*at..].starts_with(b"SWFR")) {
                let length = u32::from_le_bytes(bytes[at + 16..at + 20].try_into().expect("four bytes"));
                put("record_decode", &bytes[at..at + length as usize])?;
            }
        }
    }
    // Every pair of operations, with small and large arguments.
    for pair in 0..64_u8 {
        let (one, two) = (pair / 8, pair % 8);
        put("operations", &[0, 0x46, 8, 0xf1, one, 0x13, two, 0xf2, 6, 0, one + 8, 3, two, 0x77, 7, 0])?;
    }
    macro_rules! put_seeds {
        ($($target:ident),*) => {$(
            for (n, seed) in parsers::$target::seeds().iter().enumerate() {
                assert!(parsers::$target::run(seed), "{} rejects its seed {n}", stringify!($target));
                put(stringify!($target), seed)?;
            }
        )*};
    }
    put_seeds!(
        archive_manifest,
        compressed_entry,
        metadata_files,
        openraft_codec,
        peer_messages,
        raft_payloads,
        recording
    );
    println!("{count} seeds");
    Ok(())
}
