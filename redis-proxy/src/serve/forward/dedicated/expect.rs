//! Defines the entries of a dedicated connection's queue of expected replies. A new feature that acts on a reply adds a variant here.

use crate::protocol::client_state::Effect;
use crate::protocol::subscriptions;
use crate::serve::rewrite::edit::ReplyEdit;
use crate::session::counters::DedicatedReason;
use crate::session::hold::{ReadKeys, RequestKind};
use crate::session::upstream::rewrites::Rewrite;
use tokio::sync::watch;

/// One fact about a command that has no reply yet.
#[derive(Debug)]
pub(super) enum Expect {
    /// The kind of this command and of the following ones.
    Kind(RequestKind),
    /// The reply shows only these keys.
    Read(ReadKeys),
    Edit(Box<ReplyEdit>),
    State(Effect),
    Subscription(Box<subscriptions::Change>),
    /// If the server accepts the command, the client must stay on this connection.
    Dedicates(DedicatedReason),
    /// If the server accepts the command, its backlog has this size.
    Backlog(u64),
    /// The stream may lack the command's result.
    Rewrites(Box<ExpectedRewrites>),
    /// A move of the command's slot waits until this entry is dropped.
    DelaysMove(#[expect(dead_code, reason = "only its drop matters")] watch::Receiver<()>),
}

/// The rewrites that a reply needs, unless it begins with one of the `harmless` texts.
#[derive(Debug)]
pub(super) struct ExpectedRewrites {
    pub(super) rewrites: Vec<Rewrite>,
    pub(super) harmless: Vec<String>,
}
