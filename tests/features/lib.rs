//! This crate has no code. It makes Cargo build a single crate with the same features as the whole workspace.
//!
//! Cargo resolves features for the selected packages only. `cargo test --package redoubt-proxy` would therefore compile many dependencies a
//! second time. `make unit` selects this package too. Cargo then enables the features of this package's dependencies, but does not build
//! them for it. `make lint` checks that the list in `Cargo.toml` is complete.
