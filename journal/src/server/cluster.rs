//! Serves `redoubt.v1.Cluster`: a node's identity, bootstrap and status.

use super::authorize::is_open_to_all;
use super::cells::Cells;
use super::journal::describe;
use super::replicas::ReplicaReports;
use super::request::{check, meant};
use super::responses::{invalid, refusal};
use crate::host::catalog::{member_to_wire, seed_from_wire};
use crate::raft::{JournalCopy, MemberHealth};
use crate::storage::DiskTally;
use crate::verify::{Found, live};
use futures_util::stream::{self, BoxStream, StreamExt};
use redoubt_proto::{cluster_id, node_id, replid, v1};
use redoubt_types::Offset;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};
use tonic::{Request, Response, Status};
use v1::Reason;

/// The maximum number of findings that a check queues for its caller.
const CHECK_EVENT_QUEUE_MAX: usize = 16;
/// How long `Status` waits for a quorum's confirmation.
const CONFIRM_WITHIN: Duration = Duration::from_millis(500);

pub(crate) struct ClusterService {
    node: Arc<JournalCopy>,
    replica_reports: Arc<ReplicaReports>,
    cells: Arc<Cells>,
    /// The counts of disk damage and repairs from before this copy was last opened.
    earlier_counters: DiskTally,
    /// A lock that allows one check at a time.
    checking: Arc<Mutex<()>>,
}

fn check_event(found: Found) -> v1::CheckResponse {
    use v1::check_response::Found as Wire;
    v1::CheckResponse {
        found: Some(match found {
            Found::Read { bytes, of } => Wire::Read(v1::CheckRead { bytes, of }),
            Found::Damage(description) => Wire::Damage(description),
            Found::Unchecked(why) => Wire::Unchecked(why),
            Found::Chain(chain) => Wire::Chain(chain.get()),
        }),
    }
}

impl ClusterService {
    pub(crate) fn new(
        node: Arc<JournalCopy>,
        replica_reports: Arc<ReplicaReports>,
        cells: Arc<Cells>,
        earlier_counters: DiskTally,
    ) -> Self {
        ClusterService {
            node,
            replica_reports,
            cells,
            earlier_counters,
            checking: Arc::default(),
        }
    }

    fn disk_status(&self) -> v1::DiskStatus {
        let counters = self.earlier_counters + self.node.disk_counters();
        v1::DiskStatus {
            condition: self.node.condition().name().to_owned(),
            rot_met: counters.rot_met,
            ranges_repaired: counters.ranges_repaired,
            copies_mended: counters.copies_mended,
            passes: counters.passes,
        }
    }

    fn compaction_status(&self) -> v1::FoldStatus {
        let (bytes_since_base, _) = self.node.since_base();
        let schedule = self.node.compaction_schedule();
        let (replay, message) = schedule.last();
        v1::FoldStatus {
            state: schedule.state().to_owned(),
            replay: replay.to_owned(),
            message: message.to_owned(),
            bytes_since_base,
            failures: schedule.failures(),
            differing: self.replica_reports.differing(self.node.env(), &schedule),
        }
    }

    pub(crate) fn identity(&self) -> v1::IdentifyResponse {
        let identity = self.node.identity();
        let seed = identity.cluster.as_ref();
        v1::IdentifyResponse {
            node_id: identity.node.get(),
            name: identity.name.clone(),
            address: self.node.config().address.clone(),
            cluster_id: seed.map(|s| s.cluster.to_string()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            // Return the seed (the first replid and members) that was stored at bootstrap. A node that joined later has no seed.
            replid: seed
                .filter(|s| !s.members.is_empty())
                .map(|s| s.replid.to_string()),
            members: seed
                .map(|s| s.members.iter().map(member_to_wire).collect())
                .unwrap_or_default(),
        }
    }
}

fn encode_member_health(s: MemberHealth) -> v1::MemberStanding {
    v1::MemberStanding {
        member: Some(v1::Member {
            node_id: s.node.get(),
            name: s.peer.name,
            address: s.peer.address,
        }),
        votes: s.votes,
        lacks_entries: s.lacks,
        heard_ms_ago: s.heard.map(|d| d.as_millis() as u64),
    }
}

impl ClusterService {
    pub(crate) async fn check(
        &self,
        request: Request<v1::CheckRequest>,
    ) -> Result<Response<BoxStream<'static, Result<v1::CheckResponse, Status>>>, Status> {
        let r = request.into_inner();
        let check_guard = self.checking.clone().try_lock_owned();
        let refused = match (check(&self.node, "", &r.journal), check_guard) {
            (Err(refused), _) => refused,
            (_, Err(_)) => refusal(Reason::NotReady, "it is being checked already"),
            (Ok(()), Ok(check_guard)) => {
                let (found, events) = mpsc::channel(CHECK_EVENT_QUEUE_MAX);
                let until = Offset::new(r.until);
                let task = self.node.env().spawn(live(self.node.clone(), until, found));
                let events = stream::unfold(
                    (events, task, check_guard),
                    |(mut events, task, check_guard)| async move {
                        let found = events.recv().await?;
                        Some((Ok(check_event(found)), (events, task, check_guard)))
                    },
                );
                return Ok(Response::new(events.boxed()));
            }
        };
        let refused = v1::CheckResponse {
            found: Some(v1::check_response::Found::Refused(refused)),
        };
        Ok(Response::new(stream::iter([Ok(refused)]).boxed()))
    }

    pub(crate) async fn bootstrap(
        &self,
        request: Request<v1::BootstrapRequest>,
    ) -> Result<Response<v1::BootstrapResponse>, Status> {
        let refused = match seed_from_wire(&request.into_inner()) {
            Err(e) => Some(invalid(e)),
            Ok(seed) => self
                .node
                .bootstrap(seed)
                .await
                .err()
                .map(|why| refusal(Reason::WrongCluster, why)),
        };
        Ok(Response::new(v1::BootstrapResponse { refused }))
    }

    pub(crate) async fn join(
        &self,
        request: Request<v1::JoinRequest>,
    ) -> Result<Response<v1::JoinResponse>, Status> {
        let r = request.into_inner();
        let joined = async {
            let read = || {
                Ok((
                    cluster_id("cluster_id", &r.cluster_id)?,
                    replid("replid", &r.replid)?,
                    node_id("node_id", r.node_id)?,
                ))
            };
            let (cluster, replid, node) = read().map_err(invalid)?;
            let joined = self.node.join(cluster, replid, node).await;
            joined.map_err(|why| refusal(Reason::WrongCluster, why))
        };
        let refused = joined.await.err();
        Ok(Response::new(v1::JoinResponse { refused }))
    }

    pub(crate) async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        if meant(&request.get_ref().journal) != self.node.journal().as_str() {
            // This node has no copy of that journal.
            return Ok(Response::new(v1::StatusResponse {
                identity: Some(v1::IdentifyResponse {
                    cluster_id: None,
                    replid: None,
                    members: Vec::new(),
                    ..self.identity()
                }),
                role: "not bootstrapped".to_owned(),
                ..Default::default()
            }));
        }
        // Use a short timeout, so that a node that lags or has no leader is reported as such quickly.
        let confirmed = self.node.env().timeout(CONFIRM_WITHIN, self.node.confirm()).await;
        let confirmed = confirmed.is_ok_and(|confirmed| confirmed.is_ok());
        let members = self.node.members().into_iter();
        Ok(Response::new(v1::StatusResponse {
            identity: Some(self.identity()),
            role: self.node.role().to_owned(),
            leader: self.node.leader(),
            description: describe(&self.node, confirmed),
            members: members
                .map(|(id, peer)| v1::Member {
                    node_id: id.get(),
                    name: peer.name,
                    address: peer.address,
                })
                .collect(),
            replicas: self.replica_reports.recent_reports(self.node.env()),
            disk: Some(self.disk_status()),
            fold: (self.node.role() == "leader").then(|| self.compaction_status()),
            standings: self
                .node
                .standings()
                .into_iter()
                .map(encode_member_health)
                .collect(),
            // Cells report only to the leader, so any reports on another node are outdated.
            cells: match self.node.role() {
                "leader" => self.cells.all(self.node.env().now()),
                _ => Vec::new(),
            },
            is_open_to_all: is_open_to_all(self.node.config()),
            replay_warnings: self.replica_reports.warnings(self.node.env()),
        }))
    }
}
