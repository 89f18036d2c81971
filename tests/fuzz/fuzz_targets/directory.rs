//! See `journal/storage/src/fuzz.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| redoubt_journal_storage::fuzz::run("directory", bytes));
