//! Combines the responses of all nodes into the view that `redoubt status` shows. The JSON output is the serialized `View`.
//!
//! This module is pure. Each node describes the journal, and the descriptions may disagree. The view prefers a description that a quorum
//! has confirmed. Among equally confirmed descriptions, it prefers the leader's.

use super::archive::ArchiveView;
use super::region::RegionView;
use crate::connect::NodeResponse;
use crate::duration::ms;
use crate::failure::cause_of;
use crate::journal::list::Summary;
use crate::member::follows_word;
use crate::shards::list::DatasetView;
use redoubt_client::{
    Cell, ClientError, CompactionStatus, Description, NodeStatus, Reason, ReplicaReport, Survey, Writer,
    leader_among,
};
use redoubt_types::warning::texts;
use redoubt_types::{ArchiveStatus, Offset, WallTime};
use redoubt_verdict::{Level, Verdict};
use serde::Serialize;
use std::time::Duration;

/// The value of [`NodeView::follows`] for a node that the leader does not list.
const NO_MEMBER: &str = "no member";

/// The state of the cluster. Offsets are in bytes. Fields with `_ms` in their name are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct View {
    pub(crate) verdict: Verdict,
    /// Absent unless the journal has a mirror, or is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) region: Option<RegionView>,
    /// The journal's name. It is absent for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) journal: Option<String>,
    /// Absent if there are no named journals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) journals: Option<Summary>,
    /// The dataset of a shard, or all sharded datasets for `default`. Absent if there is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) datasets: Vec<DatasetView>,
    /// 32 hexadecimal digits; null before bootstrap.
    pub(crate) cluster: Option<String>,
    /// The leader's `host:port`.
    pub(crate) leader: Option<String>,
    /// The end of the last whole transaction.
    pub(crate) tail: Option<u64>,
    /// The end of the committed bytes, including those of an unfinished transaction.
    pub(crate) committed: Option<u64>,
    /// Whether a quorum confirms the tail.
    pub(crate) confirmed: bool,
    /// The txid of the last transaction, or 0 if there is none.
    pub(crate) txid: Option<u64>,
    /// The first offset that can be read.
    pub(crate) beginning: Option<u64>,
    /// The writer's epoch.
    pub(crate) epoch: Option<u64>,
    pub(crate) writer: Option<WriterView>,
    /// The replids so far, oldest first.
    pub(crate) lineage: Vec<StepView>,
    /// One node for each endpoint, followed by the members that are not among the endpoints.
    pub(crate) nodes: Vec<NodeView>,
    /// The replicas that replays have recently reported.
    pub(crate) replicas: Vec<ReplicaView>,
    /// Unsafe settings of replays. Each sentence begins with the replay's name.
    pub(crate) replay_warnings: Vec<String>,
    /// Absent unless a replay reports an archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) archive: Option<ArchiveView>,
    /// The base from which the editlogs continue, or null if there is none.
    pub(crate) base: Option<BaseView>,
    /// The compaction state that the leader reports, or null if no node reports one.
    #[serde(rename = "fold")]
    pub(crate) compaction: Option<CompactionView>,
    /// The cells that have recently reported to the leader, sorted by name.
    pub(crate) cells: Vec<CellView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct CellView {
    pub(crate) name: String,
    /// Its address for clients.
    pub(crate) address: String,
    /// Whether it is the writer.
    pub(crate) writes: bool,
    /// Its server's offset.
    pub(crate) offset: u64,
    /// The distance from `offset` to the tail.
    pub(crate) lag_bytes: Option<u64>,
    /// The reason that it can't take over, or null if it can.
    pub(crate) unfit: Option<String>,
    /// Whether it never takes over. `unfit` is then never null.
    pub(crate) is_read_replica: bool,
    /// Like `unfit`, but null for a read replica that is in order.
    pub(crate) fault: Option<String>,
    /// Its server's product and version.
    pub(crate) server: String,
    /// Its proxy's version and commit.
    pub(crate) version: Option<String>,
    /// The server settings that differ from those of the writer's server. Only settings that the journal does not replicate are compared.
    pub(crate) differs: Vec<String>,
    /// Its unsafe settings and other problems.
    pub(crate) warnings: Vec<String>,
    /// The age of its report.
    pub(crate) age_ms: u64,
    /// Whether the report is so old that the cell counts as dead.
    pub(crate) is_silent: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct BaseView {
    /// Its offset.
    pub(crate) at: u64,
    /// The size of its RDB.
    pub(crate) bytes: u64,
    pub(crate) keys: u64,
    /// The product and version of the server that wrote it.
    pub(crate) server: String,
    /// The nodes that hold the base, among those that answered.
    pub(crate) held_by: Vec<String>,
    /// The time since its last write was captured.
    pub(crate) age_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct CompactionView {
    /// `idle`, `wanted`, `folding` or `failed`.
    pub(crate) state: String,
    /// The replay that is compacting, or that compacted last.
    pub(crate) replay: String,
    /// The progress, or the reason for the failure.
    pub(crate) message: String,
    /// The size of the stream after the base.
    pub(crate) bytes_since_base: u64,
    /// The number of consecutive failed compactions.
    pub(crate) failures: u32,
    /// The running replicas whose data differs from the journal's.
    pub(crate) differing: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct WriterView {
    pub(crate) name: String,
    /// The holder id of its process, as 16 hexadecimal digits.
    pub(crate) holder: Option<String>,
    /// `held`, `lapsed`, `released` or `unknown` (only the leader knows whether a lease has lapsed).
    pub(crate) lease: &'static str,
    /// The time left on the lease, by the leader's clock.
    pub(crate) lease_remaining_ms: Option<u64>,
    /// How long the lease lasts after each renewal.
    pub(crate) lease_ms: u64,
    /// The time since the last renewal. It uses wall clocks, so it is for display only.
    pub(crate) renewed_ms_ago: u64,
    /// `none`, `starting`, `serving` or `released`. It is `none` until the writer has recorded a server for the current epoch.
    pub(crate) session_state: &'static str,
    /// The newest session.
    pub(crate) session: Option<SessionView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct SessionView {
    pub(crate) epoch: u64,
    /// The run_id of the server's process.
    pub(crate) run_id: String,
    /// The offset at which the server was promoted or resumed.
    pub(crate) at: u64,
    /// The server's product and version.
    pub(crate) server: String,
}

/// One replid of the lineage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct StepView {
    /// 40 hexadecimal digits.
    pub(crate) replid: String,
    /// The first offset written under it.
    pub(crate) from: u64,
    /// The epoch that introduced it, or null for the replid created at bootstrap.
    pub(crate) epoch: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct NodeView {
    /// The address at which it was queried.
    pub(crate) endpoint: String,
    pub(crate) name: Option<String>,
    /// Its node id, as 16 hexadecimal digits.
    pub(crate) node: Option<String>,
    /// `leader`, `follower`, `candidate`, `learner` or `not bootstrapped`.
    pub(crate) role: Option<String>,
    /// Its own tail.
    pub(crate) tail: Option<u64>,
    /// The end of the bytes that it knows to be committed.
    pub(crate) committed: Option<u64>,
    pub(crate) disk: Option<DiskView>,
    /// Its program's version.
    pub(crate) version: Option<String>,
    /// The leader's view of it: `level`, `lags`, `missing` or `no member`. Null if no leader answers.
    pub(crate) follows: Option<&'static str>,
    /// Whether it is reachable from other machines without TLS, so that anyone there can read and write the journal.
    pub(crate) is_open_to_all: bool,
    /// The reason that it did not answer.
    pub(crate) error: Option<String>,
    /// Whether it has answered for another cluster.
    #[serde(skip)]
    pub(crate) is_foreign: bool,
}

/// The state of a node's disk. The counters start at zero when the node's process starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct DiskView {
    /// `well`, `slow`, `low` (no space for data) or `full` (no space at all).
    pub(crate) condition: String,
    /// The number of reads that found corruption. The same damage may be counted repeatedly until it is repaired.
    pub(crate) rot_met: u64,
    /// The number of log ranges that were fetched from other nodes.
    pub(crate) ranges_repaired: u64,
    /// A node stores its vote and its identity in two copies each. This counts how often one copy was restored from the other.
    pub(crate) copies_mended: u64,
    /// The number of complete scrubs.
    pub(crate) passes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ReplicaView {
    /// The replay that feeds it.
    pub(crate) replay: String,
    /// Its `host:port`.
    pub(crate) address: String,
    /// `sync`, `online` or `waiting`. A server that is being adopted has `adopting` or `adopted`.
    pub(crate) state: String,
    /// The offset that it has acknowledged.
    pub(crate) acked: u64,
    /// The offset up to which the stream was sent to it.
    pub(crate) sent: u64,
    /// The distance from `acked` to the tail.
    pub(crate) lag_bytes: Option<u64>,
    /// The replid that its link was opened under.
    pub(crate) replid: String,
    /// The number of full syncs since the replay started.
    pub(crate) full_syncs: u64,
    /// The age of the report.
    pub(crate) age_ms: u64,
}

impl View {
    /// Combines the answers of all endpoints. `now` is this machine's wall time.
    pub(crate) fn of(survey: &Survey, now: WallTime) -> Self {
        let responses = &survey.responses;
        let statuses: Vec<_> = responses.iter().filter_map(|(_, s)| s.as_ref().ok()).collect();
        let cluster = statuses.iter().find_map(|s| s.identity.cluster);
        let best = best_node(responses);
        let region = best.and_then(|node| node.vitals.region.as_ref());
        let mut view = View {
            nodes: responses.iter().map(node).collect(),
            cluster: cluster.map(|c| c.to_string()),
            leader: leader(responses, &statuses),
            region: region.map(RegionView::of),
            ..View::default()
        };
        add_members(&mut view.nodes, &statuses);
        if let Some(description) = best.and_then(|node| node.description.as_ref()) {
            view.describe(description, now);
        }
        view.replicas = replicas(&statuses, view.tail);
        view.replay_warnings = statuses
            .iter()
            .flat_map(|s| &s.vitals.replay_warnings)
            .map(|(replay, warning)| format!("{replay}: {warning}"))
            .collect();
        view.replay_warnings.sort();
        view.replay_warnings.dedup();
        let archives = statuses.iter().filter_map(|s| s.vitals.archive.clone());
        view.archive = archives
            .reduce(ArchiveStatus::merge)
            .map(|status| ArchiveView::of(status, now));
        view.cells = cells(&statuses, &view);
        view.base = base(&statuses, now);
        view.compaction = statuses
            .iter()
            .find_map(|s| s.compaction.as_ref())
            .map(compaction_view);
        view
    }

    /// Describes the archive's last drill.
    pub(crate) fn drill(&self) -> Option<&str> {
        Some(&self.archive.as_ref()?.drill.as_ref()?.summary)
    }

    /// Returns the name of the cell that serves. A mirror has its role there.
    pub(crate) fn serving(&self) -> Option<&str> {
        match self.region.as_ref().filter(|region| !region.is_source()) {
            _ if self.verdict.level == Level::Down => None,
            Some(_) => Some("(mirror)"),
            None => self.writer.as_ref().map(|writer| writer.name.as_str()),
        }
    }

    /// Returns the members, or all nodes if no leader says which are members. The endpoints may still list a node that was replaced.
    pub(crate) fn members(&self) -> impl Iterator<Item = &NodeView> {
        let are_known = self.nodes.iter().any(|node| node.follows.is_some());
        let is_member = move |node: &&NodeView| !are_known || node.follows.is_some_and(|f| f != NO_MEMBER);
        self.nodes.iter().filter(is_member)
    }

    fn describe(&mut self, description: &Description, now: WallTime) {
        let position = &description.position;
        self.tail = Some(position.tail.get());
        self.committed = Some(position.pending_end.get());
        self.confirmed = description.confirmed;
        self.txid = Some(position.groups);
        self.beginning = Some(description.beginning.get());
        self.epoch = description.writer.epoch.map(|e| e.get());
        self.writer = self.epoch.map(|_| writer(description, now));
        let step = |s: &redoubt_types::LineageStep| StepView {
            replid: s.replid.to_string(),
            from: s.from.get(),
            epoch: s.epoch.map(|e| e.get()),
        };
        self.lineage = description.lineage.steps().map(step).collect();
    }
}

/// Returns the cells, each with the settings in which it differs from the writer.
fn cells(statuses: &[&NodeStatus], view: &View) -> Vec<CellView> {
    let reports = || statuses.iter().flat_map(|status| &status.cells);
    let holder = view.writer.as_ref().and_then(|w| w.holder.clone());
    let writes = |cell: &Cell| holder.as_ref() == Some(&cell.holder.to_string());
    let writer_settings = reports()
        .find(|(cell, _)| writes(cell))
        .map(|(cell, _)| &cell.settings)
        .filter(|settings| !settings.is_empty());
    let view_of = |(cell, age): &(Cell, Duration)| {
        let others = cell
            .settings
            .iter()
            .filter(|s| writer_settings.is_some_and(|settings| !settings.contains(s)));
        let details = &cell.details;
        CellView {
            name: cell.name.clone(),
            address: cell.address.clone(),
            writes: writes(cell),
            offset: cell.offset.get(),
            lag_bytes: view.tail.map(|tail| tail.saturating_sub(cell.offset.get())),
            unfit: Some(cell.unfit.clone()).filter(|why| !why.is_empty()),
            is_read_replica: details.is_read_replica,
            fault: details.fault(&cell.unfit).map(str::to_owned),
            server: cell.server.clone(),
            version: details.version.clone(),
            differs: others.cloned().collect(),
            warnings: texts(&details.warnings),
            is_silent: redoubt_verdict::is_silent(*age),
            age_ms: ms(*age),
        }
    };
    let mut cells: Vec<_> = reports().map(view_of).collect();
    cells.sort_by(|a, b| a.name.cmp(&b.name));
    cells
}

/// Returns the node that claims to lead. If no node does, returns the leader that the other nodes name, unless that leader was queried and
/// did not answer.
fn leader(responses: &[NodeResponse], statuses: &[&NodeStatus]) -> Option<String> {
    if let Some(leader) = leader_among(responses) {
        return Some(leader.identity.address.clone());
    }
    let is_silent = |address: &String| responses.iter().any(|(at, s)| at == address && s.is_err());
    let mut named = statuses.iter().filter_map(|s| s.leader.clone());
    named.find(|leader| !is_silent(leader))
}

/// Chooses the node whose description is shown. It prefers a confirmed description, then the leader's, then the one with the highest tail.
fn best_node(responses: &[NodeResponse]) -> Option<&NodeStatus> {
    let leader = leader_among(responses);
    responses
        .iter()
        .flat_map(|(_, status)| status)
        .max_by_key(|node| {
            let tail = node.description.as_ref().map(|journal| journal.position.tail);
            (node.confirmed().is_some(), leader == Some(*node), tail)
        })
}

/// Returns the newest base that any node knows of, and the nodes that hold it.
fn base(statuses: &[&NodeStatus], now: WallTime) -> Option<BaseView> {
    let described = || statuses.iter().filter_map(|s| s.description.as_ref());
    let base = described()
        .filter_map(|d| d.base.as_ref())
        .max_by_key(|b| b.at())?;
    let holds = described().filter(|d| d.holds_base && d.base.as_ref() == Some(base));
    Some(BaseView {
        at: base.at().get(),
        bytes: base.bytes,
        keys: base.keys,
        server: base.written_by().to_owned(),
        held_by: holds.map(|d| d.node_name.clone()).collect(),
        age_ms: now.ms().saturating_sub(base.captured.ms()),
    })
}

fn compaction_view(status: &CompactionStatus) -> CompactionView {
    CompactionView {
        state: status.state.clone(),
        replay: status.replay.clone(),
        message: status.message.clone(),
        bytes_since_base: status.bytes_since_base,
        failures: status.failures,
        differing: status.differing.clone(),
    }
}

fn writer(description: &Description, now: WallTime) -> WriterView {
    let writer = &description.writer;
    WriterView {
        name: writer.holder_name.clone(),
        holder: writer.holder.map(|h| h.to_string()),
        lease: match (writer.released, writer.lease_remaining) {
            (true, _) => "released",
            (false, None) => "unknown",
            (false, Some(Duration::ZERO)) => "lapsed",
            (false, Some(_)) => "held",
        },
        lease_remaining_ms: writer.lease_remaining.map(ms),
        lease_ms: ms(writer.lease),
        renewed_ms_ago: now.ms().saturating_sub(writer.renewed_wall.ms()),
        session_state: session_state(writer, description),
        session: writer.session.as_ref().map(|s| SessionView {
            epoch: s.epoch.get(),
            run_id: s.run_id.to_string(),
            at: s.at.get(),
            server: s.server.clone(),
        }),
    }
}

fn session_state(writer: &Writer, description: &Description) -> &'static str {
    if writer
        .session
        .as_ref()
        .is_none_or(|s| Some(s.epoch) != writer.epoch)
    {
        "none"
    } else if writer.released {
        "released"
    } else if redoubt_verdict::has_promoted(description) {
        "serving"
    } else {
        "starting"
    }
}

fn node((endpoint, status): &NodeResponse) -> NodeView {
    let endpoint = endpoint.clone();
    match status {
        Err(e) => NodeView {
            endpoint,
            error: Some(cause_of(e)),
            is_foreign: matches!(
                e,
                ClientError::Refused {
                    reason: Reason::WrongCluster,
                    ..
                }
            ),
            ..NodeView::default()
        },
        Ok(status) => NodeView {
            endpoint,
            name: Some(status.identity.name.clone()),
            node: Some(status.identity.node.to_string()),
            role: Some(status.role.clone()),
            tail: status.description.as_ref().map(|d| d.position.tail.get()),
            committed: status.description.as_ref().map(|d| d.position.pending_end.get()),
            disk: Some(DiskView {
                condition: status.disk.condition.clone(),
                rot_met: status.disk.rot_met,
                ranges_repaired: status.disk.ranges_repaired,
                copies_mended: status.disk.copies_mended,
                passes: status.disk.passes,
            }),
            version: Some(status.identity.version.clone()),
            follows: None,
            is_open_to_all: status.is_open_to_all,
            error: None,
            is_foreign: false,
        },
    }
}

/// Adds the leader's view of each member to `nodes`, and appends the members that are not among the endpoints.
fn add_members(nodes: &mut Vec<NodeView>, statuses: &[&NodeStatus]) {
    let member_states = statuses.iter().map(|s| &s.standings).max_by_key(|s| s.len());
    let Some(member_states) = member_states.filter(|s| !s.is_empty()) else {
        return;
    };
    for node in nodes.iter_mut().filter(|n| n.node.is_some()) {
        node.follows = Some(NO_MEMBER);
    }
    for member_state in member_states {
        let (member, id) = (&member_state.member, member_state.member.node.to_string());
        let is_this_member = |n: &NodeView| match &n.node {
            Some(node) => *node == id,
            None => n.endpoint == member.address,
        };
        // A node that has lost its data has a new id. It answers in the place of its former self, so it gets no second row.
        let is_wiped = |n: &NodeView| {
            n.name.as_ref() == Some(&member.name) && n.role.as_deref() == Some("not bootstrapped")
        };
        let follows = Some(follows_word(member_state));
        let row = nodes.iter().position(is_this_member);
        if let Some(row) = row.or(nodes.iter().position(is_wiped)) {
            nodes[row].follows = follows;
            nodes[row].name.get_or_insert_with(|| member.name.clone());
            continue;
        }
        nodes.push(NodeView {
            endpoint: member.address.clone(),
            name: Some(member.name.clone()),
            node: Some(id),
            role: Some(if member_state.votes { "follower" } else { "learner" }.to_owned()),
            follows,
            ..NodeView::default()
        });
    }
}

/// Returns the newest report about each replica. There may be several, because replays report to every node.
fn replicas(statuses: &[&NodeStatus], tail: Option<u64>) -> Vec<ReplicaView> {
    let mut reports: Vec<&(String, ReplicaReport, Duration)> =
        statuses.iter().flat_map(|s| &s.replicas).collect();
    reports.sort_by(|a, b| (&a.0, &a.1.address, a.2).cmp(&(&b.0, &b.1.address, b.2)));
    reports.dedup_by(|later, first| (&later.0, &later.1.address) == (&first.0, &first.1.address));
    let view = |(replay, report, age): &(String, ReplicaReport, Duration)| ReplicaView {
        replay: replay.clone(),
        address: report.address.clone(),
        state: report.state.clone(),
        acked: report.acked.get(),
        sent: report.sent.get(),
        lag_bytes: tail.map(|t| Offset::new(t).since(report.acked).unwrap_or(0)),
        replid: report.replid.to_string(),
        full_syncs: report.full_syncs,
        age_ms: ms(*age),
    };
    reports.into_iter().map(view).collect()
}

#[cfg(test)]
mod tests;
