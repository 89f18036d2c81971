//! Tests datasets with several shards.

mod chaos;
mod clients;
mod commands;
mod hazards;
mod life;
mod security;
