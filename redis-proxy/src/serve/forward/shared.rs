//! Serves many clients over one shared connection to the server.
//!
//! Most clients never need a dedicated connection. One task, the *worker*, reads from all clients that have input. The worker sends their
//! commands in one write (a *pipeline batch*), followed by a *barrier*, which asks for the server's replication offset. The worker delivers
//! the replies when the journal has committed that offset. So the server makes few system calls for many clients, and the barrier costs no
//! extra round trip.
//!
//! If a command needs a dedicated connection, the client first receives all its outstanding replies, and then moves to a dedicated
//! connection. The client returns to the shared connection when it no longer needs the dedicated one. Each thread has one worker for each
//! version of RESP. Clients that have logged in or selected a database get further workers, which `groups` starts.
//!
//! `pipeline` matches replies to clients, and proves that match. `client` decides which of a client's bytes may go to the shared connection. [`shareable`]
//! and `transaction` decide which commands may go there, and `in_flight_limit` decides how many may be in flight at once. `worker` moves the bytes, and
//! [`crate::session::hold`] decides when replies may be sent to clients.

mod anchor;
mod client;
mod groups;
mod in_flight_limit;
mod link;
mod pipeline;
mod ready;
pub(crate) mod shareable;
mod transaction;
mod worker;

pub(crate) use anchor::{Anchor, AnchorConnection};
pub(crate) use groups::{GroupSearch, Groups, Reservation};
pub(crate) use worker::run_workers;
