//! Fuzzes an archive's restore points and file lists.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    seawall_fuzz::parsers::archive_manifest::run(bytes);
});
