//! Runs the tasks of the clients that have left the shared connection.
//!
//! Such a client is closed, or is served over a dedicated connection. From there it may return, to this worker or to the worker for the
//! other RESP version.

use super::super::guest::{Guest, Then};
use super::super::plain::Plain;
use super::spare::Spares;
use crate::client::arrival::Arrival;
use crate::client::connection::linger;
use crate::client::desk::Desk;
use crate::client::own::{Moved, Moving, serve_own};
use crate::client::protocol::Protocol;
use crate::client::thread_state::Common;
use crate::session::Session;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_env::Task;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// The clients that have left one worker's shared connection.
pub(super) struct Departures {
    common: Arc<Common>,
    session: Arc<Session>,
    /// The RESP version of this worker's clients.
    protocol: Protocol,
    /// The channel to the worker for the other RESP version.
    other: mpsc::Sender<Arrival>,
    /// The tasks of clients on dedicated connections. Each returns its client if that goes back to sharing.
    away: FuturesUnordered<Task<Option<Arrival>>>,
    /// The tasks that close clients, or pass them to the other worker.
    ending: FuturesUnordered<Task<()>>,
    pub(super) spares: Spares,
}

impl Departures {
    pub(super) fn new(
        common: Arc<Common>,
        session: Arc<Session>,
        protocol: Protocol,
        other: mpsc::Sender<Arrival>,
    ) -> Self {
        Departures {
            common,
            session,
            protocol,
            other,
            away: FuturesUnordered::new(),
            ending: FuturesUnordered::new(),
            spares: Spares::default(),
        }
    }

    /// Starts the task that closes `guest`, or serves it over a dedicated connection.
    pub(super) fn start(&mut self, mut guest: Guest, plain: &Arc<Plain>) {
        let env = self.common.env.clone();
        match guest.then {
            Then::Moves(first) => {
                let first = first.or(guest.next);
                let moving = Moving {
                    spare: self.spares.take_spare(first.as_ref()),
                    arrival: Arrival {
                        conn: guest.conn,
                        peer: guest.peer,
                        input: guest.input,
                        names: guest.names,
                        protocol: self.protocol,
                        permit: guest.permit,
                    },
                    moved: Moved {
                        scanner: guest.scanner,
                        first,
                        plain: Arc::clone(plain),
                        owed: guest.outbox.take_released(),
                        desk: Desk::default(),
                    },
                };
                let (common, session) = (Arc::clone(&self.common), Arc::clone(&self.session));
                self.away.push(env.spawn(serve_own(common, session, moving)));
            }
            Then::Stays | Then::Ends => {
                let (conn, permit) = (guest.conn, guest.permit);
                self.ending.push(self.common.env.spawn(async move {
                    linger(&env, conn).await;
                    drop(permit);
                }));
            }
        }
    }

    /// Removes the finished tasks that closed a client, or passed one to the other worker.
    pub(super) fn remove_finished(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(_)) = self.ending.poll_next_unpin(cx) {}
    }

    /// Returns the next client that comes back from a dedicated connection, if there is one.
    pub(super) fn next_returning(&mut self, cx: &mut Context<'_>) -> Option<Arrival> {
        while let Poll::Ready(Some(back)) = self.away.poll_next_unpin(cx) {
            if let Some(arrival) = back.flatten() {
                return Some(arrival);
            }
        }
        None
    }

    /// Passes a client to the worker for the other RESP version.
    pub(super) fn pass_to_other(&mut self, arrival: Arrival) {
        let other = self.other.clone();
        // If the other worker is gone, the session is over too.
        let handed = async move { drop(other.send(arrival).await) };
        self.ending.push(self.common.env.spawn(handed));
    }
}
