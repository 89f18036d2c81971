//! Keeps the server's users and parameters in the journal, because the replication stream carries neither (H32).
//!
//! A client's `ACL SETUSER alice on >secret` takes this path:
//!
//! 1. [`names`] finds the name `alice` in the command. [`changes`] watches that name before the command is forwarded.
//! 2. The server checks and executes the command. Its reply waits for a barrier, like any reply.
//! 3. Before that barrier, [`record`] reads `alice` from the server and commits her rules. They hold only the password's hash.
//! 4. [`apply`] gives the rules to each standby, and to every server before it serves.
//!
//! [`server`] reads and writes the values, and [`rules`] turns a user's listing into a definition. [`adopt`] reads the settings of an
//! adopted server. [`passwords`] lets a shard's clients repeat the removal of a password. [`originals`] lets a rejoin undo a change.

mod adopt;
pub(crate) mod apply;
pub(crate) mod changes;
pub(crate) mod names;
mod originals;
pub(crate) mod passwords;
pub(crate) mod record;
mod rules;
pub(crate) mod server;
pub(crate) mod summary;

/// Up to this number of users, the proxy reads or writes all of them whenever that is useful. Redis 7.0 needs almost a millisecond to list
/// one user, and serves nobody meanwhile.
const FEW_USERS: usize = 128;
