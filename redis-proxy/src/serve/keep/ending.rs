//! Says what a master proves when it lets a client go.
//!
//! The serving cell tells another proxy by a *last byte* behind the last reply. No reply begins or ends with such a byte, and the serving
//! cell passes on only valid replies. So no script or value can imitate it.

use crate::cell::serving_cell::ServingCell;
use crate::session::Session;
use redoubt_env::{Env, planted};
use redoubt_types::Epoch;
use std::sync::Arc;
use std::time::Duration;

/// How long a closed client waits to learn whether its server has died. After this time, the close counts as meant.
const PROOF_WAIT: Duration = Duration::from_secs(2);

/// The way in which a client's time with one master has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The client has the reply to every command that ran. A subscriber also has every message of this master.
    Drained,
    /// The server or a proxy has closed the client on purpose.
    #[default]
    Closed,
    /// The master or the link to it has failed. Any unanswered command may have run.
    Interrupted,
}

impl Ending {
    /// Returns the last byte for this ending. An interrupted connection gets none, because a dead proxy sends none either.
    pub(crate) fn last_byte(self) -> &'static [u8] {
        match self {
            Ending::Drained => b"K",
            Ending::Closed => b"C",
            Ending::Interrupted => b"",
        }
    }

    pub(crate) fn of_last_byte(byte: u8) -> Option<Self> {
        let endings = [Ending::Drained, Ending::Closed];
        endings.into_iter().find(|ending| ending.last_byte() == [byte])
    }
}

/// The facts that the code which serves a client leaves for the task that has lent it the connection.
#[derive(Debug, Default)]
pub(crate) struct Visit {
    pub(crate) ending: Ending,
    /// The session that has served the client.
    pub(crate) session: Option<Arc<Session>>,
    /// The cell to which the client was forwarded.
    pub(crate) cell: Option<ServingCell>,
    /// Whether the client has come with subscriptions that no master has taken over.
    pub(crate) lacks_subscriptions: bool,
}

impl Visit {
    /// Returns the cell, and lets go of the session.
    pub(crate) fn into_cell(self) -> Option<ServingCell> {
        self.cell
    }

    /// Returns the epoch that has served the client. A cell's epoch may have been out of date, so the true one may be later.
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        let own = self.session.as_ref().map(|session| session.epoch);
        self.cell.as_ref().map(|cell| cell.epoch).or(own)
    }

    /// Whether [`Visit::ending`] must ask the server.
    pub(crate) fn needs_barrier(&self) -> bool {
        self.ending == Ending::Closed
            && self
                .session
                .as_ref()
                .is_some_and(|session| session.ended().is_none())
    }

    /// Returns the ending. `is_complete` says whether the borrower has written all its replies.
    ///
    /// A connection to the server ends in the same way after `CLIENT KILL` as after a crash. A barrier tells the two apart, because only
    /// a living server answers it.
    pub(crate) async fn ending(&self, env: &Env, is_complete: bool) -> Ending {
        match (self.ending, &self.session) {
            _ if self.lacks_subscriptions => Ending::Closed,
            (Ending::Drained, _) if !is_complete => Ending::Closed,
            (Ending::Closed, Some(_)) if planted::on("killed_client_is_kept") => Ending::Interrupted,
            (Ending::Closed, Some(session)) => tokio::select! {
                biased;
                _ = session.wait_end() => Ending::Interrupted,
                () = session.later_barrier() => Ending::Closed,
                () = env.sleep(PROOF_WAIT) => Ending::Closed,
            },
            (ending, _) => ending,
        }
    }
}
