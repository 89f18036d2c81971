//! Tests the commands, settings, messages and metrics that an administrator uses.

mod alerts;
mod command_line;
pub(crate) mod configuration;
mod dev;
mod health;
mod journal_commands;
mod key_history;
mod messages;
mod metrics;
mod reload;
mod same_verdict;
mod setup;
mod ui;
mod warnings;
