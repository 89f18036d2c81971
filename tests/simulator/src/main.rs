//! Runs whole clusters in one process each, in simulated time, under faults that a seed chooses. The README explains how.
#![allow(
    clippy::disallowed_methods,
    clippy::expect_used,
    reason = "this program is the machine, and a panic is a finding"
)]

mod administrator;
mod check;
mod cluster;
mod faults;
mod machine;
mod monitor;
mod operator;
mod plan;
mod regions;
mod repairs;
mod runner;
mod shards;
mod simulation;

use clap::Parser;
use std::process::ExitCode;

fn main() -> ExitCode {
    runner::Command::parse().run()
}
