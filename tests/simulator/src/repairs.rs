//! Sends writes that the stream does not reproduce, and checks that the replays or the printed remedies mend them (H36).
//!
//! The other checks ignore the keys of these writes. These rules apply instead:
//!
//! 1. After the faults, the journal comes to replay without a failure, and to have the same such keys as the master.
//! 2. Each replica has the journal's keys. Only a former master may still have its own key, until a comparison or a repair reloads it.
//! 3. An acknowledged write is in the journal if its master has served until the end.
//! 4. A write is in the journal, in a saved file or on its server, if the verdict has named it while its master served. Only the end of
//!    that server's process excuses its loss.
//! 5. No automatic repair takes data from a deposed master: once a later master has served without a write, no other server gets it.

mod remedies;

use crate::check::record::{UNREPLICATED, is_unreplicated, read_base};
use crate::check::{SETTLE_BOUND, eventually, facts};
use crate::cluster::admin::DEADLINE;
use crate::cluster::programs::DIR;
use crate::cluster::{Cell, Cluster, Journal, PROXY_PORT, Shared};
use crate::machine::process::Pid;
use crate::machine::{self, clock};
use crate::simulation::fail;
use bytes::Bytes;
use redoubt_resp_client::Connection;
use redoubt_server_model::{Dataset, UNREPLICATED_SCRIPT};
use redoubt_verdict::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) use remedies::follow_remedies;

pub(crate) const KEPT: &str = "a repair keeps an unreplicated write";
pub(crate) const SAVED: &str = "an unreplicated write is in a saved file";
const LEFT_BEHIND: &str = "a later master serves without an unreplicated write";
/// The replays pause between their attempts, and each fault may have doubled that pause.
const REPAIR_BOUND: Duration = Duration::from_secs(300);
const WATCH_EVERY: Duration = Duration::from_millis(100);

/// An acknowledged write.
#[derive(Clone)]
struct Write {
    key: Bytes,
    journal: &'static Journal,
    cell: &'static Cell,
    server: Option<Pid>,
    /// The grant of its master, and the master's offset after the write.
    grant: Option<(Duration, String)>,
    offset: u64,
}

#[derive(Default)]
pub(crate) struct Repairs {
    writes: Shared<Vec<Write>>,
    /// The keys that the verdict has named while their master served.
    named: Shared<BTreeSet<Bytes>>,
}

fn keys_in(dataset: &Dataset) -> BTreeSet<Bytes> {
    let keys = dataset.keys().into_iter().map(|(_, key)| key);
    keys.filter(|key| is_unreplicated(key)).collect()
}

fn keys_on(cell: &Cell) -> BTreeSet<Bytes> {
    (cell.model.get()).map_or_else(BTreeSet::new, |server| keys_in(&server.dataset()))
}

/// Returns the cell of the newest grant, if its server is a master.
fn master_of(journal: &Journal) -> Option<&'static Cell> {
    let (_, name) = facts::newest_grant(journal.id)?;
    let is_master = |cell: &&Cell| cell.name == name && cell.model.get().is_some_and(|it| it.is_master());
    journal.cells.get().into_iter().find(is_master)
}

/// Sends the write with this `number` to the serving cell. If it `fails`, a later command of the same script fails on replicas.
pub(crate) async fn write(
    cluster: &Cluster,
    journal: &'static Journal,
    number: usize,
    fails: bool,
) -> Option<()> {
    let (env, cell, grant) = (&cluster.env, master_of(journal)?, facts::newest_grant(journal.id));
    let (key, source) = (
        format!("{UNREPLICATED}{number}"),
        format!("{UNREPLICATED}{number}:source"),
    );
    let command: &[&str] = match fails {
        true => &["EVAL", UNREPLICATED_SCRIPT, "2", &source, &key],
        false => &["EVAL", UNREPLICATED_SCRIPT, "1", &key],
    };
    let (address, server) = (format!("{}:{PROXY_PORT}", cell.host.ip()), cell.server.pid());
    let call = async {
        Connection::new(env.net().connect(&address).await?, 4096)
            .call(command)
            .await
    };
    env.timeout(DEADLINE, call).await.ok()?.ok()?.as_int()?;
    let (key, offset) = (Bytes::from(key), cell.model.get()?.offset());
    // Another cell may have taken over meanwhile.
    if keys_on(cell).contains(&key) && grant == facts::newest_grant(journal.id) {
        cluster.repairs.writes.lock().push(Write {
            key,
            journal,
            cell,
            server,
            grant,
            offset,
        });
    }
    Some(())
}

/// Notes the writes that a problem of `journal` names.
fn note_problem(cluster: &Cluster, journal: &Journal, kind: Kind, message: &str) {
    for write in cluster.repairs.writes.get() {
        let is_named = message.contains(&format!("\"{}\"", write.key.escape_ascii()));
        if is_named && write.grant == facts::newest_grant(journal.id) && master_of(journal).is_some() {
            machine::count(match kind {
                Kind::FailedCommand => "the verdict names a failed command",
                _ => "the verdict names a differing key",
            });
            cluster.repairs.named.lock().insert(write.key);
        }
    }
}

/// Replays the journal from its newest base. Returns the keys of these writes, and the offset of the last repair.
async fn keys_in_journal(cluster: &Cluster, journal: &Journal) -> Result<(BTreeSet<Bytes>, u64), String> {
    let (client, unreadable) = (journal.client(&cluster.env), |error| {
        format!("the journal can't be read: {error}")
    });
    let described = client.describe(DEADLINE).await.map_err(unreadable)?;
    let ((mut dataset, mut db), from) = match &described.base {
        Some(base) => (
            read_base(&client, base).await.map_err(unreadable)?,
            base.at().get(),
        ),
        None => Default::default(),
    };
    // The record follows the journal a moment later.
    cluster.env.sleep(Duration::from_millis(200)).await;
    let replayed = (journal
        .record
        .lock()
        .stream_in(from..described.position.tail.get()))
    .and_then(|stream| dataset.apply_stream(&mut db, stream));
    replayed.map_err(|why| {
        format!(
            "the remedies leave the journal unreplayable: {}: {why}",
            journal.name
        )
    })?;
    let repair = described.base.and_then(|base| base.repair());
    Ok((keys_in(&dataset), repair.map_or(0, |it| it.at.get())))
}

/// Checks the first rule.
async fn check_master(cluster: &Cluster, journal: &Journal) -> Result<(BTreeSet<Bytes>, u64), String> {
    let (kept, repaired_at) = keys_in_journal(cluster, journal).await?;
    match master_of(journal).map(keys_on) {
        Some(keys) if keys == kept => Ok((kept, repaired_at)),
        keys => Err(format!(
            "the remedies leave the master different: {} has {kept:?}, and its master {keys:?}",
            journal.name
        )),
    }
}

/// Checks the fifth rule, for ever.
pub(crate) async fn watch_deposed_masters(cluster: &'static Cluster) {
    // For each write, the journal's tail when each later grant was first seen. A longer journal shows that the grant's master serves.
    let mut tails = BTreeMap::new();
    let (mut left_behind, mut is_legitimate) = (BTreeSet::new(), BTreeSet::new());
    loop {
        cluster.env.sleep(WATCH_EVERY).await;
        for Write {
            key,
            journal,
            cell,
            grant,
            ..
        } in cluster.repairs.writes.get()
        {
            let (newest, tail) = (facts::newest_grant(journal.id), facts::committed_tail(journal.id));
            if newest == grant || is_legitimate.contains(&key) {
                continue;
            }
            // The write's own server may become the master again.
            if newest.as_ref().is_some_and(|(_, name)| *name == cell.name) {
                is_legitimate.insert(key);
                continue;
            }
            let mut others = journal.cells.get();
            others.retain(|other| other.name != cell.name && keys_on(other).contains(&key));
            if let Some(other) = others.first() {
                if left_behind.contains(&key) {
                    fail(&format!(
                        "a repair takes a deposed master's data: {} has {key:?} of {}",
                        other.server.name, cell.server.name
                    ));
                }
                is_legitimate.insert(key);
                continue;
            }
            let serves = tail > *tails.entry((key.clone(), newest)).or_insert(tail);
            if serves && master_of(journal).is_some() && left_behind.insert(key) {
                machine::count(LEFT_BEHIND);
            }
        }
    }
}

/// Checks that the verdict on `journal` names neither a fault nor a standby that has skipped a command.
async fn check_verdict(cluster: &Cluster, journal: &Journal) -> Result<(), String> {
    let survey = cluster.monitor.next_survey().await;
    let mut problems = survey.problems.get(&journal.name).into_iter().flatten();
    let left = problems.find(|it| {
        matches!(it.kind, Kind::FailedCommand | Kind::MasterDiffers)
            || it.message.contains("failed on the server")
    });
    left.map_or(Ok(()), |it| {
        Err(format!(
            "a fault is not repaired: {}: {}",
            journal.name, it.message
        ))
    })
}

/// Waits for the first rule. Call it when the last fault has ended.
pub(crate) async fn wait_for_repairs(cluster: &Cluster) {
    let began = clock::now();
    for journal in cluster.journals.get() {
        eventually(&cluster.env, REPAIR_BOUND, || check_master(cluster, journal)).await;
        eventually(&cluster.env, REPAIR_BOUND, || check_verdict(cluster, journal)).await;
    }
    tracing::info!(
        "every journal equals its master after {:.3?}",
        clock::now() - began
    );
}

/// Checks the first four rules.
pub(crate) async fn check(cluster: &Cluster, journal: &Journal) {
    let mut writes = cluster.repairs.writes.get();
    writes.retain(|write| std::ptr::eq(write.journal, journal));
    let kept = eventually(&cluster.env, SETTLE_BOUND, || async {
        let (kept, repaired_at) = check_master(cluster, journal).await?;
        for cell in journal.cells.get() {
            let keys = keys_on(cell);
            // A write without an answer has an unknown offset and cell.
            let may_be_own = |key: &Bytes| match writes.iter().find(|write| write.key == *key) {
                Some(write) => write.cell.name == cell.name && repaired_at <= write.offset,
                None => true,
            };
            if !keys.is_superset(&kept) || !keys.difference(&kept).all(may_be_own) {
                return Err(format!(
                    "a server outlives a repair: {} has {keys:?}, and the journal {kept:?}",
                    cell.server.name
                ));
            }
        }
        Ok(kept)
    });
    let kept = kept.await;
    for Write {
        key,
        cell,
        server,
        grant,
        ..
    } in writes
    {
        if kept.contains(&key) {
            machine::count(KEPT);
        } else if grant == facts::newest_grant(journal.id) {
            fail(&format!(
                "an unreplicated write is lost although its master serves: {key:?}"
            ));
        } else if is_saved(cell, &key) {
            machine::count(SAVED);
        } else if cluster.repairs.named.lock().contains(&key)
            && server == cell.server.pid()
            && !keys_on(cell).contains(&key)
        {
            fail(&format!(
                "an unreplicated write is in no saved file: {key:?} of {}",
                cell.server.name
            ));
        }
    }
}

fn is_saved(cell: &Cell, key: &Bytes) -> bool {
    [cell.proxy, cell.replay].iter().any(|program| {
        let files = program.disk.get().files;
        let is_aside =
            |path: &std::path::PathBuf| path.to_string_lossy().starts_with(&format!("{DIR}/aside-"));
        let contents = files
            .paths()
            .into_iter()
            .filter(is_aside)
            .filter_map(|path| files.contents(&path));
        let mut datasets = contents.filter_map(|rdb| Dataset::from_rdb(&rdb).ok());
        datasets.any(|(dataset, _)| keys_in(&dataset).contains(key))
    })
}
