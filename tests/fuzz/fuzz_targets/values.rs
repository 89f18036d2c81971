//! See `journal/src/fuzz.rs` and `journal/storage/src/fuzz.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    redoubt_journal::fuzz::run("values", bytes);
    redoubt_journal_storage::fuzz::run("values", bytes);
});
