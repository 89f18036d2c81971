//! The files in `proto/generated/` match the schema. `make proto` sets `REGENERATE`, which replaces them. The schema also names every key
//! of gRPC metadata.
#![allow(clippy::disallowed_methods, reason = "the test reads the repository")]

use std::collections::BTreeSet;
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

/// Returns the names that begin with `redoubt-` and stand between two `quote`s, in the files below `path`.
fn quoted_names(path: &Path, quote: char) -> std::io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            names.extend(quoted_names(&entry?.path(), quote)?);
        }
        return Ok(names);
    }
    let text = fs::read(path)?;
    for rest in String::from_utf8_lossy(&text)
        .split(&format!("{quote}redoubt-"))
        .skip(1)
    {
        let after = rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
        // The schema may show a key with its value, as in `redoubt-shard: 1`.
        if after.starts_with(quote) || (quote == '`' && after.starts_with(": ")) {
            names.insert(format!("redoubt-{}", &rest[..rest.len() - after.len()]));
        }
    }
    Ok(names)
}

#[test]
fn the_schema_names_every_key_of_grpc_metadata() {
    let names = |path: &str, quote| quoted_names(&Path::new("../..").join(path), quote).unwrap();
    let in_schema = names("proto/redoubt", '`');
    // Only these crates send or serve the messages of `redoubt.v1`.
    let crates = ["proto", "journal", "lib/client", "lib/archive", "lib/shards"];
    let mut in_code = BTreeSet::from_iter(crates.iter().flat_map(|it| names(&format!("{it}/src"), '"')));
    // These are a program's name and a user agent.
    in_code.retain(|name| !["redoubt-journal", "redoubt-admin"].contains(&name.as_str()));
    assert!(in_code.contains("redoubt-shard"), "{in_code:?}");
    let unnamed = Vec::from_iter(in_code.difference(&in_schema));
    assert!(
        unnamed.is_empty(),
        "no .proto file names {unnamed:?}: use a field instead"
    );
}
