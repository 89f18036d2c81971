//! What a client sees, whatever connection to the server it has.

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
