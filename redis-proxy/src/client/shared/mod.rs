//! Serves many clients over one shared connection to the server.
//!
//! Most clients never need a dedicated connection. One task, the *worker*, reads all clients that have input. It sends their commands in
//! one write (a *pipeline batch*), followed by a *barrier*, which asks for the server's replication offset. It delivers the replies when
//! the journal has committed that offset. So the server makes few system calls for many clients, and the barrier costs no extra round trip.
//!
//! If a command needs a dedicated connection, its client moves there once it has all its replies, and returns when it no longer needs that
//! connection. Each thread has one worker for each version of RESP.
//!
//! `flights` matches replies to clients. `guest` decides which of a client's bytes may go to the shared connection. [`plain`] decides which
//! commands may go there, and `allowance` how many at once. `worker` moves the bytes, and [`crate::hold`] decides when replies may leave.

mod allowance;
mod flights;
mod guest;
mod link;
mod names;
pub mod plain;
mod ready;
mod worker;

pub(super) use names::ClientNames;
pub(super) use worker::run_workers;
