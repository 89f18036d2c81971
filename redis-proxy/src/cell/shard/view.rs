//! Shows a shard's clients the whole dataset, in place of the server's own cluster.
//!
//! A server gets the client's command first, so that it checks the client's rights. Its reply shows the form and the RESP version.

use super::routes::Routes;
use super::topology::{cluster, replication};
use crate::protocol::port_kind::PortKind;
use crate::session::upstream::protected_connections::DatasetView;
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_resp::request::RequestHead;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a client waits for confirmed records. It then gets the last known ones.
pub(super) const REFRESH_WAIT_MAX: Duration = Duration::from_secs(1);

/// The dataset, as the clients of one kind of port see it.
#[derive(Clone)]
pub(crate) struct ClusterView {
    env: Env,
    routes: watch::Receiver<Routes>,
    refreshes: watch::Sender<Refreshes>,
    port: PortKind,
}

/// Counts the rounds of requests for confirmed records. One round runs at a time, and the next serves all callers that have come meanwhile.
#[derive(Default)]
pub(super) struct Refreshes {
    requested: u64,
    begun: u64,
    ended: u64,
    /// The revisions of the map at which a round has not ended in time. Until they change, a move is stuck, and no caller waits.
    pub(super) stuck_at: Option<u64>,
}

impl Refreshes {
    pub(super) fn is_due(&self) -> bool {
        self.requested > self.begun
    }

    pub(super) fn begin(&mut self) {
        self.begun += 1;
    }

    pub(super) fn end(&mut self) {
        self.ended = self.begun;
    }
}

impl ClusterView {
    pub(super) fn new(
        env: Env,
        routes: watch::Receiver<Routes>,
        refreshes: watch::Sender<Refreshes>,
    ) -> Self {
        ClusterView {
            env,
            routes,
            refreshes,
            port: PortKind::Tls,
        }
    }

    /// Returns the view for the clients at `port`.
    pub(crate) fn for_port(&self, port: PortKind) -> ClusterView {
        ClusterView { port, ..self.clone() }
    }

    /// Returns a standby's reply to a `CLUSTER` command that describes the cluster. `frame` is the reply of its server, or of the master's
    /// proxy. Returns `None` for other commands, and if the command was refused or queued.
    pub(crate) fn answer(&self, head: &RequestHead, frame: &[u8]) -> Option<Vec<u8>> {
        cluster::answer(head, frame, &self.routes.borrow(), self.port)
    }
}

impl DatasetView for ClusterView {
    fn at_port(&self, port: PortKind) -> Arc<dyn DatasetView> {
        Arc::new(self.for_port(port))
    }

    fn describe(&self, frame: &[u8]) -> Option<Vec<u8>> {
        cluster::describe(frame, &self.routes.borrow(), self.port)
    }

    fn describe_replication(&self, frame: &[u8]) -> Option<Vec<u8>> {
        replication::describe(frame, &self.routes.borrow(), self.port)
    }

    fn refresh(&self) -> Option<BoxFuture<'static, ()>> {
        let routes = self.routes.borrow();
        if routes.unsettled().is_empty() || self.refreshes.borrow().stuck_at == Some(routes.map().revisions())
        {
            return None;
        }
        drop(routes);
        let mut round = 0;
        self.refreshes.send_if_modified(|refreshes| {
            // A running round may have read its records already.
            round = refreshes.begun + 1;
            std::mem::replace(&mut refreshes.requested, round) != round
        });
        let (env, mut refreshes) = (self.env.clone(), self.refreshes.subscribe());
        Some(Box::pin(async move {
            let has_ended = |refreshes: &Refreshes| refreshes.ended >= round;
            drop(env.timeout(REFRESH_WAIT_MAX, refreshes.wait_for(has_ended)).await);
        }))
    }
}

impl fmt::Debug for ClusterView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterView")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cell::shard::routes::tests::{change, move_steps, two_shards};
    use futures_util::FutureExt;

    #[tokio::test]
    async fn callers_share_the_first_round_that_begins_after_their_call() {
        let (routes, refreshes) = (
            watch::Sender::new(two_shards()),
            watch::Sender::<Refreshes>::default(),
        );
        let view = ClusterView::new(Env::real(), routes.subscribe(), refreshes.clone());
        assert!(view.refresh().is_none() && !refreshes.borrow().is_due());
        let [(number, open), ..] = move_steps();
        routes.send_modify(|routes| change(routes, number, open));

        let first = view.refresh().unwrap();
        refreshes.send_modify(Refreshes::begin);
        let [mut second, third] = [(); 2].map(|()| view.refresh().unwrap());
        refreshes.send_modify(Refreshes::end);
        assert!(first.now_or_never().is_some() && second.as_mut().now_or_never().is_none());

        assert!(refreshes.borrow().is_due());
        refreshes.send_modify(Refreshes::begin);
        refreshes.send_modify(Refreshes::end);
        assert!(second.now_or_never().is_some() && third.now_or_never().is_some());
        assert!(!refreshes.borrow().is_due());
    }
}
