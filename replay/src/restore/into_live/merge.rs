//! Brings back the writes that a saved server holds and the journal lacks. It is a three-way merge of the saved file, the journal's dataset
//! at their fork, and the target. A key that the saved server has changed is written only while the target still has the fork's value.

use super::changes::Changes;
use super::compare::{self, State, Verdict};
use super::error::GiveError;
use super::fork::{self, Evidence};
use super::options::Existing;
use super::outcome::Outcome;
use super::rdb_file::{Key, RdbFile};
use super::router::Request;
use super::session::{LiveRestore, Progress};
use super::touched;
use crate::compact::holds_replaced_values;
use crate::config::{REBUILD_CONFIRM_DEADLINE, ScratchConfig};
use crate::restore::dataset::{RestoreError, make_dataset_at};
use crate::restore::point::{MomentError, locate};
use crate::source::Moment;
use redoubt_client::{Client, Description};
use redoubt_env::net::BoxFuture;
use redoubt_rdb::{KeyName, Summary};
use redoubt_resp::reply::Value;
use redoubt_shards::{Slots, slot_of};
use redoubt_types::{Db, Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The most keys in one transaction. In a cluster, they also share a slot.
const KEYS_AT_ONCE: usize = 64;

/// A key that the saved server has changed.
struct Change {
    /// A deleted key has no value here.
    key: Key,
    fork: Option<State>,
    saved: Option<State>,
    /// A shard deletes the keys of the slots that it gives away. Such a key must not be deleted at its new owner.
    may_have_moved: bool,
    /// The journal has written the key too, even if it has the fork's value again.
    is_touched: bool,
}

impl LiveRestore {
    /// Merges the RDB file `saved`, which continues an earlier history of `journal`, into the target. `fork` is needed only if the
    /// journal does not know the file's replid. The call is safe to repeat.
    ///
    /// # Errors
    /// When the file is damaged, holds nothing beyond the journal, or is not known to be from its history. The target is then unchanged.
    /// Also when the dataset of the fork can't be built, or the target refuses a key or stays unavailable.
    pub fn merge<'a>(
        &'a mut self,
        saved: &'a Path,
        (journal, fork): (&'a Client, Option<Moment>),
        scratch: &'a ScratchConfig,
        progress: &'a (dyn Fn(String) + Send + Sync),
    ) -> BoxFuture<'a, Result<Outcome, RestoreError>> {
        Box::pin(async move {
            progress(format!("checking {}", saved.display()));
            let summary = self.check_file(saved).await?;
            let name = saved.file_name().unwrap_or_default().to_string_lossy();
            if holds_replaced_values(&name) && summary.repl_id.is_none() {
                return Ok(self.merge_replaced_values(saved, progress).await?);
            }
            let Some((replid, at)) = summary.repl_id.zip(summary.repl_offset) else {
                let why = "names no replication id and offset. Save the server with `redis-cli --rdb FILE`";
                return Err(self.unfit_source(saved, why));
            };
            let (own, named) = self.describe_with_fork(journal, fork).await?;
            let fork = fork::of_file((&own.lineage, own.position.tail), (&name, replid, at), named);
            let is_covered = own
                .lineage
                .end_of(&replid, own.position.tail)
                .is_some_and(|end| at <= end);
            let fork = match fork {
                Ok(fork) => fork,
                // A former master may hold a write that its stream does not reproduce (H36).
                Err(_)
                    if is_covered
                        && self
                            .differs_at(&summary, (journal, at), scratch, progress)
                            .await? =>
                {
                    (at, Evidence::Replids)
                }
                Err(why) => return Err(self.unfit_source(saved, &why)),
            };
            self.merge_file((saved, saved), (journal, fork), scratch, progress)
                .await
        })
    }

    /// Like [`LiveRestore::merge`], for the writes in `other`: the same journal in another cluster. Messages call that journal `name`.
    /// The two lineages show the fork.
    ///
    /// # Errors
    /// As for [`LiveRestore::merge`].
    pub fn merge_journal<'a>(
        &'a mut self,
        (name, other): (&'a Path, &'a Client),
        (journal, fork): (&'a Client, Option<Moment>),
        scratch: &'a ScratchConfig,
        progress: &'a (dyn Fn(String) + Send + Sync),
    ) -> BoxFuture<'a, Result<Outcome, RestoreError>> {
        Box::pin(async move {
            let env = self.env.clone();
            let (own, named) = self.describe_with_fork(journal, fork).await?;
            let (saved, _) = self.describe_with_fork(other, None).await?;
            let fork = fork::of_journal(
                (&own.lineage, own.position.tail),
                (&saved.lineage, saved.position.tail),
                named,
            );
            let fork = fork.map_err(|why| self.unfit_source(name, &why))?;
            let end = locate(&env, other, Moment::Tail).await?;
            let dataset = make_dataset_at(&env, other, end, scratch, progress).await?;
            let file = dataset.server.rdb();
            self.check_file(&file).await?;
            self.merge_file((name, &file), (journal, fork), scratch, progress)
                .await
        })
    }

    async fn merge_file(
        &mut self,
        (name, saved): (&Path, &Path),
        (journal, (fork, evidence)): (&Client, (Offset, Evidence)),
        scratch: &ScratchConfig,
        progress: Progress<'_>,
    ) -> Result<Outcome, RestoreError> {
        let env = self.env.clone();
        let point = locate(&env, journal, Moment::Offset(fork)).await?;
        let slots = self.owned_slots(journal, fork).await?;
        let dataset = make_dataset_at(&env, journal, point.clone(), scratch, progress).await?;
        progress("comparing the saved data with the journal's dataset".to_owned());
        let at_fork = RdbFile::open(&env, &dataset.server.rdb())?;
        let mut changes = Changes::between(at_fork, RdbFile::open(&env, saved)?).await?;
        self.tally.outcome.datasets.push(dataset.report);
        if evidence != Evidence::Replids && changes.look_unrelated(env.wall()) {
            let why = format!(
                "lacks most keys that the journal had at offset {fork}, so it seems to be from another cluster or journal"
            );
            return Err(self.unfit_source(name, &why));
        }
        self.select_changes(&mut changes, slots.as_ref());
        self.check_one_database(changes.written.keys().chain(changes.deleted.keys()))?;
        if self.request.existing != Existing::Replace {
            progress("reading the journal's later writes".to_owned());
            let (own, _) = self.describe_with_fork(journal, None).await?;
            let evidence = evidence.after_recovery(fork, own.cluster, &own.lineage);
            changes.touched = touched::find(&env, journal, (&point, evidence), &changes).await?;
        }
        self.router.has_written = !self.request.is_dry_run;
        self.merge_libraries(&changes.fork_libraries, &changes.saved_libraries)
            .await?;
        self.merge_changes(saved, changes, slots.is_some(), progress)
            .await?;
        Ok(std::mem::take(&mut self.tally.outcome))
    }

    /// Brings back the values that an automatic repair has replaced (H36). The file has only those keys, so it needs no history. Each counts
    /// as missing at the fork, so a key with another value is a conflict.
    async fn merge_replaced_values(
        &mut self,
        saved: &Path,
        progress: Progress<'_>,
    ) -> Result<Outcome, GiveError> {
        let names = RdbFile::open(&self.env, saved)?.names(|_, _| true).await?;
        let mut changes = Changes::default();
        changes.written.extend(names.into_iter().map(|id| (id, None)));
        self.select_changes(&mut changes, None);
        self.check_one_database(changes.written.keys())?;
        self.router.has_written = !self.request.is_dry_run;
        self.merge_changes(saved, changes, false, progress).await?;
        Ok(std::mem::take(&mut self.tally.outcome))
    }

    /// Whether the dataset `saved` differs from that of `journal` at the offset `at`. It does not if the journal has trimmed that offset.
    async fn differs_at(
        &mut self,
        saved: &Summary,
        (journal, at): (&Client, Offset),
        scratch: &ScratchConfig,
        progress: Progress<'_>,
    ) -> Result<bool, RestoreError> {
        let point = match locate(&self.env, journal, Moment::Offset(at)).await {
            Err(MomentError::TooOld { .. } | MomentError::BeforeAdoption { .. }) => return Ok(false),
            point => point?,
        };
        let dataset = make_dataset_at(&self.env, journal, point, scratch, progress).await?;
        Ok(dataset.content.summary.meaning != saved.meaning)
    }

    /// Returns the error for a source called `name`. `why` continues a sentence that begins with that name.
    fn unfit_source(&mut self, name: &Path, why: &str) -> RestoreError {
        self.router.unfit(format!("{} {why}", name.display())).into()
    }

    /// Reads the whole file, and checks that the target can take its keys.
    async fn check_file(&mut self, path: &Path) -> Result<Summary, GiveError> {
        let summary = match RdbFile::open(&self.env, path) {
            Ok(file) => file.summarize().await,
            Err(error) => Err(error),
        };
        let summary = summary.map_err(|error| self.router.unfit(format!("{}: {error}", path.display())))?;
        if !self.reads_rdb_version(summary.version).await? {
            return Err(self.router.unfit(format!(
                "it can't read the values in {} (RDB version {}): upgrade it to {}",
                path.display(),
                summary.version,
                summary.server.as_deref().unwrap_or("the saved server's version")
            )));
        }
        self.check_databases(&summary).await?;
        Ok(summary)
    }

    /// Describes `journal`, and returns the offset of the `named` fork.
    async fn describe_with_fork(
        &mut self,
        journal: &Client,
        named: Option<Moment>,
    ) -> Result<(Description, Option<Offset>), MomentError> {
        let named = match named {
            Some(moment) => Some(locate(&self.env, journal, moment).await?.position.at),
            None => None,
        };
        Ok((journal.describe(REBUILD_CONFIRM_DEADLINE).await?, named))
    }

    /// Drops the changes that the user does not want, and those outside a shard's `slots`. A named key without a change is a failure.
    fn select_changes(&mut self, changes: &mut Changes, slots: Option<&Slots>) {
        let is_owned = |name: &[u8]| slots.is_none_or(|slots| slots.contains(slot_of(name)));
        changes
            .written
            .retain(|(db, name), _| self.selection.has_key(*db, name));
        changes
            .deleted
            .retain(|(db, name), _| self.selection.has_key(*db, name) && is_owned(name));
        let wanted = changes.written.len();
        changes.written.retain(|(_, name), _| is_owned(name));
        if wanted > changes.written.len() {
            self.tally.outcome.warnings.push(format!(
                "{} changed keys are left out, because the shard did not own their slots at the fork. Keep the file",
                wanted - changes.written.len()
            ));
        }
        let changed = BTreeSet::from_iter(
            changes
                .written
                .keys()
                .chain(changes.deleted.keys())
                .map(|(_, name)| name),
        );
        for name in self.selection.keys.iter().filter(|name| !changed.contains(name)) {
            self.tally.outcome.failures.push(format!(
                "the file has no lost write of the key \"{}\": --dry-run without --only-key lists the changed keys",
                name.escape_ascii()
            ));
        }
    }

    async fn merge_changes(
        &mut self,
        saved: &Path,
        mut changes: Changes,
        is_shard: bool,
        progress: Progress<'_>,
    ) -> Result<(), GiveError> {
        let mut file = RdbFile::open(&self.env, saved)?;
        while !changes.written.is_empty() {
            let keys = file.next_keys(|db, name| changes.written.contains_key(&(db, name.to_vec())))?;
            let Some(keys) = keys else { break };
            let mut batch = Vec::new();
            for key in keys {
                let id = (key.db, key.name.clone());
                batch.push(Change {
                    fork: changes.written.remove(&id).flatten(),
                    is_touched: changes.touched.contains(&id),
                    saved: Some(key.state()),
                    may_have_moved: false,
                    key,
                });
            }
            self.merge_batch(&batch).await?;
            progress(format!("{} keys remain to be compared", changes.written.len()));
            // Let the caller cancel.
            tokio::task::yield_now().await;
        }
        let mut deletions = Vec::new();
        for ((db, name), state) in changes.deleted {
            deletions.push(Change {
                fork: Some(state),
                saved: None,
                is_touched: changes.touched.contains(&(db, name.clone())),
                may_have_moved: is_shard && !changes.occupied.contains(&slot_of(&name)),
                key: Key {
                    db,
                    name,
                    expires_at_ms: None,
                    dump: Vec::new(),
                },
            });
        }
        self.merge_batch(&deletions).await
    }

    async fn merge_batch(&mut self, batch: &[Change]) -> Result<(), GiveError> {
        let (mut groups, mut since) = (divide(batch, self.router.is_cluster), self.env.now());
        while let Some(group) = groups.pop() {
            if self.merge_group(&group).await? {
                since = self.env.now();
            } else if group.len() > 1 {
                // One busy key must not hold up the others.
                groups.extend(group.into_iter().map(|change| vec![change]));
            } else {
                let key = KeyName::new(group[0].key.db, &group[0].key.name);
                groups.push(group);
                self.router
                    .pause(since, format!("the key {key} can't be written"))
                    .await?;
            }
        }
        Ok(())
    }

    /// Compares and writes the keys in one transaction. Returns `false` if a client or a failover came between.
    async fn merge_group(&mut self, group: &[&Change]) -> Result<bool, GiveError> {
        let (db, first) = (group[0].key.db, group[0].key.name.as_slice());
        let what = format!(
            "the key {}, or one that was sent with it",
            KeyName::new(db, first)
        );
        // With --replace, a client's write changes no verdict. A busy key would never pass its WATCH.
        let is_watched = !self.request.is_dry_run && self.request.existing != Existing::Replace;
        let mut read = Request::about(first);
        for change in group {
            if is_watched {
                read = read.and(&[b"WATCH", &change.key.name]);
            }
            read = change.key.inspect(read);
        }
        if !self.request.is_dry_run {
            read = read.and(&[b"MULTI"]);
        }
        let answer = self.router.call(db, read, &what).await?;
        let verdicts = self.decide(group, &answer.replies, usize::from(is_watched));
        if !self.request.is_dry_run {
            let write = transaction(group, &verdicts);
            let Some(written) = self.router.follow_up(db, &answer, write).await? else {
                return Ok(false);
            };
            let results = written
                .replies
                .last()
                .and_then(Value::as_array)
                .unwrap_or_default();
            if let Some(error) = written.error().or(results.iter().find_map(Value::as_error)) {
                return Err(self.router.refusal(what, error));
            } else if written.replies.last() == Some(&Value::Null) {
                return Ok(false);
            }
        }
        for (change, verdict) in group.iter().zip(verdicts) {
            self.tally.add_key(verdict, db, &change.key.name);
        }
        Ok(true)
    }

    /// For each key, `replies` has `skipped` other replies, and then its `DUMP` and `PEXPIRETIME`.
    fn decide(&self, group: &[&Change], replies: &[Value], skipped: usize) -> Vec<Verdict> {
        let now = self.env.wall();
        let living = |state: Option<State>| state?.at(now);
        let verdicts = group
            .iter()
            .zip(replies.chunks(skipped + 2))
            .map(|(change, replies)| {
                let live = State::of_replies(&replies[skipped..]);
                match compare::merge(
                    living(change.fork),
                    living(change.saved),
                    living(live),
                    self.request.existing,
                ) {
                    Verdict::Deleted | Verdict::Conflict if change.may_have_moved => Verdict::MaybeMoved,
                    verdict if verdict.writes() && change.is_touched => Verdict::Conflict,
                    verdict => verdict,
                }
            });
        verdicts.collect()
    }
}

/// Divides `batch` into groups that fit one transaction.
fn divide(batch: &[Change], is_cluster: bool) -> Vec<Vec<&Change>> {
    let mut by_place = BTreeMap::<(Db, Option<u16>), Vec<&Change>>::new();
    for change in batch {
        let slot = is_cluster.then(|| slot_of(&change.key.name));
        by_place.entry((change.key.db, slot)).or_default().push(change);
    }
    let groups = by_place.values().flat_map(|changes| changes.chunks(KEYS_AT_ONCE));
    groups.map(|group| group.to_vec()).collect()
}

/// Returns the commands that follow `MULTI`.
fn transaction(group: &[&Change], verdicts: &[Verdict]) -> Request {
    let mut request = Request::about(&group[0].key.name);
    if !verdicts.iter().any(|verdict| verdict.writes()) {
        return request.and(&[b"DISCARD"]);
    }
    for (change, verdict) in group.iter().zip(verdicts) {
        request = match verdict {
            Verdict::Deleted => request.and(&[b"DEL", &change.key.name]),
            Verdict::Created | Verdict::Replaced => change.key.restore(request, true),
            _ => request,
        };
    }
    request.and(&[b"EXEC"])
}
