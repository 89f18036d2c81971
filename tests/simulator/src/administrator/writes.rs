//! Writes through each cell, and finds out in the end what has become of each acknowledged write.

use super::{journals, recovery};
use crate::check::durable;
use crate::check::history::{List, Outcome, Token};
use crate::check::record::{Failure, read_writes};
use crate::cluster::admin::{DEADLINE, repeat};
use crate::cluster::clients::{self, connect};
use crate::cluster::{Cell, Cluster, Journal};
use crate::machine::disk::Disk;
use crate::machine::{self, clock, random};
use crate::simulation::fail;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_server_model::Dataset;
use redoubt_shards::Slots;
use redoubt_types::{JournalName, Offset};
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const SAVED: &str = "a lost write is in a saved file";

const LIST: List = List(0, 0);
/// A master that has acknowledged a write within this time counts as a writer.
pub(super) const RECENT: Duration = Duration::from_secs(2);

/// Starts a client for each cell of `journal`.
pub(crate) fn add(cluster: &'static Cluster, journal: &'static Journal) {
    for cell in journal.cells.get() {
        clients::start(cluster, "client", |env| async move {
            let mut random = random::sequence(("writes", &cell.name));
            loop {
                let _any_end = write(&env, journal, cell, random.millis(128..=511)).await;
                env.sleep(random.millis(128..=511)).await;
            }
        });
    }
}

/// Pushes a token after each `pause`, until a write fails.
async fn write(env: &Env, journal: &Journal, cell: &Cell, pause: Duration) -> Option<()> {
    let mut connection = connect(env, cell).await?;
    loop {
        let token = journal.history.lock().begin_write(&[LIST], clock::now());
        let command = ["RPUSH", &LIST.key(), &token.to_string()];
        let Ok(Ok(Value::Int(position))) = env.timeout(DEADLINE, connection.call(&command)).await else {
            return None;
        };
        durable::check(token, "an acknowledgement");
        let (at, positions) = (clock::now(), vec![position as usize]);
        journal
            .history
            .lock()
            .end_write(token, Outcome::Acknowledged { at, positions });
        env.sleep(pause).await;
    }
}

/// Returns the writes to the journals of this `name` that began from `began` on, and were acknowledged by `time`.
pub(super) fn acknowledged(
    cluster: &Cluster,
    name: &JournalName,
    (began, time): (Duration, Duration),
) -> BTreeSet<Token> {
    let same = cluster.journals.get().into_iter().filter(|it| it.name == *name);
    let all = same.flat_map(|journal| journal.history.lock().acknowledged());
    let chosen = all.filter(|(_, during)| during.start >= began && during.end <= time);
    chosen.map(|(token, _)| token).collect()
}

pub(super) fn on_server(cell: &Cell) -> BTreeSet<Token> {
    let running = cell.model.get().filter(|_| cell.server.pid().is_some());
    let dataset = running.map(|server| server.dataset()).unwrap_or_default();
    Token::listed_in(&dataset, Slots::all()).collect()
}

/// Returns the writes in the RDB files of `disk` whose names begin with `prefix`.
pub(super) fn in_files(disk: &Disk, prefix: &str) -> BTreeSet<Token> {
    let paths = disk.files.paths().into_iter().filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(prefix) && name.ends_with(".rdb")
    });
    let datasets = paths.filter_map(|path| Dataset::from_rdb(&disk.files.contents(&path)?).ok());
    datasets
        .flat_map(|(dataset, _)| Vec::from_iter(Token::listed_in(&dataset, Slots::all())))
        .collect()
}

pub(super) async fn in_journal(env: &Env, client: &Client) -> Result<BTreeSet<Token>, Failure> {
    let journal = client.describe(DEADLINE).await?;
    if !journal.confirmed {
        return Err("no quorum confirms the tail".into());
    }
    env.timeout(3 * DEADLINE, read_writes(client, &journal, Offset::ZERO))
        .await?
}

/// Returns the datasets of the masters that take writes to the journals of this `name`. A replaced master does not count, because its
/// successor has all its acknowledged writes.
pub(super) fn writers(cluster: &Cluster, name: &JournalName) -> Vec<BTreeSet<Token>> {
    let now = clock::now();
    let recent = acknowledged(cluster, name, (now.saturating_sub(RECENT), now));
    let same = cluster.journals.get().into_iter().filter(|it| it.name == *name);
    let cells = same.flat_map(|journal| journal.cells.get());
    let masters = cells.filter(|cell| cell.model.get().is_some_and(|server| server.is_master()));
    let mut datasets = Vec::from_iter(masters.map(on_server));
    datasets.sort_by_key(|dataset| std::cmp::Reverse(dataset.intersection(&recent).count()));
    let mut unexplained = recent;
    datasets.retain(|dataset| {
        let before = unexplained.len();
        unexplained.retain(|token| !dataset.contains(token));
        unexplained.len() < before
    });
    datasets
}

/// Notes that a fault has destroyed the disks of the journals of this `name`, except those of `survivor`. The destroyed disks keep the
/// writes that were acknowledged by `kept_until`.
pub(crate) async fn note_destruction(
    cluster: &Cluster,
    name: &JournalName,
    survivor: impl Fn() -> Client,
    kept_until: Duration,
) {
    let (env, kept) = (
        &cluster.env,
        acknowledged(cluster, name, (Duration::ZERO, kept_until)),
    );
    let same = cluster.journals.get().into_iter().filter(|it| it.name == *name);
    let begun = BTreeSet::from_iter(same.flat_map(|journal| journal.history.lock().begun()));
    let read = || async { in_journal(env, &survivor()).await };
    let held = repeat(env, "read the survivor", read).await;
    let mut destroyed = cluster.administrator.destroyed.lock();
    destroyed.extend(&(&begun - &held) - &kept);
}

pub(super) fn check_service(cluster: &Cluster, since: Duration) -> Result<(), String> {
    for (_, Journal { name, .. }) in journals(cluster) {
        if acknowledged(cluster, name, (since, Duration::MAX)).is_empty() {
            return Err(format!("the service does not come back: {name} is well"));
        }
    }
    Ok(())
}

/// Checks that all journals of one name and their servers have the same writes, and that each other acknowledged write is in a saved file.
pub(super) async fn check(cluster: &Cluster) -> Result<(), String> {
    let (env, administrator) = (&cluster.env, &cluster.administrator);
    let all_cells = || cluster.journals.get().into_iter().flat_map(|it| it.cells.get());
    for (_, journal) in journals(cluster) {
        let (mut kept, mut is_first) = (BTreeSet::new(), true);
        for (_, same) in journals(cluster)
            .into_iter()
            .filter(|(_, it)| it.name == journal.name)
        {
            let own = in_journal(env, &same.client(env)).await;
            let own = own.map_err(|error| format!("the journal can't be read: {error}"))?;
            if !std::mem::take(&mut is_first) && own != kept && !administrator.are_independent.get() {
                return Err(format!(
                    "a mirror differs from its source: both {} are well",
                    same.name
                ));
            }
            if let Some(cell) = same.cells.get().into_iter().find(|cell| on_server(cell) != own) {
                return Err(format!("a copy differs from the journal: {}", cell.server.name));
            }
            kept.extend(own);
        }
        let mut saved = administrator.saved.get();
        for cell in all_cells() {
            saved.extend(
                [cell.proxy, cell.replay]
                    .iter()
                    .flat_map(|it| in_files(&it.disk.get(), "aside-")),
            );
        }
        let destroyed = &administrator.destroyed.get() - &recovery::on_surviving_servers(cluster);
        let lost = &acknowledged(cluster, &journal.name, (Duration::ZERO, Duration::MAX)) - &kept;
        for token in &lost - &destroyed {
            match (administrator.has_consented.get(), saved.contains(&token)) {
                (false, _) => fail(&format!("an acknowledged write is lost without consent: {token}")),
                (true, false) => fail(&format!("a lost write is in no saved file: {token}")),
                (true, true) => machine::count(SAVED),
            }
        }
    }
    Ok(())
}
