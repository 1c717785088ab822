//! Fuzzes recovery of a whole store, which must terminate without a panic and with bounded memory.
#![no_main]

use libfuzzer_sys::{fuzz_mutator, fuzzer_mutate};

// Three mutations in four get valid checksums, and one of those three also gets a forged field.
fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    let size = fuzzer_mutate(data, size, max_size);
    if seed % 4 == 1 {
        seawall_fuzz::mutate::forge(&mut data[..size], seed.into());
    }
    if !seed.is_multiple_of(4) {
        seawall_fuzz::mutate::directory(&mut data[..size]);
    }
    size
});

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = seawall::internals::hostile::open_directory(&seawall_fuzz::pack::unpack(bytes));
});
