//! Fuzzes what the raft-rs adapter stores.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    seawall_fuzz::parsers::raft_payloads::run(bytes);
});
