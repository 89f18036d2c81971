//! Serves `GET /metrics` in the Prometheus text format, and a program's other HTTP paths on the same port.
//!
//! This crate keeps no counters. Each request builds a [`Page`] from the current state, and each program decides what the page contains.
//! There is no global state, so several programs can run in one process.

mod page;
mod serve;
mod token;

pub use page::{Page, Value};
pub use serve::{JsonResponse, MetricsPort, serve, serve_with};
