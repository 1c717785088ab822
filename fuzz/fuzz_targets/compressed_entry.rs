//! Fuzzes the decoding of compressed entries.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    seawall_fuzz::parsers::compressed_entry::run(bytes);
});
