//! Fuzzes the openraft adapter's requests and replies.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    seawall_fuzz::parsers::peer_messages::run(bytes);
});
