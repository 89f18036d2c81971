//! Serves `redoubt.v1.Cluster`: a node's identity, bootstrap and status.

use super::authorize::is_open_to_all;
use super::journal::describe;
use super::request::meant;
use super::responses::{invalid, refusal};
use crate::ResponseStream;
use crate::catalog::{member_to_wire, seed_from_wire};
use crate::members::MemberHealth;
use crate::open_copy::OpenCopy;
use crate::verify::{Found, live};
use futures_util::stream::{self, StreamExt};
use redoubt_proto::{cluster_id, node_id, replid, v1};
use redoubt_types::Offset;
use redoubt_types::warning::{Topic, Warning};
use std::time::Duration;
use tokio::sync::mpsc;
use v1::Reason;
use v1::check_response::Found as Wire;

/// The maximum number of findings that a check queues for its caller.
const CHECK_EVENT_QUEUE_MAX: usize = 16;
/// How long `Status` waits for a quorum's confirmation.
const CONFIRM_WITHIN: Duration = Duration::from_millis(500);

fn encode_finding(found: Found) -> Wire {
    match found {
        Found::Read { bytes, of } => Wire::Read(v1::CheckRead { bytes, of }),
        Found::Damage(description) => Wire::Damage(description),
        Found::Unchecked(why) => Wire::Unchecked(why),
        Found::Chain(chain) => Wire::Chain(chain.get()),
    }
}

fn encode_member_health(s: MemberHealth) -> v1::MemberStanding {
    v1::MemberStanding {
        member: Some(s.peer.to_wire(s.node.get())),
        votes: s.votes,
        lacks_entries: s.lacks,
        heard_ms_ago: s.heard.map(|d| d.as_millis() as u64),
    }
}

impl OpenCopy {
    fn disk_status(&self) -> v1::DiskStatus {
        let counters = self.disk_counters();
        v1::DiskStatus {
            condition: self.copy.condition().name().to_owned(),
            rot_met: counters.rot_met,
            ranges_repaired: counters.ranges_repaired,
            copies_mended: counters.copies_mended,
            passes: counters.passes,
        }
    }

    /// Returns the warning that replays run, but none offers to compact.
    fn lack_of_offers(&self) -> Option<Warning> {
        let now = self.copy.env().now();
        // The writer of a journal without cells makes its own bases.
        let is_lacking = !self.cells.all(now).is_empty() && self.copy.compaction_schedule().lacks_offers(now);
        let remedy = "Set `compact = \"on\"` for one redoubt-replay of this journal, and restart it.";
        is_lacking.then(|| Warning::new(Topic::Compaction, "no replay offers to compact", remedy))
    }

    /// Returns the reason why no replay can compact. Only the leader knows it.
    pub(super) fn compaction_obstacle(&self) -> Option<Warning> {
        self.lack_of_offers()
            .or_else(|| self.copy.compaction_schedule().obstacle().cloned())
    }

    fn compaction_status(&self) -> v1::FoldStatus {
        let (bytes_since_base, _) = self.copy.since_base();
        let no_offer = self.lack_of_offers().map(|warning| warning.to_string());
        let schedule = self.copy.compaction_schedule();
        let (replay, message) = match &no_offer {
            Some(text) => ("", text.as_str()),
            None => schedule.last(),
        };
        v1::FoldStatus {
            state: schedule.state().to_owned(),
            replay: replay.to_owned(),
            message: message.to_owned(),
            bytes_since_base,
            failures: schedule.failures(),
            differing: self.replica_reports.differing(self.copy.env(), &schedule),
        }
    }

    pub(crate) fn identity(&self) -> v1::IdentifyResponse {
        let identity = self.copy.identity();
        let seed = identity.cluster.as_ref();
        v1::IdentifyResponse {
            node_id: identity.node.get(),
            name: identity.name.clone(),
            address: self.copy.config().address.clone(),
            cluster_id: seed.map(|s| s.cluster.to_string()),
            version: redoubt_types::version::full().to_owned(),
            // Return the seed (the first replid and members) that was stored at bootstrap. A node that joined later has no seed.
            replid: seed
                .filter(|s| !s.members.is_empty())
                .map(|s| s.replid.to_string()),
            members: seed
                .map(|s| s.members.iter().map(member_to_wire).collect())
                .unwrap_or_default(),
        }
    }

    pub(crate) fn check_files(&self, r: &v1::CheckRequest) -> ResponseStream<v1::CheckResponse> {
        let response = |found| Ok(v1::CheckResponse { found: Some(found) });
        let refuse = |refused| stream::iter([response(Wire::Refused(refused))]).boxed();
        if let Err(refused) = self.check("", &r.journal) {
            return refuse(refused);
        }
        let Ok(check_guard) = self.checking.clone().try_lock_owned() else {
            let why = "another check of this node's files is already running";
            return refuse(refusal(Reason::NotReady, why));
        };
        let (found, events) = mpsc::channel(CHECK_EVENT_QUEUE_MAX);
        let until = Offset::new(r.until);
        let task = self.copy.env().spawn(live(self.copy.clone(), until, found));
        let findings = stream::unfold(
            (events, task, check_guard),
            |(mut events, task, check_guard)| async move {
                let found = events.recv().await?;
                Some((encode_finding(found), (events, task, check_guard)))
            },
        );
        findings.map(response).boxed()
    }

    pub(crate) async fn bootstrap(&self, r: &v1::BootstrapRequest) -> Result<(), v1::Refusal> {
        let bootstrapped = self.copy.bootstrap(seed_from_wire(r).map_err(invalid)?).await;
        bootstrapped.map_err(|why| refusal(Reason::WrongCluster, why))
    }

    pub(crate) async fn join(&self, r: &v1::JoinRequest) -> Result<(), v1::Refusal> {
        let cluster = cluster_id("cluster_id", &r.cluster_id).map_err(invalid)?;
        let replid = replid("replid", &r.replid).map_err(invalid)?;
        let id = node_id("node_id", r.node_id).map_err(invalid)?;
        let joined = self.copy.join(cluster, replid, id).await;
        joined.map_err(|why| refusal(Reason::WrongCluster, why))
    }

    pub(crate) async fn status(
        &self,
        r: &v1::StatusRequest,
        known: Option<v1::KnownSteps>,
    ) -> v1::StatusResponse {
        if meant(&r.journal) != self.copy.journal().as_str() {
            // This node has no copy of that journal.
            return v1::StatusResponse {
                identity: Some(v1::IdentifyResponse {
                    cluster_id: None,
                    replid: None,
                    members: Vec::new(),
                    ..self.identity()
                }),
                role: "not bootstrapped".to_owned(),
                ..Default::default()
            };
        }
        let (copy, env) = (&self.copy, self.copy.env());
        // Use a short timeout, so that a node that lags or has no leader is reported as such quickly.
        let confirmed = env.timeout(CONFIRM_WITHIN, copy.confirm()).await;
        let confirmed = confirmed.is_ok_and(|confirmed| confirmed.is_ok());
        let cluster_id = copy.consensus.public_cluster().map(|cluster| cluster.to_string());
        let members = copy.members().into_iter();
        let writer = copy.state().admission.writer().map(|writer| writer.holder);
        v1::StatusResponse {
            identity: Some(v1::IdentifyResponse {
                cluster_id,
                ..self.identity()
            }),
            role: copy.role().to_owned(),
            leader: copy.leader(),
            description: describe(copy, confirmed, known),
            members: members.map(|(id, peer)| peer.to_wire(id.get())).collect(),
            replicas: self.replica_reports.recent_reports(env),
            disk: Some(self.disk_status()),
            fold: copy.consensus.is_leader().then(|| self.compaction_status()),
            standings: copy.standings().into_iter().map(encode_member_health).collect(),
            // Cells report only to the leader, so any reports on another node are outdated.
            cells: match copy.consensus.is_leader() {
                true => self.cells.all_beside(writer, env.now()),
                false => Vec::new(),
            },
            is_open_to_all: is_open_to_all(copy.config()),
            replay_warnings: self.replica_reports.warning_texts(env),
        }
    }
}
