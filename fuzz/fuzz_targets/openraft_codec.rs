//! Fuzzes the openraft adapter's default codec.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    seawall_fuzz::parsers::openraft_codec::run(bytes);
});
