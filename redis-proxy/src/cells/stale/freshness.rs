//! Decides whether the server is recent enough to be read.
//!
//! The age of its data follows from two values: the journal's tail, which a quorum confirms, and the server's offset. A server that has
//! reached a tail has every write that was acknowledged before the proxy asked for that tail.
//!
//! The proxy sends `INFO replication` together with each read, and checks that reply. A published message has no request, so the proxy
//! polls the server while there are subscribers. A server that is catching up delivers old messages again, so no client may subscribe until
//! it has finished.

use super::Common;
use super::connection::open;
use crate::cells::report::Seen;
use crate::upstream::fence::FENCE;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_resp::info::{Role, parse_replication};
use redoubt_resp::reply::Value;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, Lineage, Offset, RunId};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How many times the tail is sampled within the age limit.
const TAILS: u32 = 16;
/// The longest pause between two requests to the journal. After a takeover, reads are refused until the new replid is known.
const LINEAGE_EVERY: Duration = Duration::from_millis(100);
/// The pause between two checks of the server on behalf of subscribers.
const VERDICT_EVERY: Duration = Duration::from_millis(50);
/// How long the server may be stale before its subscribers are closed. An election or a takeover is shorter.
const SUBSCRIBERS_PATIENCE: Duration = Duration::from_secs(5);
pub(super) const IS_MASTER: &str = "STALE this cell's server is the master: connect to the proxy's own port";

/// The journal's recent responses.
#[derive(Default)]
pub(super) struct Tails {
    /// When the journal was asked, and where its tail was.
    recent: VecDeque<(BootTime, Offset)>,
    /// The newest lineage. If the server's replid is not in it, the server's offset refers to another journal (H26).
    lineage: Option<Lineage>,
}

/// The facts that a server's reply is compared with.
pub(super) struct Freshness {
    pub(super) env: Env,
    pub(super) replay: String,
    pub(super) age_max: Duration,
    pub(super) server: watch::Receiver<Seen>,
    pub(super) tails: watch::Receiver<Tails>,
}

/// The result of the latest check on behalf of subscribers.
#[derive(Clone, Debug, Default)]
pub(super) struct Verdict {
    /// The error for a client that wants to subscribe.
    pub(super) refusal: Option<String>,
    /// How many times all subscribers had to be closed.
    pub(super) closings: u64,
}

impl Freshness {
    /// Returns the error for a client if the process `run_id` may not be read. `said` is its reply to `INFO replication`.
    pub(super) fn refuses(&self, run_id: RunId, said: &Value) -> Option<String> {
        if let Some(error) = said.as_error() {
            return Some(error.to_owned());
        }
        let Some(held) = said.as_bytes().and_then(|text| parse_replication(text).ok()) else {
            return Some("STALE the server does not say what it holds".to_owned());
        };
        if held.role == Role::Master {
            return Some(IS_MASTER.to_owned());
        }
        let master = held
            .master_host
            .zip(held.master_port)
            .map(|(host, port)| format!("{host}:{port}"));
        if !held.link_up || master.as_ref() != Some(&self.replay) {
            return Some("STALE the server is not fed by this cell's replay now".to_owned());
        }
        let server = self.server.borrow();
        if server.run_id != Some(run_id) || !server.unfit.is_empty() {
            let why = Some(&*server.unfit)
                .filter(|why| !why.is_empty())
                .unwrap_or("it was just started");
            return Some(format!("STALE the server's data may not be the journal's: {why}"));
        }
        let tails = self.tails.borrow();
        let is_foreign = |lineage: &Lineage| lineage.steps().all(|step| step.replid != held.replid);
        if tails.lineage.as_ref().is_some_and(is_foreign) {
            return Some("STALE the journal does not know the server's replid".to_owned());
        }
        let reached = tails.recent.iter().rev().find(|(_, tail)| *tail <= held.offset);
        let is_recent = reached.is_some_and(|(asked, _)| self.env.now().since(*asked) <= self.age_max);
        (!is_recent).then(|| {
            format!(
                "STALE this replica may lack what was written more than {:?} ago",
                self.age_max
            )
        })
    }
}

/// Polls the journal for ever, and keeps the tails that are at most `age_max` old.
pub(super) async fn follow_tails(env: Env, client: Client, age_max: Duration, told: watch::Sender<Tails>) {
    loop {
        let asked = env.now();
        if let Ok(journal) = client.describe(RPC_DEADLINE).await {
            told.send_modify(|tails| {
                tails.recent.push_back((asked, journal.position.tail));
                tails.recent.retain(|(at, _)| env.now().since(*at) <= age_max);
                tails.lineage = Some(journal.lineage);
            });
        }
        env.sleep((age_max / TAILS).min(LINEAGE_EVERY)).await;
    }
}

/// Checks the server and publishes the result, while a client is subscribed or waits to subscribe.
pub(super) async fn judge_for_subscribers(common: Arc<Common>) {
    loop {
        common.env.sleep(VERDICT_EVERY).await;
        if !common.verdicts.is_closed()
            && let Err(error) = judge_while_needed(&common).await
        {
            common.verdicts.send_modify(|verdict| {
                verdict.refusal = Some(format!("STALE the server can't be asked: {error}"));
                verdict.closings += 1;
            });
        }
    }
}

async fn judge_while_needed(common: &Common) -> io::Result<()> {
    let (mut control, run_id) = open(common).await?;
    let (mut fresh_at, mut offset) = (common.env.now(), Offset::ZERO);
    while !common.verdicts.is_closed() {
        let said = control.call(FENCE, SUBSCRIBERS_PATIENCE).await?;
        let refusal = common.freshness.refuses(run_id, &said);
        if refusal.is_none() {
            fresh_at = common.env.now();
        }
        let held = said.as_bytes().and_then(|text| parse_replication(text).ok());
        // A full sync begins at a base, and repeats the messages after it.
        let reloads = held.is_some_and(|held| {
            held.offset < std::mem::replace(&mut offset, held.offset) || held.sync_in_progress
        });
        let closes = reloads || common.env.now().since(fresh_at) > SUBSCRIBERS_PATIENCE;
        common.verdicts.send_modify(|verdict| {
            verdict.refusal = refusal;
            verdict.closings += u64::from(closes);
        });
        common.env.sleep(VERDICT_EVERY).await;
    }
    Ok(())
}
