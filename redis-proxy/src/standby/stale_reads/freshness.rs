//! Decides whether the server's data is recent enough to be read.
//!
//! The age of the data follows from two values: the journal's tail, which a quorum confirms, and the server's offset. Suppose that the
//! proxy asked for the tail at time T. Once the server's offset has reached that tail, the server has every write that was acknowledged
//! before T.
//!
//! The proxy sends `INFO replication` together with each read, and checks that reply. A published message reaches a subscriber without any
//! request, so the proxy polls the server while there are subscribers. A server that is catching up delivers old messages again, so no
//! client may subscribe until the server has caught up.

use super::state::SharedState;
use crate::context::CellContext;
use crate::settings::apply::{WATCH_WAIT, applied_on};
use crate::standby::own_server::connect_as_proxy;
use crate::upstream::BARRIER;
use redoubt_resp::info::{Role, parse_replication};
use redoubt_resp::reply::Value;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, Lineage, Offset, RegionStatus, RunId};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How many times the proxy asks for the tail within `age_max`, the maximum age of the data.
const TAIL_SAMPLES: u32 = 16;
/// The longest pause between two requests to the journal. The pause is short because a takeover gives the server a new replid, and reads
/// are refused until a response from the journal lists that replid.
const LINEAGE_EVERY: Duration = Duration::from_millis(100);
/// The pause between two checks of the server on behalf of subscribers.
const STATUS_EVERY: Duration = Duration::from_millis(50);
/// How long the server may be stale before its subscribers are disconnected. An election or a takeover takes less time, so it does not
/// disconnect them.
const SUBSCRIBER_GRACE: Duration = Duration::from_secs(5);
/// How much older than its data the server's users may be. A change usually arrives at once, but the proxy notices a silent leader late.
const USERS_GRACE: Duration = WATCH_WAIT.saturating_mul(4);
pub(in crate::standby) const IS_MASTER: &str =
    "STALE this cell's server is the master: connect to the proxy's main client port";

pub(super) const LACKS_USERS: &str = "STALE this replica may lack a recent change of ACL users: try again";

/// The journal's recent responses.
#[derive(Default)]
pub(super) struct RecentTails {
    /// When the journal was asked, and where its tail was.
    recent: VecDeque<(BootTime, Offset)>,
    /// The newest lineage. If the server's replid is not in it, the server's offset refers to another journal (H26).
    lineage: Option<Lineage>,
    /// When `recent` last had a tail.
    known_at: BootTime,
}

/// The result of the latest check on behalf of subscribers.
#[derive(Clone, Debug, Default)]
pub(super) struct SubscriberStatus {
    /// The error for a client that wants to subscribe.
    pub(super) refusal: Option<String>,
    /// Whether the server is the master. A client that waits to subscribe is then refused at once.
    pub(super) is_master: bool,
    /// How many times the proxy has had to disconnect all subscribers.
    pub(super) closings: u64,
}

impl SharedState {
    /// Whether this region has lacked its quorum or its source for seconds. A refused client should then ask its Sentinels for a replica of
    /// the other region. Most libraries do that only after their connection has closed.
    pub(super) fn is_region_stale(&self) -> bool {
        self.status.writer_location.borrow().is_paired
            && self.env.now().since(self.tails.borrow().known_at) > RegionStatus::SILENCE_MAX
    }

    /// Returns the error that a client gets unless the last inspection has found the process `run_id` fit.
    pub(super) fn unfit_reason(&self, run_id: RunId) -> Option<String> {
        let server = self.status.server.borrow();
        let why = match &*server.unfit {
            "" if server.run_id == Some(run_id) => return None,
            "" => "the server has just started, and is not checked yet",
            why => why,
        };
        Some(format!(
            "STALE the server's data may differ from the journal: {why}"
        ))
    }

    /// Returns the error that a client gets if it may not read from the server process `run_id`. `reply` is that server's reply to `INFO
    /// replication`.
    pub(super) fn refusal_reason(&self, run_id: RunId, reply: &Value) -> Option<String> {
        if let Some(error) = reply.as_error() {
            return Some(error.to_owned());
        }
        let Some(replication) = reply.as_bytes().and_then(|text| parse_replication(text).ok()) else {
            return Some("STALE the server's INFO replication is unreadable".to_owned());
        };
        if replication.role == Role::Master {
            return Some(IS_MASTER.to_owned());
        }
        let master = replication.master_host.zip(replication.master_port);
        let master = master.map(|(host, port)| format!("{host}:{port}"));
        if !replication.link_up || master.as_ref() != Some(&self.context.config.replay) {
            return Some("STALE the server has no link to this cell's replay".to_owned());
        }
        if let Some(why) = self.unfit_reason(run_id) {
            return Some(why);
        }
        let tails = self.tails.borrow();
        // A server's link is also up while the replay saves a server that is past the end of its replid (H35).
        let is_foreign = |lineage: &Lineage| {
            let end = lineage.end_of(&replication.replid, replication.offset);
            end.is_none_or(|end| replication.offset > end)
        };
        if tails.lineage.as_ref().is_some_and(is_foreign) {
            return Some(
                "STALE the server's data is not from this journal: its replid is unknown".to_owned(),
            );
        }
        let age = self.context.config.stale_reads_max();
        let mut reached = tails
            .recent
            .iter()
            .rev()
            .filter(|(_, tail)| *tail <= replication.offset);
        let is_recent = reached.any(|(asked_at, _)| self.env.now().since(*asked_at) <= age);
        if !is_recent {
            return Some(format!(
                "STALE this replica may be more than {age:?} behind the journal"
            ));
        }
        let applied = applied_on(&self.status.settings.borrow(), run_id);
        let has_users =
            applied.is_some_and(|applied| self.env.now().since(applied.asked_at) <= age + USERS_GRACE);
        (!has_users).then(|| LACKS_USERS.to_owned())
    }
}

/// Polls the journal for ever, and keeps the tails that are at most --stale-reads-max-ms old.
pub(super) async fn follow_tails(context: Arc<CellContext>, sender: watch::Sender<RecentTails>) {
    let (env, age_max) = (&context.env, context.config.stale_reads_max());
    loop {
        let asked_at = env.now();
        if let Ok((journal, region)) = context.client.describe_with_region(RPC_DEADLINE).await {
            // A mirror's tail is older by its lag (R8).
            let lag = region.map_or(Some(Duration::ZERO), |region| region.own.lag);
            let current_at = lag.and_then(|lag| asked_at.since(BootTime::default()).checked_sub(lag));
            sender.send_modify(|tails| {
                tails
                    .recent
                    .extend(current_at.map(|at| (BootTime::new(at), journal.position.tail)));
                tails.recent.retain(|(at, _)| env.now().since(*at) <= age_max);
                if !tails.recent.is_empty() {
                    tails.known_at = asked_at;
                }
                tails.lineage = Some(journal.lineage);
            });
        }
        env.sleep((age_max / TAIL_SAMPLES).min(LINEAGE_EVERY)).await;
    }
}

/// Checks the server and publishes the result, while a client is subscribed or waits to subscribe.
pub(super) async fn check_for_subscribers(common: Arc<SharedState>) {
    loop {
        common.env.sleep(STATUS_EVERY).await;
        if !common.subscriber_status.is_closed()
            && let Err(error) = check_while_subscribed(&common).await
        {
            common.subscriber_status.send_modify(|status| {
                status.refusal = Some(format!("STALE a request to the server failed: {error}"));
                status.is_master = false;
                status.closings += 1;
            });
        }
    }
}

async fn check_while_subscribed(common: &SharedState) -> io::Result<()> {
    let (mut control, server) = connect_as_proxy(&common.context).await?;
    let (mut fresh_at, mut offset) = (common.env.now(), Offset::ZERO);
    while !common.subscriber_status.is_closed() {
        let reply = control.call(BARRIER, SUBSCRIBER_GRACE).await?;
        let refusal = common.refusal_reason(server.run_id, &reply);
        if refusal.is_none() {
            fresh_at = common.env.now();
        }
        let replication = reply.as_bytes().and_then(|text| parse_replication(text).ok());
        let is_master = replication.as_ref().is_some_and(|it| it.role == Role::Master);
        // A full sync takes the server back to a base, which is a snapshot of the data at an earlier offset. The server then delivers the
        // messages that were published after that base a second time. So disconnect the subscribers.
        let reloads = replication.is_some_and(|replication| {
            replication.offset < std::mem::replace(&mut offset, replication.offset)
                || replication.sync_in_progress
        });
        let closes = reloads || common.env.now().since(fresh_at) > SUBSCRIBER_GRACE;
        common.subscriber_status.send_modify(|status| {
            (status.refusal, status.is_master) = (refusal, is_master);
            status.closings += u64::from(closes);
        });
        common.env.sleep(STATUS_EVERY).await;
    }
    Ok(())
}
