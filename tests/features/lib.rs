//! This crate has no code. It gives a build of one crate the features of the whole workspace.
//!
//! Cargo resolves features for the selected packages only. `cargo test --package redoubt-proxy` would therefore compile
//! many dependencies a second time. `make unit` selects this package too. Cargo then counts its dependencies
//! and builds none of them. `make lint` checks that the list in `Cargo.toml` is complete.
