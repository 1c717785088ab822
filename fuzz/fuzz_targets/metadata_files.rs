//! Fuzzes snapshot manifests, and a mirror's role file and journal.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    seawall_fuzz::parsers::metadata_files::run(bytes);
});
