//! Fuzzes the frame decoder, which must terminate without a panic and with bounded memory.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = seawall::internals::hostile::decode_frame(bytes);
});
