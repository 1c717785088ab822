//! Fuzzes the decoding of crashcheck's recordings.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    seawall_fuzz::parsers::recording::run(bytes);
});
