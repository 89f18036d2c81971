//! Builds the proxy's metrics page. docs/reference/metrics.md lists the metrics.

use crate::cell::CellStatus;
use crate::cell::durations::Durations;
use crate::cell::service::fault::Refusal;
use crate::serve::accept::client_limit::ClientLimit;
use crate::serve::keep::Keeper;
use crate::serve::replica::ReplicaCell;
use crate::session::Session;
use crate::session::context::CellContext;
use redoubt_metrics::Page;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The values that the metrics page reads.
pub(crate) struct MetricSources {
    pub(crate) context: Arc<CellContext>,
    pub(crate) status: CellStatus,
    pub(crate) client_limit: ClientLimit,
    /// How many sessions have begun.
    pub(crate) sessions: Arc<AtomicU64>,
    pub(crate) durations: Durations,
    pub(crate) keeper: Option<Arc<Keeper>>,
    pub(crate) replica: Option<Arc<ReplicaCell>>,
}

impl MetricSources {
    /// Returns the page with the current values.
    pub(crate) fn page(&self) -> Page {
        let (server, service) = (self.status.server.borrow(), self.status.service.borrow());
        let mut page = Page::of("redoubt_proxy");
        let session = self.status.serving.borrow().clone();
        let session = session.filter(|s| s.ended().is_none());
        page.gauge(
            "serving",
            "Whether this cell serves clients as the master",
            session.is_some(),
        );
        page.gauge(
            "failing",
            "Whether the proxy's health checks of its server, or the clients' commands, keep failing",
            service.warning.is_some(),
        );
        let count = |refusal: Refusal| self.durations.refusals[refusal as usize].load(Ordering::Relaxed);
        page.counters(
            "refusals",
            "Commands that the serving server has refused because of its own state",
            Refusal::ALL.map(|refusal| (vec![("error", refusal.code().to_owned())], count(refusal))),
        );
        page.gauge(
            "clients",
            "Connected clients, including those that still wait to be served",
            self.client_limit.taken(),
        );
        page.gauge(
            "reply_bytes",
            "Bytes of replies in memory, which count against --reply-bytes-max",
            self.client_limit.reply_bytes(),
        );
        let settings = server.warnings.settings();
        page.gauge(
            "rdb_unreadable",
            "Always 0, because Redoubt compacts every RDB version",
            false,
        );
        page.gauges(
            "unsafe",
            "Whether this setting of the server is unsafe behind the proxy",
            settings.map(|(name, is_unsafe)| (vec![("setting", name.to_owned())], is_unsafe.into())),
        );
        let session_count = self.sessions.load(Ordering::Relaxed);
        page.counter(
            "sessions",
            "Times that this cell began to serve as the master",
            session_count,
        );
        page.histogram(
            "hold_duration_seconds",
            "Time that a batch of replies is held, from learning the server's offset for it until its release",
            &self.durations.holds,
        );
        page.histogram(
            "takeover_duration_seconds",
            "Time from the successful request for the lease to serving",
            &self.durations.takeovers,
        );
        let [here, at_master, rounds] = self.replica.as_ref().map_or([0; 3], |replica| replica.counts());
        page.counters(
            "standby_reads",
            "Reads that this cell got as a replica",
            [("standby", here), ("master", at_master)]
                .map(|(by, count)| (vec![("answered_by", by.to_owned())], count)),
        );
        page.counter(
            "standby_read_rounds",
            "Requests to a quorum for the journal's tail, each of which serves all waiting reads",
            rounds,
        );
        if let Some(keeper) = &self.keeper {
            keeper.add_metrics(&mut page);
        }
        if let Some(session) = session {
            self.add_session_metrics(&mut page, &session);
        }
        page.of_journal(&self.context.config.journal)
    }

    fn add_session_metrics(&self, page: &mut Page, session: &Session) {
        page.gauge(
            "epoch",
            "The epoch in which this cell serves",
            session.epoch.get(),
        );
        page.gauge(
            "committed_offset_bytes",
            "The offset up to which the journal has committed the server's stream",
            session.hold.committed(),
        );
        page.gauge(
            "uncommitted_bytes",
            "Bytes that the server has written and the journal has not committed, as far as the proxy knows",
            session.pressure.uncommitted(),
        );
        let last_commit = session.counters.last_commit();
        let since = last_commit.map(|at| self.context.env.now().since(at));
        page.gauge_if(
            "since_commit_seconds",
            "How long ago the journal last committed something; an idle server writes every 10 s",
            since,
        );
        page.gauge(
            "clients_held_back",
            "Whether the proxy has stopped reading from clients, because too much is uncommitted or the replication link \
             is down",
            *session.pressure.watch().borrow(),
        );
        page.gauge(
            "held_bytes",
            "Bytes of replies that the clients of shared connections have not received yet",
            session.counters.unsent_bytes(),
        );
        page.gauge(
            "held_clients",
            "Clients on dedicated connections whose replies wait for a commit",
            session.hold.waiting(),
        );
        let dedicated = session.counters.dedicated();
        page.gauges(
            "dedicated_clients",
            "Clients that don't share a connection to the server",
            dedicated.map(|(reason, count)| (vec![("reason", reason.to_owned())], count.into())),
        );
    }
}
