//! This crate has no code. It makes Cargo use the same features when it builds one crate as when it builds the whole workspace.
//!
//! Cargo resolves features for the selected packages only. `cargo test --package redoubt-proxy` would therefore compile many dependencies a
//! second time, with other features. To avoid that, `make unit` also selects this package. Cargo then enables the features that this
//! package lists for its dependencies, but builds no dependency for this package's sake. `make lint` checks that the list in `Cargo.toml`
//! is complete.
