//! One program for all tests of this folder: each further one would be linked anew.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod adopt;
mod archive;
mod asked;
mod bad_input;
mod bad_input_to_the_journal;
mod caches;
mod capture;
mod client_mode;
mod client_mode_access;
mod client_mode_base;
mod client_mode_effects;
mod client_mode_filters;
mod command_line;
mod compare;
mod configuration;
mod deploy;
mod dirty_read;
mod drain;
mod failover;
mod feed;
mod fence;
mod fold;
mod foreign;
mod haproxy;
mod hazards_append;
mod hazards_busy;
mod hazards_capture;
mod hazards_disk;
mod hazards_fence;
mod hazards_lease;
mod hazards_lineage;
mod hazards_min_replicas;
mod hazards_nodes;
mod hazards_restart;
mod hazards_retry;
mod hazards_rot;
mod hazards_versions;
mod hosts;
mod hunt;
mod journal_commands;
mod journal_nodes_die;
mod journals;
mod large_writes;
mod limits;
mod manual;
mod members;
mod membership;
mod merge;
mod metrics;
mod no_acked_write_lost;
mod other_ways;
mod outages;
mod packages;
mod pages;
mod process_of_a_node;
mod real_clients;
mod recover;
mod redis_crate;
mod released;
mod reload;
mod restore;
mod restore_into_use;
mod returning_cell;
mod same_as_redis;
mod secrets;
mod security;
mod sentinel;
mod server_password;
mod services;
mod small_disks;
mod stale_reads;
mod standby;
mod stop_and_start;
mod stored;
mod tls;
mod upgrade;
mod versions;
mod what_is_written_is_there;
mod wrong_requests_to_the_journal;
