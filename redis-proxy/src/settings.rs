//! Keeps the server's users and parameters in the journal, because the replication stream carries neither (H32).
//!
//! A client's `ACL SETUSER alice on >secret` takes this path:
//!
//! 1. [`names`] finds the name `alice` in the command. [`changes`] watches that name before the command is forwarded.
//! 2. The server checks and executes the command. Its reply waits for a barrier, like any reply.
//! 3. Before that barrier, [`record`] reads `alice` from the server and commits her rules. They hold only the password's hash.
//! 4. [`apply`] gives the rules to each standby, and to every server before it serves.
//!
//! The proxy never interprets a rule or a value. [`server`] reads and writes them as the server prints them.

pub(crate) mod apply;
pub(crate) mod changes;
pub(crate) mod names;
pub(crate) mod record;
mod server;
pub(crate) mod summary;
