//! Runs the tasks of the clients that have left the shared connection.
//!
//! The proxy either closes such a client, or serves it over a dedicated connection. A client on a dedicated connection may later return to
//! a shared connection. It then goes to this worker, or to the worker for the other RESP version.

use super::spare::Spares;
use crate::protocol::client_state::ClientState;
use crate::serve::accept::closing::ClosingClient;
use crate::serve::accept::incoming::IncomingClient;
use crate::serve::accept::thread_state::ThreadContext;
use crate::serve::forward::dedicated::serve_dedicated;
use crate::serve::forward::moving_client::MovingClient;
use crate::serve::forward::shared::client::{AfterReplies, SharedClient};
use crate::serve::forward::shared::groups::Groups;
use crate::serve::forward::shared::shareable::ShareableCommands;
use crate::session::Session;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_env::{Env, Task};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// The other workers that a client on a dedicated connection may go to.
pub(super) struct OtherWorkers {
    /// The channel to the worker for the other RESP version.
    pub(super) other_protocol: mpsc::Sender<IncomingClient>,
    pub(super) groups: Arc<Groups>,
}

/// The clients that have left one worker's shared connection.
#[derive(Default)]
pub(super) struct Departures {
    /// `None` in a group, whose clients return to the tasks that served them before.
    pub(super) others: Option<OtherWorkers>,
    /// The tasks that serve clients on dedicated connections. A task returns its client if the client goes back to a shared connection.
    dedicated_tasks: FuturesUnordered<Task<Option<IncomingClient>>>,
    /// The tasks that pass clients to the other worker.
    passing_tasks: FuturesUnordered<Task<()>>,
    pub(super) spares: Spares,
}

impl Departures {
    /// Starts the task that closes `client`, or serves it over a dedicated connection.
    pub(super) fn start(
        &mut self,
        mut client: SharedClient,
        plain: &Arc<ShareableCommands>,
        common: &Arc<ThreadContext>,
        session: &Arc<Session>,
    ) {
        let env = common.env.clone();
        match client.after_replies {
            AfterReplies::Moves(first) => {
                let (first, anchor) = (first.map(|it| *it).or(client.next), client.arrival.anchor.take());
                let spare = self.spares.take_spare(first.as_ref());
                let moving = MovingClient {
                    arrival: client.arrival,
                    scanner: client.scanner,
                    first,
                    shareable: Arc::clone(plain),
                    unsent_replies: client.outbox.take_released(),
                    state: ClientState::default(),
                };
                if let Some(anchor) = anchor {
                    return anchor.take_back(moving);
                }
                let groups = self.others.as_ref().map(|others| Arc::clone(&others.groups));
                let (common, session) = (Arc::clone(common), Arc::clone(session));
                self.dedicated_tasks
                    .push(env.spawn(serve_dedicated(common, session, moving, spare, groups)));
            }
            AfterReplies::Stays => debug_assert!(false, "a client that stays has left its worker"),
            AfterReplies::Ends(ending) => {
                let closing = ClosingClient {
                    conn: client.arrival.conn,
                    released: client.outbox.take_released(),
                    ending,
                };
                common.closing.close(closing, client.arrival.permit);
            }
        }
    }

    /// Removes the finished tasks that passed a client to the other worker.
    pub(super) fn remove_finished(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(_)) = self.passing_tasks.poll_next_unpin(cx) {}
    }

    /// Returns the next client that comes back from a dedicated connection, if there is one.
    pub(super) fn next_returning(&mut self, cx: &mut Context<'_>) -> Option<IncomingClient> {
        while let Poll::Ready(Some(returned)) = self.dedicated_tasks.poll_next_unpin(cx) {
            if let Some(arrival) = returned.flatten() {
                return Some(arrival);
            }
        }
        None
    }

    /// Passes a client to the worker for the other RESP version.
    pub(super) fn pass_to_other(&mut self, arrival: IncomingClient, env: &Env) {
        let Some(others) = &self.others else { return };
        let other = others.other_protocol.clone();
        // If the other worker is gone, the session is over too.
        let handed = async move { drop(other.send(arrival).await) };
        self.passing_tasks.push(env.spawn(handed));
    }
}
