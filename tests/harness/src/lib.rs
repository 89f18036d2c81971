//! The harness that tests Redoubt's guarantees. It runs clusters of real processes and real servers. Its clients remember which writes were
//! acknowledged, and it can compare whole datasets.
//!
//! Every process listens only on loopback, on a free port. Dropping a handle kills the process by its id.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a harness drives real clocks, files and processes, and a failure in it is a failed test"
)]

mod authority;
mod bad_input;
mod cell;
mod client_program;
mod cluster;
mod commands;
mod data_types;
mod dataset;
mod disk;
mod equal;
mod forward;
mod journal;
mod launcher;
mod linearizability;
mod namespace;
mod node_set;
mod pause_point;
mod process;
mod process_watch;
mod program;
mod random;
mod raw;
mod recorded_stream;
pub mod regions;
mod restore;
mod scrape;
mod server;
pub mod sharded;
mod signal;
mod usage;
mod versions;
mod waits;
mod writers;

pub use authority::{Authority, sign_with_cluster_ca};
pub use bad_input::LoadedCluster;
pub use cell::{Cell, CellProcesses, DEBUGGABLE, LONG_LEASE};
pub use client_program::ClientProgram;
pub use cluster::{Component, DevCluster, Options, certificate};
pub use commands::{exec, query, try_exec, try_query};
pub use data_types::{run_commands, run_pipeline, write_all_types};
pub use dataset::{format_time, server_summary, summary};
pub use disk::{find_in_dir, find_on_node, flip_bit};
pub use equal::{assert_equal, differences, differences_ignoring_times, wait_equal};
pub use forward::Forward;
pub use journal::{
    append_start, client_config, contains, journal_client, read_journal_bytes, tail_of, take_over_and_write,
};
pub use launcher::{CellOptions, CellPlan, Launcher};
pub use linearizability::{Operation, RegisterAction, is_linearizable};
pub use namespace::{in_private_network, isolated, run_again};
pub use node_set::NodeSet;
pub use pause_point::PausePoint;
pub use process::Process;
pub use process_watch::{ProcessWatch, memory};
pub use program::{Program, binary, on_path, redoubt, redoubt_with_env, succeeded, words_of};
pub use random::{Random, env_seed};
pub use raw::{RawClient, encode_args};
pub use recorded_stream::{RecordedStream, ReplayedServer};
pub use redoubt_env::planted::assert_catches;
pub use redoubt_env::ports::{free_address, free_base, free_port};
pub use redoubt_test_server::{REDIS_SERVER, ensure, eventually};
pub use restore::{assert_any_moment_is_restored, assert_restored, restore};
pub use scrape::Scrape;
pub use server::{
    Server, config_set, connect, connect_client, info_field, master_offset, try_connect, try_connect_as,
};
pub use signal::send_signal;
pub use usage::Usage;
pub use versions::{bloom_module, next_server, stock_server};
pub use waits::{
    redoubt_until_success, wait_for_key, wait_for_link, wait_for_log, wait_for_log_with_all,
    wait_for_successor, wait_for_value, wait_until_confirmed,
};
pub use writers::{Outcome, TokenWriters};

/// Returns the number in the environment variable `name`, if the variable is set.
///
/// # Panics
/// When the value is no number.
pub fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|e| panic!("{name}={text}: {e}")))
}

/// Asserts that `text` contains all of `parts`.
#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}
