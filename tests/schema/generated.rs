//! The files in `proto/generated/` match the schema. `make proto` sets `REGENERATE`, which replaces them.
#![allow(clippy::disallowed_methods, reason = "the test reads the repository")]

use std::fs;
use std::path::Path;

#[test]
fn the_committed_code_matches_the_schema() {
    for name in ["redoubt.v1.rs", "redoubt.bin"] {
        let generated = fs::read(Path::new(env!("OUT_DIR")).join(name)).unwrap();
        let committed = Path::new("../../proto/generated").join(name);
        if std::env::var_os("REGENERATE").is_some() {
            fs::write(&committed, &generated).unwrap();
        }
        let is_current = fs::read(committed).unwrap() == generated;
        assert!(is_current, "proto/generated/{name} is outdated: run `make proto`");
    }
}
