//! Fuzzes sequences of operations and unclean restarts, comparing the store with an in-memory model.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    seawall_fuzz::operations::run(bytes);
});
