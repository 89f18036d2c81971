//! Recovers a node while its cells keep their endpoints, and later chooses between the old cluster and the recovered one.

use super::{calm_since, disturb, writes};
use crate::check::history::Token;
use crate::check::record::{Failure, read_writes};
use crate::cluster::admin::{DEADLINE, client_of, repeat};
use crate::cluster::programs::DIR;
use crate::cluster::recover::Guards;
use crate::cluster::{Cell, Cluster, Node};
use crate::faults::power_off;
use crate::machine::process::Pid;
use crate::machine::random::Random;
use crate::machine::{self, clock};
use crate::simulation::fail;
use redoubt_types::JournalName;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

pub(super) const MISTAKES: &str = "a node is recovered beside a healthy quorum";
pub(super) const CREATES_AGAIN: &str = "a journal is created again after a recovery";
pub(super) const KEEPS_OLD: &str = "the old cluster is kept";
pub(super) const KEEPS_RECOVERED: &str = "the recovered cluster is kept";

/// The old quorum elects a leader within this time.
const ELECTION: Duration = Duration::from_secs(3);

/// A node shows the last warning of a stopped replay for 10 s.
const WARNINGS_LAST: Duration = Duration::from_secs(11);

/// The true state of the other nodes, which the administrator takes for lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Others {
    GoOn,
    ReturnLater,
    AreDestroyed,
}

#[derive(Clone, Default)]
pub(super) struct Recovered {
    /// The nodes of the cluster that the administrator keeps. At first that is the recovered node.
    kept: Vec<Node>,
    /// The nodes that run on a new disk, and are no members yet.
    empty: Vec<Node>,
    started_at: Duration,
    /// The writes that a healthy quorum has acknowledged while the node was down. The administrator's choice clears them.
    missed: BTreeMap<JournalName, BTreeSet<Token>>,
    /// The writes that each server held when the other nodes were destroyed.
    on_servers: Vec<(&'static Cell, Option<Pid>, BTreeSet<Token>)>,
}

fn update(cluster: &Cluster, change: impl FnOnce(&mut Recovered)) {
    change(cluster.administrator.recovery.lock().get_or_insert_default());
}

pub(crate) fn has_happened(cluster: &Cluster) -> bool {
    cluster.administrator.recovery.lock().is_some()
}

/// Returns the nodes that the administrator gives to `redoubt member`, once there has been a recovery.
pub(crate) fn kept_nodes(cluster: &Cluster) -> Option<Vec<String>> {
    let kept = cluster.administrator.recovery.lock().as_ref()?.kept.clone();
    Some(kept.into_iter().map(Node::address).collect())
}

fn all_cells(cluster: &Cluster) -> Vec<&'static Cell> {
    Vec::from_iter(cluster.journals.get().into_iter().flat_map(|it| it.cells.get()))
}

/// Recovers `node`. The lost nodes return after `meanwhile`.
pub(crate) async fn recover(
    cluster: &Cluster,
    node: Node,
    random: &mut Random,
    meanwhile: impl Future<Output = ()>,
) {
    let state = random.pick(&[Others::GoOn, Others::ReturnLater, Others::AreDestroyed]);
    let others = Vec::from_iter(cluster.members().get().into_iter().filter(|other| *other != node));
    tracing::info!("{} stops, and the other nodes: {state:?}", node.name);
    node.retire();
    let stopped_at = clock::now();
    cluster.env.sleep(random.millis(128..=4095)).await;
    let steps = async {
        follow_the_manual(cluster, node, (state, &others), stopped_at, random).await;
        meanwhile.await;
    };
    if state == Others::GoOn {
        return steps.await;
    }
    others.iter().for_each(|other| power_off(cluster, other.host));
    disturb(cluster, steps).await;
    others.iter().for_each(|other| other.host.power_on());
}

async fn follow_the_manual(
    cluster: &Cluster,
    node: Node,
    (state, others): (Others, &[Node]),
    stopped_at: Duration,
    random: &mut Random,
) {
    let (env, journals) = (&cluster.env, cluster.journals.get());
    // The administrator may forget a host.
    let stopped = Vec::from_iter(all_cells(cluster).into_iter().filter(|_| random.one_in(2)));
    let programs = || stopped.iter().flat_map(|cell| [cell.proxy, cell.replay]);
    programs().for_each(|program| program.retire());
    // In three mistakes of four, the command can't reach the other nodes.
    let reaches = state != Others::GoOn || random.one_in(4);
    if random.one_in(3) && !(reaches && state == Others::GoOn) {
        let files = node.disk.get().files;
        let named = files.paths().into_iter();
        named
            .filter(|path| path.starts_with(Path::new(DIR).join("journals")))
            .for_each(|path| files.lose(&path));
    }
    let asked_at = clock::now();
    let guards = if reaches {
        Guards::BasesAndMembers
    } else {
        Guards::Bases
    };
    let Some(recovered) = cluster.make_new_cluster(node, guards).await else {
        programs().chain([node.0]).for_each(|program| program.release());
        return tracing::info!("the recovery is given up");
    };
    if reaches && calm_since(cluster) < asked_at.saturating_sub(ELECTION) {
        fail(&format!(
            "a node is recovered although the others answer: {}",
            node.name
        ));
    }
    cluster.administrator.has_consented.set(true);
    *cluster.administrator.lacks_fence.lock() |= recovered.survivor.began_as.is_none();
    machine::count("a node is recovered");
    let missed = |name: &JournalName| writes::acknowledged(cluster, name, (stopped_at, Duration::MAX));
    update(cluster, |it| {
        (it.kept, it.started_at) = (vec![node], clock::now());
        if state == Others::GoOn {
            machine::count(MISTAKES);
            it.missed = journals
                .iter()
                .map(|it| (it.name.clone(), missed(&it.name)))
                .collect();
        } else if state == Others::AreDestroyed {
            others.iter().for_each(|other| other.disk.set(cluster.new_disk()));
            let held = |cell: &'static Cell| (cell, cell.server.pid(), writes::on_server(cell));
            (it.empty, it.on_servers) = (
                others.to_vec(),
                all_cells(cluster).into_iter().map(held).collect(),
            );
        }
    });
    node.release();
    let client = |name: &JournalName| client_of(env, vec![node.address()], name);
    for name in journals.iter().map(|journal| &journal.name) {
        if !name.is_default() && !recovered.named.contains(name) {
            let nodes = client(&JournalName::default());
            cluster.delete_journal(nodes.clone(), name).await;
            cluster.create_journal_at(nodes, name).await;
            machine::count(CREATES_AGAIN);
        }
        if state == Others::AreDestroyed {
            writes::note_destruction(cluster, name, || client(name), Duration::ZERO).await;
        }
    }
    programs().for_each(|program| program.release());
}

/// Checks that no writer lacks the writes of a quorum that has been healthy, and in reach, since before the recovery.
pub(super) fn check_no_cell_has_left(cluster: &Cluster, name: &JournalName, writers: &[BTreeSet<Token>]) {
    let recovery = cluster.administrator.recovery.lock();
    if let Some(Recovered {
        missed, started_at, ..
    }) = &*recovery
        && calm_since(cluster) < started_at.saturating_sub(ELECTION)
        && let Some(missed) = missed.get(name)
        && writers.iter().any(|writer| !missed.is_subset(writer))
    {
        fail(&format!("a cell leaves a healthy quorum: one of {name}"));
    }
}

/// Returns the writes that only destroyed disks and a server have held, if that server still runs.
pub(super) fn on_surviving_servers(cluster: &Cluster) -> BTreeSet<Token> {
    let servers = cluster
        .administrator
        .recovery
        .get()
        .unwrap_or_default()
        .on_servers;
    let surviving = servers
        .into_iter()
        .filter(|(cell, pid, _)| cell.server.pid() == *pid);
    surviving.flat_map(|(.., writes)| writes).collect()
}

/// Empties the nodes of the cluster that the administrator gives up, and lets them join the other one. `message` names the old nodes.
pub(super) async fn choose(cluster: &'static Cluster, keeps_old: bool, message: &str) {
    let Recovered { kept, empty, .. } = cluster.administrator.recovery.get().unwrap_or_default();
    let mut old = cluster.members().get();
    old.retain(|node| !kept.contains(node) && !empty.contains(node));
    // An old node's own warning names that node's whole cluster, and the address of a recovered node.
    if !old
        .iter()
        .any(|node| message.starts_with(&format!("Node {}:", node.name)))
    {
        old.retain(|node| message.contains(&node.address()));
    }
    if old.is_empty() {
        fail(&format!("a verdict names a cluster that is gone: {message}"));
    }
    let (winners, losers) = if keeps_old { (old, kept) } else { (kept, old) };
    tracing::info!(
        "the administrator keeps the {} cluster",
        if keeps_old { "old" } else { "recovered" }
    );
    machine::count(if keeps_old { KEEPS_OLD } else { KEEPS_RECOVERED });
    update(cluster, |it| {
        it.kept = if keeps_old {
            cluster.members().get()
        } else {
            winners
        };
        it.missed.clear();
    });
    disturb(cluster, async {
        losers.iter().for_each(|node| node.retire());
        for node in &losers {
            save_directory(cluster, *node).await;
            node.disk.set(cluster.new_disk());
            node.release();
        }
        for node in losers {
            match keeps_old {
                true => cluster.replace_member(node).await,
                false => admit(cluster, node).await,
            }
        }
        for cell in all_cells(cluster) {
            cell.proxy.kill();
            cell.replay.kill();
        }
        cluster.env.sleep(WARNINGS_LAST).await;
    })
    .await;
}

/// Adds the nodes that have got a new disk.
pub(super) async fn add_empty_nodes(cluster: &Cluster) {
    let empty = cluster.administrator.recovery.get().unwrap_or_default().empty;
    for node in empty.into_iter().filter(|node| node.host.is_on()) {
        admit(cluster, node).await;
    }
}

async fn admit(cluster: &Cluster, node: Node) {
    cluster.admit(node).await;
    update(cluster, |it| {
        it.empty.retain(|empty| *empty != node);
        it.kept.push(node);
    });
}

/// Reads the writes in a stopped node's directory, with a node of its own that runs on a copy.
async fn save_directory(cluster: &'static Cluster, node: Node) {
    let (env, saved) = (&cluster.env, &cluster.administrator.saved);
    let copy = cluster.add_node_on(cluster.new_host("copy").0, node.name.clone());
    copy.hold();
    copy.disk.get().copy_from(&node.disk.get());
    saved.lock().extend(writes::in_files(&copy.disk.get(), ""));
    let Some(recovered) = cluster.make_new_cluster(copy, Guards::None).await else {
        return;
    };
    copy.release();
    for name in recovered.named.into_iter().chain([JournalName::default()]) {
        let read = || async {
            let client = client_of(env, vec![copy.address()], &name);
            let journal = Some(client.describe(DEADLINE).await?).filter(|it| it.confirmed);
            let journal = journal.ok_or(Failure::from("the node has not started"))?;
            read_writes(&client, &journal, journal.beginning).await
        };
        let writes = repeat(env, "read a kept directory", read).await;
        saved.lock().extend(writes);
    }
    copy.retire();
}
