//! Runs the fuzz targets on their seeds and on deterministic mutations.
//!
//! Decoders and recovery must not panic, and operations must match the fuzz target's model. The seeds are the golden files
//! and a freshly written store, so they always include the current format.

use fastrand::Rng;
use seawall::internals::hostile;
use seawall_fuzz_inputs::seeds::stores;
use seawall_fuzz_inputs::{mutate, operations, pack};

/// How many mutations each test runs. The long suite sets `SEAWALL_MUTATIONS` to a larger number.
fn mutations() -> usize {
    std::env::var("SEAWALL_MUTATIONS").map_or(1500, |count| count.parse().expect("a number"))
}

/// Returns the generator of the test with this number. `SEAWALL_FIRST_SEED` selects other mutations.
fn generator(test: u64) -> Rng {
    let first: u64 = std::env::var("SEAWALL_FIRST_SEED").map_or(0, |seed| seed.parse().expect("a number"));
    println!(
        "SEAWALL_FIRST_SEED={first} SEAWALL_MUTATIONS={} cargo test -p seawall --test seeds",
        mutations()
    );
    Rng::with_seed(first + test)
}

/// Corrupts the bytes, either as in the fault model or in a way that no disk would.
fn mutate(bytes: &mut Vec<u8>, rng: &mut Rng) {
    if bytes.is_empty() {
        bytes.push(0);
    }
    let at = rng.usize(..bytes.len());
    let sector = at / 512 * 512;
    let end = bytes.len().min(sector + 512);
    match rng.u8(..7) {
        0 => bytes[at] ^= 1 << rng.u8(..8),
        1 => bytes[at] = 0xff,
        2 => bytes.truncate(at),
        3 => bytes[sector..end].fill(0),
        4 => {
            let from = rng.usize(..=bytes.len() - (end - sector));
            bytes.copy_within(sector..end, from);
        }
        5 => {
            // A boundary value that a decoder may read as a length or a count.
            let value = [0, 1, u32::MAX, 1 << 31, 0xffff][rng.usize(..5)];
            let field = at.min(bytes.len().saturating_sub(4));
            let width = 4.min(bytes.len() - field);
            bytes[field..field + width].copy_from_slice(&value.to_le_bytes()[..width]);
        }
        _ => bytes.extend_from_within(sector..end),
    }
}

fn open_directory(files: &[(String, Vec<u8>)]) {
    let files: Vec<(&str, &[u8])> = files.iter().map(|(name, bytes)| (&name[..], &bytes[..])).collect();
    hostile::open_directory(&files);
}

#[test]
fn invalid_file_names_do_not_panic_the_fuzz_target() {
    for mut files in stores() {
        files.extend(["spare-000\0", "snapshots/\0", "", "../x"].map(|name| (name.to_owned(), vec![0; 512])));
        open_directory(&files);
    }
}

#[test]
fn decoders_neither_panic_nor_hang_on_mutated_bytes() {
    let seeds: Vec<Vec<u8>> = stores().into_iter().flatten().map(|(_, bytes)| bytes).collect();
    let mut rng = generator(1);
    for seed in &seeds {
        hostile::scan_segment(seed);
        for frame in seed.chunks(512) {
            hostile::decode_frame(frame);
        }
    }
    for n in 0..mutations() {
        let mut bytes = seeds[n % seeds.len()].clone();
        for _ in 0..=rng.u8(..3) {
            mutate(&mut bytes, &mut rng);
        }
        hostile::scan_segment(&bytes);
        let from = rng.usize(..=bytes.len() / 512) * 512;
        hostile::decode_frame(&bytes[from.min(bytes.len())..]);
    }
}

#[test]
fn recovery_neither_panics_nor_hangs_on_mutated_files() {
    let stores = stores();
    let mut rng = generator(2);
    for store in &stores {
        open_directory(store);
    }
    for n in 0..mutations() {
        let mut files = stores[n % stores.len()].clone();
        let victim = rng.usize(..files.len());
        match rng.u8(..8) {
            0 => drop(files.remove(victim)),
            1 => files[victim].1 = files[rng.usize(..files.len())].1.clone(),
            _ => mutate(&mut files[victim].1, &mut rng),
        }
        open_directory(&files);
    }
}

/// Forges boundary values and inconsistent records, with valid checksums.
#[test]
fn state_recovered_from_forged_files_is_consistent() {
    let stores = stores();
    let mut rng = generator(4);
    for n in 0..mutations() {
        let files = &stores[n % stores.len()];
        let mut bytes = pack::pack(files);
        for _ in 0..=rng.u8(..3) {
            mutate::forge(&mut bytes, rng.u64(..));
        }
        mutate::directory(&mut bytes);
        hostile::open_directory(&pack::unpack(&bytes));
    }
}

#[test]
fn operations_agree_with_the_model() {
    let mut rng = generator(3);
    for _ in 0..300 {
        let count = rng.usize(2..82);
        let bytes: Vec<u8> = (0..count).map(|_| rng.u8(..)).collect();
        operations::run(&bytes);
    }
}
