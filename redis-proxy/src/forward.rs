//! Forwards the commands of clients to the server, and carries the replies back.
//!
//! Most clients use a [`shared`] connection. A client whose command needs a [`dedicated`] connection moves to one, and returns later.
//! `resp_version` tracks its RESP version across these moves. On both kinds of connection, [`backpressure`] limits how much clients may
//! send, and `reply_budget` limits the memory for their replies.

pub mod backpressure;
pub mod dedicated;
pub(crate) mod reply_budget;
pub(crate) mod resp_version;
pub mod shared;
