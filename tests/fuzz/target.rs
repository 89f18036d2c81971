//! Defines the type of a fuzz target. Also defines checks of the targets, which run as part of the ordinary tests.
//!
//! Each crate that has fuzz targets includes this file with `#[path]`, so that no crate needs an extra dependency for it.

/// A fuzz target and its seed inputs.
pub struct Target {
    /// The target's name in `tests/fuzz/fuzz_targets`.
    pub name: &'static str,
    /// The function that takes an input.
    pub run: fn(&[u8]),
    /// The function that makes the seeds: inputs that reach deep into the code.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// Runs the target `name` of `targets`.
///
/// # Panics
/// When no target has that name, or the target finds a fault.
pub fn run(targets: &[Target], name: &str, bytes: &[u8]) {
    match targets.iter().find(|t| t.name == name) {
        Some(target) => (target.run)(bytes),
        None => panic!("there is no target {name}"),
    }
}

#[cfg(test)]
#[path = "mutate.rs"]
mod mutate;
#[cfg(test)]
pub use mutate::mutate_corpus;

#[cfg(test)]
fn corpus_dir(target: &str) -> std::path::PathBuf {
    let parents = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let corpus = parents
        .map(|dir| dir.join("tests/fuzz/corpus"))
        .find(|dir| dir.is_dir());
    corpus
        .expect("a folder above the crate has the corpus")
        .join(target)
}

/// The environment variable that makes the test rewrite the seed files.
#[cfg(test)]
const WRITE: &str = "REDOUBT_WRITE_SEEDS";

/// Runs each target on its seeds, and compares the seeds with the corpus.
///
/// # Panics
/// When a target finds a fault, or the corpus in the repository does not hold the current seeds.
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the corpus lies beside the sources")]
pub fn take_seeds(targets: &[Target]) {
    for target in targets {
        let dir = corpus_dir(target.name);
        for (n, seed) in (target.seeds)().into_iter().enumerate() {
            (target.run)(&seed);
            let path = dir.join(format!("seed-{n}"));
            if std::env::var_os(WRITE).is_some() {
                std::fs::create_dir_all(&dir).expect("the corpus can be written");
                std::fs::write(&path, &seed).expect("the corpus can be written");
            }
            let kept = std::fs::read(&path).unwrap_or_default();
            assert!(kept == seed, "{}: run this test with {WRITE}=1", path.display());
        }
    }
}
