//! Tests datasets with several shards.

mod chaos;
mod clients;
mod commands;
mod leaders;
mod life;
mod limits;
mod nodes;
mod repeats;
mod replicas;
mod security;
mod servers;
mod stock_comparison;

use redoubt_tests::sharded::checks::{assert_fails, run, wait_until_fed};
