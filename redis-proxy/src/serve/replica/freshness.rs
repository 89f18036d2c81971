//! Decides whether the server's data is recent enough for a read that may be old.
//!
//! The age of the data follows from two values: the journal's tail, which a quorum confirms, and the server's offset. Suppose that the
//! proxy asked for the tail at time T. Once the server's offset has reached that tail, the server has every write that was acknowledged
//! before T.
//!
//! A published message reaches a subscriber without any request, so the proxy polls the server while clients listen there. A server that is
//! catching up delivers old messages again, so no client may subscribe until the server has caught up.

use super::cell::ReplicaCell;
use super::watch_server::Sample;
use crate::cell::settings::apply::{ApplyStatus, WATCH_WAIT, applied_on};
use crate::serve::own_server::connect_as_proxy;
use crate::session::upstream::OWN;
use crate::session::watched::wait_until;
use redoubt_env::blocking::lock;
use redoubt_env::net::BoxFuture;
use redoubt_resp::info::parse_replication;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, Lineage, Offset, RegionStatus, RunId};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// How many times the proxy asks for the tail within the maximum age of the data.
const TAIL_SAMPLES: u32 = 16;
/// The longest pause between two requests to the journal. The pause is short because a takeover gives the server a new replid, and the
/// server answers no read until a response from the journal lists that replid.
const LINEAGE_EVERY: Duration = Duration::from_millis(100);
/// The pause between two checks of the server on behalf of listening clients.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(50);
/// How long the server may be stale before its listening clients are closed. An election or a takeover takes less time, so it does not
/// close them.
const LISTENER_GRACE: Duration = Duration::from_secs(5);
/// How much older than its data the server's users may be. A change usually arrives at once, but the proxy notices a silent leader late.
const USERS_GRACE: Duration = WATCH_WAIT.saturating_mul(4);
/// After a takeover or a start, the master answers for this long in place of a server that is not ready. Lettuce keeps its list of replicas
/// for 5 s.
const TAKEOVER_GRACE: Duration = Duration::from_secs(10);

/// The state of a port whose reads may be old.
pub(super) struct Freshness {
    age_max: Duration,
    tails: Mutex<RecentTails>,
    /// When the writer or this cell's role last changed, or else when the proxy started.
    takeover_at: Mutex<BootTime>,
    /// Changes when the clients that listen at the server must be closed. Each of them holds a receiver.
    closings: watch::Sender<()>,
}

/// The journal's recent responses.
#[derive(Default)]
struct RecentTails {
    /// When the journal was asked, and where its tail was.
    recent: VecDeque<(BootTime, Offset)>,
    /// The newest lineage. If the server's replid is not in it, the server's offset refers to another journal (H26).
    lineage: Option<Lineage>,
    /// When `recent` last had a tail.
    known_at: BootTime,
}

impl Freshness {
    pub(super) fn new(age_max: Duration, now: BootTime) -> Self {
        Freshness {
            age_max,
            tails: Mutex::default(),
            takeover_at: Mutex::new(now),
            closings: watch::Sender::default(),
        }
    }

    /// Returns until when the master answers the reads that this cell can't.
    pub(super) fn takeover_ends_at(&self) -> BootTime {
        lock(&self.takeover_at).plus(TAKEOVER_GRACE)
    }

    /// Whether the process `run_id` has data and users that are recent enough, according to `sample`.
    pub(super) fn is_recent(&self, cell: &ReplicaCell, run_id: RunId, sample: &Sample) -> bool {
        let (tails, now) = (lock(&self.tails), cell.context.env.now());
        // A server's link is also up while the replay saves a server that is past the end of its replid (H35).
        let end = tails
            .lineage
            .as_ref()
            .and_then(|it| it.end_of(&sample.replid, sample.offset));
        let is_reached = |(asked_at, tail): &(BootTime, Offset)| {
            *tail <= sample.offset && now.since(*asked_at) <= self.age_max
        };
        end.is_some_and(|end| sample.offset <= end)
            && tails.recent.iter().any(is_reached)
            && self.has_users(cell, run_id)
    }

    fn has_users(&self, cell: &ReplicaCell, run_id: RunId) -> bool {
        let applied = applied_on(&cell.status.settings.borrow(), run_id);
        applied.is_some_and(|applied| {
            cell.context.env.now().since(applied.asked_at) <= self.age_max + USERS_GRACE
        })
    }

    /// Returns the reason why the server answers no read.
    pub(super) fn why_stale(&self, cell: &ReplicaCell) -> String {
        let (unfit, run_id) = {
            let seen = cell.status.server.borrow();
            (seen.unfit.clone(), seen.run_id)
        };
        match run_id {
            _ if !unfit.is_empty() => format!("the server's data may differ from the journal: {unfit}"),
            Some(run_id) if !self.has_users(cell, run_id) => {
                "this replica may lack a recent change of ACL users: try again".to_owned()
            }
            _ => format!(
                "this replica may be more than {:?} behind the journal",
                self.age_max
            ),
        }
    }

    /// Whether this cell has lacked its quorum or its source for seconds.
    pub(super) fn is_cut_off(&self, now: BootTime) -> bool {
        now.since(lock(&self.tails).known_at) > RegionStatus::SILENCE_MAX
    }

    /// Returns a future that is ready when a client must stop listening at the process `run_id`. The client has logged in during this
    /// `round` of settings. The master may have closed any connection before the next round (H32).
    pub(super) fn listening_ends(
        &self,
        cell: &ReplicaCell,
        run_id: RunId,
        round: Option<u64>,
    ) -> BoxFuture<'static, ()> {
        let (mut closings, mut settings) = (self.closings.subscribe(), cell.status.settings.clone());
        let has_ended =
            move |status: &ApplyStatus| applied_on(status, run_id).is_some_and(|it| Some(it.round) != round);
        Box::pin(async move {
            tokio::select! {
                biased;
                _ = closings.changed() => {}
                () = wait_until(&mut settings, has_ended) => {}
            }
        })
    }

    /// Polls the journal, and keeps the tails that are recent enough.
    async fn follow_tails(&self, cell: &ReplicaCell) {
        let (env, client) = (&cell.context.env, &cell.context.client);
        loop {
            let asked_at = env.now();
            if let Ok((journal, region)) = client.describe_with_region(RPC_DEADLINE).await {
                // A mirror's tail is older by its lag (R8).
                let lag = region.map_or(Some(Duration::ZERO), |region| region.own.lag);
                let current_at = lag.and_then(|lag| asked_at.since(BootTime::default()).checked_sub(lag));
                let mut tails = lock(&self.tails);
                tails
                    .recent
                    .extend(current_at.map(|at| (BootTime::new(at), journal.position.tail)));
                tails
                    .recent
                    .retain(|(at, _)| env.now().since(*at) <= self.age_max);
                if !tails.recent.is_empty() {
                    tails.known_at = asked_at;
                }
                tails.lineage = Some(journal.lineage);
            }
            env.sleep((self.age_max / TAIL_SAMPLES).min(LINEAGE_EVERY)).await;
        }
    }

    async fn follow_takeovers(&self, cell: &ReplicaCell) {
        let (mut location, mut serving) = (cell.status.writer_location.clone(), cell.status.serving.clone());
        loop {
            tokio::select! {
                biased;
                Ok(()) = location.changed() => {}
                Ok(()) = serving.changed() => {}
                else => return,
            }
            *lock(&self.takeover_at) = cell.context.env.now();
        }
    }

    /// Checks the server while clients listen there.
    async fn check_for_listeners(&self, cell: &ReplicaCell) {
        loop {
            cell.context.env.sleep(CHECK_EVERY).await;
            if !self.closings.is_closed() && self.check_until_no_listener(cell).await.is_err() {
                self.closings.send_replace(());
            }
        }
    }

    async fn check_until_no_listener(&self, cell: &ReplicaCell) -> io::Result<()> {
        let env = &cell.context.env;
        let (mut control, server) = connect_as_proxy(&cell.context).await?;
        let (mut fresh_at, mut offset) = (env.now(), Offset::ZERO);
        while !self.closings.is_closed() {
            let reply = control
                .call(&[b"INFO", b"replication", b"stats", OWN], LISTENER_GRACE)
                .await?;
            let text = reply.as_bytes().unwrap_or_default();
            let sample = Sample::parse(text, &cell.context.config.replay, false)
                .filter(|_| cell.fit_server().is_some());
            if sample.is_some_and(|sample| self.is_recent(cell, server.run_id, &sample)) {
                fresh_at = env.now();
            }
            // A full sync takes the server back to a base. The server then delivers the later messages a second time.
            let reloads = parse_replication(text).is_ok_and(|now| {
                now.offset < std::mem::replace(&mut offset, now.offset) || now.sync_in_progress
            });
            if reloads || env.now().since(fresh_at) > LISTENER_GRACE {
                self.closings.send_replace(());
            }
            env.sleep(CHECK_EVERY).await;
        }
        Ok(())
    }
}

impl ReplicaCell {
    /// Keeps the cell's [`Freshness`] up to date, for ever.
    pub(super) async fn follow_freshness(self: Arc<Self>) {
        if let Some(freshness) = &self.freshness {
            tokio::join!(
                freshness.follow_tails(&self),
                freshness.follow_takeovers(&self),
                freshness.check_for_listeners(&self)
            );
        }
    }
}
