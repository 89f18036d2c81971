//! Forwards the commands of clients to the server, and carries the replies back.
//!
//! Most clients use a [`shared`] connection. If a command needs a [`dedicated`] connection, the client moves to such a connection, and
//! later moves back. `resp_version` and `identity` track the client's RESP version, login and database across these moves. On both kinds of
//! connection, `send_permit` limits how much clients may send, and `reply_budget` limits the memory for their replies.

mod bad_replies;
pub(crate) mod dedicated;
mod moving_client;
pub(crate) mod reply_budget;
mod send_permit;
pub(crate) mod shared;
