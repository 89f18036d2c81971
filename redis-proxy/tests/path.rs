//! Tests the client path, with both shared and dedicated connections.

mod busy;
mod client_path;
mod drain;
mod ends;
mod hold_stress;
mod limits;
mod monitor;
mod own_connections;
mod pause;
mod refusals;
mod threads;
mod wait_and_kill;
