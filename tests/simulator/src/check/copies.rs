//! Checks that the nodes, the bases, the servers and the archive all hold the journal that the director has recorded.

use super::history::List;
use super::record::{is_unreplicated, read_base};
use super::{SETTLE_BOUND, eventually, in_time};
use crate::cluster::admin::DEADLINE;
use crate::cluster::adoption::{ADOPTED_LIST, ADOPTED_USER};
use crate::cluster::bucket::LOSES_OBJECTS;
use crate::cluster::clients::QUEUE;
use crate::cluster::sentinel::master_named_by;
use crate::cluster::users::repeat_unanswered;
use crate::cluster::{Cell, Cluster, Journal, Node};
use crate::machine;
use crate::simulation::fail;
use redoubt_archive::Contents;
use redoubt_client::{Client, ClientConfig, TailEvent};
use redoubt_env::Env;
use redoubt_server_model::Dataset;
use redoubt_types::Offset;
use std::time::Duration;

/// How long an archiver waits for an unreachable node before it leaves a gap.
const GAP_WAIT: Duration = Duration::from_secs(600);

pub(crate) async fn check(cluster: &Cluster, journal: &Journal) {
    let (env, client) = (&cluster.env, &journal.client(&cluster.env));
    let tail = eventually(env, SETTLE_BOUND, || async {
        let described = client.describe(DEADLINE).await;
        let described = described.map_err(|error| format!("the journal can't be described: {error}"))?;
        let tail = described.confirmed.then_some(described.position.tail.get());
        tail.ok_or("the journal's tail is not confirmed".to_owned())
    });
    let tail = tail.await;
    let has_tail = || async {
        let end = journal.record.lock().end();
        (end >= tail)
            .then_some(())
            .ok_or(format!("a reader does not reach the tail: {end} of {tail}"))
    };
    eventually(env, SETTLE_BOUND, has_tail).await;
    check_history(journal, tail);
    for cell in journal.cells.get() {
        eventually(env, SETTLE_BOUND, || async { check_server(journal, cell, tail) }).await;
        eventually(env, SETTLE_BOUND, || check_replid(client, cell)).await;
        if cluster.setup.extras.has_sentinel {
            eventually(env, SETTLE_BOUND, || check_sentinel(env, journal, cell)).await;
        }
    }
    eventually(env, SETTLE_BOUND, || async {
        let repeated = repeat_unanswered(env, journal).await;
        repeated.ok_or("a change of a user can't be repeated".to_owned())
    })
    .await;
    eventually(env, SETTLE_BOUND, || async { check_users(journal) }).await;
    for node in journal.members.get() {
        eventually(env, SETTLE_BOUND, || check_node(cluster, journal, node, tail)).await;
    }
    eventually(env, SETTLE_BOUND, || check_bases(client, journal)).await;
    if cluster.setup.has_archiver {
        let is_delayed = || async {
            match check_archive(cluster, journal, tail).await {
                Err(_) if archiver_waits_before_a_gap(client).await => Ok(true),
                checked => checked.map(|()| false),
            }
        };
        if eventually(env, SETTLE_BOUND, is_delayed).await {
            eventually(env, GAP_WAIT + SETTLE_BOUND, || {
                check_archive(cluster, journal, tail)
            })
            .await;
        }
    }
}

/// Whether the archiver has stopped at an offset that only some members have trimmed. The others may not be among its endpoints.
pub(super) async fn archiver_waits_before_a_gap(client: &Client) -> bool {
    let responses = client.status().await;
    let statuses = || responses.iter().filter_map(|(_, status)| status.as_ref().ok());
    let beginnings = || statuses().filter_map(|status| Some(status.description.as_ref()?.beginning));
    let partly_trimmed = beginnings().min()..beginnings().max();
    let mut reports = statuses().flat_map(|status| &status.replicas);
    reports.any(|(_, report, _)| report.state == "failing" && partly_trimmed.contains(&Some(report.sent)))
}

fn check_history(journal: &Journal, tail: u64) {
    let record = journal.record.lock();
    let last = record
        .dataset_at(tail.max(record.start))
        .unwrap_or_else(|why| fail(&format!("the journal ends inside a transaction: {why}")));
    let contents = |dataset: &Dataset, list: List| dataset.list(list.0, list.key().as_bytes());
    let queued = [0, 1].map(|db| last.list(db, QUEUE.as_bytes())).concat();
    journal
        .history
        .lock()
        .check_queue(&queued)
        .unwrap_or_else(|message| fail(&message));
    let (adopted, kept) = (journal.adopted.get(), last.list(0, ADOPTED_LIST.as_bytes()).len());
    if kept < adopted {
        fail(&format!(
            "an adopted write is lost: the journal has {kept} of {adopted}"
        ));
    }
    // After a trim, the record may begin later than the recovery. The check then can't distinguish inherited tokens from foreign tokens,
    // and counts all tokens as inherited.
    let inherited = record
        .inherited
        .map(|offset| record.dataset_at(offset).unwrap_or(last.clone()));
    let inherited = |list| {
        inherited
            .as_ref()
            .map_or(0, |dataset| contents(dataset, list).len())
    };
    let verdict = journal
        .history
        .lock()
        .check(|list| contents(&last, list), inherited);
    verdict.unwrap_or_else(|message| fail(&message));
}

/// Compares a dataset with the journal at `offset`.
pub(crate) fn compare(journal: &Journal, name: &str, offset: u64, dataset: &Dataset) -> Result<(), String> {
    let expected = journal.record.lock().dataset_at(offset);
    let expected =
        expected.map_err(|why| format!("a copy differs from the journal: {name} is at {offset}: {why}"))?;
    match dataset.clone().without(is_unreplicated).difference(&expected) {
        Some(difference) => Err(format!(
            "a copy differs from the journal: {name} at {offset}: {difference}"
        )),
        None => Ok(()),
    }
}

fn check_server(journal: &Journal, cell: &Cell, tail: u64) -> Result<(), String> {
    let server = cell.model.get().ok_or("a server has not started")?;
    let offset = server.offset();
    if offset < tail {
        return Err(format!(
            "a server does not catch up: {} is at {offset} of {tail}",
            cell.name
        ));
    }
    compare(journal, &cell.server.name, offset, &server.dataset())
}

/// Checks that the servers have the same users (H32).
fn check_users(journal: &Journal) -> Result<(), String> {
    let servers = journal
        .cells
        .get()
        .into_iter()
        .filter_map(|cell| cell.model.get());
    let mut users = Vec::from_iter(servers.map(|server| server.passwords()));
    users.dedup();
    match &users[..] {
        [_, _, ..] => Err(format!("the servers' users differ: {users:?}")),
        [users] if journal.adopted.get() > 0 && users.iter().all(|(name, _)| name != ADOPTED_USER) => {
            Err(format!("an adopted user is lost: the servers have {users:?}"))
        }
        _ => Ok(()),
    }
}

/// Checks that a server has the journal's last replid (H15). With an earlier replid, its next connection would need a full sync.
async fn check_replid(client: &Client, cell: &Cell) -> Result<(), String> {
    let described = client.describe(DEADLINE).await;
    let last = described.ok().map(|journal| journal.lineage.last().replid);
    match last == cell.model.get().map(|server| server.replid()) {
        true => Ok(()),
        false => Err(format!("a server keeps an old replid: {}", cell.name)),
    }
}

async fn check_sentinel(env: &Env, journal: &Journal, cell: &Cell) -> Result<(), String> {
    let named = master_named_by(env, journal, cell)
        .await
        .map(|master| master.name.clone());
    match named == super::facts::newest_grant(journal.id).map(|(_, serving)| serving) {
        true => Ok(()),
        false => Err(format!(
            "a Sentinel port names another master: {} names {named:?}",
            cell.name
        )),
    }
}

/// Reads the stream from `from`, and compares it with the record. Returns the offset at which the stream ends.
async fn compare_stream(
    env: &Env,
    client: &Client,
    journal: &Journal,
    name: &str,
    from: Offset,
) -> Result<u64, String> {
    let (mut tail, mut end) = (client.tail(from, false), from.get());
    loop {
        let next = in_time(
            env,
            &format!("a copy can't be read: {name} is silent"),
            tail.next(),
        )
        .await;
        match next.map_err(|error| format!("a copy can't be read: {name}: {error}"))? {
            TailEvent::Entry(entry)
                if !journal.record.lock().agrees_with(entry.start.get(), &entry.bytes) =>
            {
                fail(&format!(
                    "a copy differs from the journal: {name} at {}",
                    entry.start
                ));
            }
            TailEvent::Entry(entry) => end = entry.start.get() + entry.bytes.len() as u64,
            TailEvent::End => return Ok(end),
            TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
        }
    }
}

async fn check_node(cluster: &Cluster, journal: &Journal, node: Node, tail: u64) -> Result<(), String> {
    let (env, name, address) = (&cluster.env, &node.name, node.address());
    let client = journal.client_at(env, node);
    let described = client.describe_node(&address, false).await;
    let described = described.map_err(|error| format!("a node does not come back: {name}: {error}"))?;
    if described.position.tail.get() < tail {
        return Err(format!(
            "a node does not catch up: {name} is at {} of {tail}",
            described.position.tail
        ));
    }
    if described.base.is_some() && !described.holds_base {
        return Err(format!("a node does not get the base: {name}"));
    }
    super::bounds::check_trim(&cluster.setup, name, &described)?;
    compare_stream(env, &client, journal, name, described.beginning)
        .await
        .map(drop)
}

async fn check_bases(client: &Client, journal: &Journal) -> Result<(), String> {
    let unreadable = |error| format!("a base can't be read: {error}");
    for base in client.bases().await.map_err(unreadable)?.0 {
        if base.name.at.get() >= journal.record.lock().start {
            let (dataset, _) = read_base(client, &base).await.map_err(unreadable)?;
            compare(journal, "a base", base.name.at.get(), &dataset)?;
            machine::count("a base is compared");
        }
    }
    Ok(())
}

async fn check_archive(cluster: &Cluster, journal: &Journal, tail: u64) -> Result<(), String> {
    let (env, archive) = (
        &cluster.env,
        cluster.archive.journal_archive(journal.id, &journal.name),
    );
    let unreadable = |error| format!("the archive can't be read: {error}");
    let contents = Contents::list(&archive).await.map_err(unreadable)?;
    let end = contents.last.end.at;
    if end.get() < tail {
        return Err(format!("the archive does not catch up: it is at {end} of {tail}"));
    }
    if let Some(obstacle) = contents.obstacle(&archive).await.map_err(unreadable)? {
        return Err(format!("the archive does not restore: {obstacle}"));
    }
    let kept = journal.client(env).settings(DEADLINE).await;
    if contents.settings(&archive).await.ok()
        != Some(kept.map_err(|error| format!("the settings can't be read: {error}"))?)
    {
        return Err("the archive does not restore: it lacks the users".to_owned());
    }
    // After a loss, only the newest moment must be restorable.
    let has_lost = machine::counts().contains_key(LOSES_OBJECTS);
    if !has_lost {
        let verified = redoubt_archive::verify(env, &archive, None, drop).await;
        if let Some(damage) = verified.map_err(unreadable)?.damage.first() {
            fail(&format!("the archive is damaged: {damage}"));
        }
        if machine::counts().contains_key("a lost object is uploaded again") {
            fail("the archive had a hole, although the store has lost nothing");
        }
    }
    let served = redoubt_archive::serve(env, archive).await.map_err(unreadable)?;
    let config = ClientConfig {
        endpoints: vec![redoubt_archive::ENDPOINT.to_owned()],
        ..journal.client_config()
    };
    let client = Client::new(served, config);
    let from = match has_lost {
        true => contents.bases.last().map_or(Offset::ZERO, |base| base.at()),
        // The nodes may trim the journal while the archiver is down. The archive then has a gap, and reports it.
        false => contents
            .last
            .gaps
            .last()
            .map_or(Offset::ZERO, |gap| gap.to)
            .max(contents.beginning.at),
    };
    if compare_stream(env, &client, journal, "the archive", from).await? < tail {
        return Err("the archive does not catch up: its stream ends early".to_owned());
    }
    machine::count("an archive is compared");
    check_bases(&client, journal).await
}
