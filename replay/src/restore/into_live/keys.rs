//! Restores the keys of a moment, and directs the other steps of that restore.

use super::compare::{State, Verdict, has_expired, predict};
use super::error::GiveError;
use super::options::{Existing, FIRST_DB, MARKER_KEY};
use super::outcome::Outcome;
use super::past::Past;
use super::rdb_file::{Key, Libraries, RdbFile};
use super::router::Request;
use super::session::{LiveRestore, Progress};
use crate::config::ScratchConfig;
use crate::restore::dataset::{RestoreError, make_dataset_at};
use redoubt_env::net::BoxFuture;
use redoubt_rdb::KeyName;
use redoubt_shards::{Slots, slot_of};
use redoubt_types::Db;
use std::collections::BTreeMap;

/// The most values that are read from the target at once.
const READS_AT_ONCE: usize = 100;
const NOT_COMPARED: &str = "the target refuses DUMP or PEXPIRETIME, so some kept keys may lack their earlier content. To list them, \
                            add --dry-run, and name a user with these rights";

/// The named keys that the dataset has had, each with whether it is still alive.
type Found = BTreeMap<Vec<u8>, bool>;

impl LiveRestore {
    /// Writes `past` to the target. Each part is built in the directory of `scratch`, sent, and then deleted.
    ///
    /// # Errors
    /// When a dataset can't be built, or the target refuses a key or stays unavailable. Another call continues the restore.
    pub fn restore<'a>(
        &'a mut self,
        past: &'a Past,
        scratch: &'a ScratchConfig,
        progress: &'a (dyn Fn(String) + Send + Sync),
    ) -> BoxFuture<'a, Result<Outcome, RestoreError>> {
        Box::pin(async move {
            let name = past.name(&self.selection.filter);
            self.check_existing(Some(&name)).await?;
            self.check_scratch(scratch).await?;
            let settings = self.read_settings(past).await?;
            self.warn_of_missing_lines(past).await?;
            let (mut found, mut libraries) = (Found::new(), Libraries::new());
            let mut parts = Vec::from_iter(&past.parts);
            parts.retain(|part| self.selection.touches(&part.slots));
            for (index, part) in parts.into_iter().enumerate() {
                let making = make_dataset_at(&self.env, &part.client, part.point.clone(), scratch, progress);
                let dataset = making.await?;
                dataset.check_parsed()?;
                self.check_databases(&dataset.content.summary).await?;
                if self.replaces_in_any_database() && dataset.content.summary.keys_by_db.len() > 1 {
                    let file = RdbFile::open(&self.env, &dataset.server.rdb())?;
                    let named = &self.selection.keys;
                    let names = file.names(|_, name| named.contains(name)).await?;
                    self.check_one_database(names.iter())?;
                }
                if index == 0 {
                    self.begin(&name).await?;
                    // A parameter such as `proto-max-bulk-len` can decide whether the target accepts a key.
                    self.restore_settings(&settings, false).await?;
                }
                let file = RdbFile::open(&self.env, &dataset.server.rdb())?;
                let of_part = self.restore_part(file, &part.slots, &mut found, progress).await?;
                self.collect_libraries(&mut libraries, of_part);
                self.tally.outcome.datasets.push(dataset.report);
            }
            self.restore_libraries(&libraries).await?;
            // The applications can log in again only now, when their keys are there.
            self.restore_settings(&settings, true).await?;
            if self.needs_marker() && !self.request.is_dry_run {
                let request = Request::about(MARKER_KEY).and(&[b"DEL", MARKER_KEY]);
                self.router.call(FIRST_DB, request, "DEL").await?;
            }
            self.name_missing_keys(past, &found);
            Ok(std::mem::take(&mut self.tally.outcome))
        })
    }

    /// Checks the target's keys again, because building the dataset took time, and writes the marker key.
    async fn begin(&mut self, name: &str) -> Result<(), GiveError> {
        self.check_existing(Some(name)).await?;
        if self.request.is_dry_run {
            return Ok(());
        }
        if self.needs_marker() {
            let request = Request::about(MARKER_KEY).and(&[b"SET", MARKER_KEY, name.as_bytes()]);
            self.router.call(FIRST_DB, request, "SET").await?;
        }
        self.router.has_written = true;
        Ok(())
    }

    /// Sends the wanted keys of `slots`, and returns the file's function libraries.
    async fn restore_part(
        &mut self,
        mut file: RdbFile,
        slots: &Slots,
        found: &mut Found,
        progress: Progress<'_>,
    ) -> Result<Libraries, GiveError> {
        while let Some(keys) = self.next_wanted(&mut file, slots)? {
            for (db, batch) in self.without_expired(keys, found) {
                match self.request.is_dry_run {
                    true => self.compare_keys(db, &batch).await?,
                    false => self.write_keys(db, &batch).await?,
                }
            }
            if !self.tally.lists_all {
                let Outcome { keys, kept, .. } = self.tally.outcome;
                progress(format!(
                    "restored {keys} keys and kept {kept} existing keys so far"
                ));
            }
            // Let the caller cancel, also while no key is wanted.
            tokio::task::yield_now().await;
        }
        self.tally.outcome.lacks_module_data |= file.has_module_data && self.selection.has_libraries();
        if file.has_marker && slots.contains(slot_of(MARKER_KEY)) {
            let warning =
                "a restore into the source was unfinished at that moment, so the source may have lacked keys";
            self.tally.outcome.warnings.push(warning.to_owned());
        }
        Ok(file.libraries)
    }

    fn next_wanted(&self, file: &mut RdbFile, slots: &Slots) -> Result<Option<Vec<Key>>, GiveError> {
        file.next_keys(|db, name| self.selection.has_key(db, name) && slots.contains(slot_of(name)))
    }

    /// Returns the living keys of each database. With REPLACE, restoring an expired key would delete the current key of that name.
    fn without_expired(&mut self, keys: Vec<Key>, found: &mut Found) -> BTreeMap<Db, Vec<Key>> {
        let (now, mut living) = (self.env.wall(), BTreeMap::<Db, Vec<Key>>::new());
        for key in keys {
            let is_alive = !has_expired(key.expires_at_ms, now);
            if self.selection.keys.contains(&key.name) {
                *found.entry(key.name.clone()).or_default() |= is_alive;
            }
            match is_alive {
                true => living.entry(key.db).or_default().push(key),
                false => self.tally.add_key(Verdict::Expired, key.db, &key.name),
            }
        }
        living
    }

    async fn write_keys(&mut self, db: Db, keys: &[Key]) -> Result<(), GiveError> {
        let replace = self.request.existing == Existing::Replace;
        let requests = Vec::from_iter(
            keys.iter()
                .map(|key| key.restore(Request::about(&key.name), replace)),
        );
        let answers = self.router.send(db, &requests).await?;
        let mut existing = Vec::new();
        for (key, answer) in keys.iter().zip(answers) {
            match answer.error() {
                None => self.add_verdict(Verdict::Restored, key),
                Some(error) if !error.starts_with("BUSYKEY") => {
                    let what = format!("the key {}", KeyName::new(db, &key.name));
                    return Err(self.router.refusal(what, error));
                }
                // The earlier attempt may have restored the key.
                Some(_) if answer.is_repeated => existing.push((key, Verdict::Restored)),
                Some(_) => existing.push((key, Verdict::Kept)),
            }
        }
        self.find_rewritten(db, &existing).await
    }

    /// Compares the keys that the target had already. Each comes with its verdict if it is equal. After a flush, an application creates a
    /// set again with only its new members, and the user must learn that the old ones are missing.
    async fn find_rewritten(&mut self, db: Db, keys: &[(&Key, Verdict)]) -> Result<(), GiveError> {
        for keys in keys.chunks(READS_AT_ONCE) {
            let requests = Vec::from_iter(keys.iter().map(|(key, _)| key.inspect(Request::about(&key.name))));
            let answers = self.router.send(db, &requests).await?;
            for ((key, if_equal), answer) in keys.iter().zip(answers) {
                let (past, live) = (key.state(), State::of_replies(&answer.replies));
                let verdict = match answer.error() {
                    None if live == Some(past) || live == past.at(self.env.wall()) => *if_equal,
                    None => Verdict::Rewritten,
                    // A restore needs no right to read.
                    Some(_) => {
                        let warnings = &mut self.tally.outcome.warnings;
                        if !warnings.iter().any(|warning| warning == NOT_COMPARED) {
                            warnings.push(NOT_COMPARED.to_owned());
                        }
                        *if_equal
                    }
                };
                self.add_verdict(verdict, key);
            }
        }
        Ok(())
    }

    async fn compare_keys(&mut self, db: Db, keys: &[Key]) -> Result<(), GiveError> {
        for keys in keys.chunks(READS_AT_ONCE) {
            let requests = Vec::from_iter(keys.iter().map(|key| key.inspect(Request::about(&key.name))));
            let answers = self.router.send(db, &requests).await?;
            for (key, answer) in keys.iter().zip(answers) {
                if let Some(error) = answer.error() {
                    let what = format!("the key {}", KeyName::new(db, &key.name));
                    return Err(self.router.refusal(what, error));
                }
                let live = State::of_replies(&answer.replies);
                self.add_verdict(predict(key.state(), live, self.request.existing), key);
            }
        }
        Ok(())
    }

    fn add_verdict(&mut self, verdict: Verdict, key: &Key) {
        self.tally.add_key(verdict, key.db, &key.name);
        let is_kept = matches!(verdict, Verdict::Kept | Verdict::Rewritten);
        if is_kept && self.request.existing == Existing::Refuse && self.selection.is_by_name() {
            let key = KeyName::new(key.db, &key.name);
            let failure = format!("the key {key} exists: pass --replace to overwrite it");
            self.tally.outcome.failures.push(failure);
        }
    }

    fn name_missing_keys(&mut self, past: &Past, found: &Found) {
        for name in &self.selection.keys {
            let is_covered = past.parts.iter().any(|part| part.slots.contains(slot_of(name)));
            let why = match found.get(name) {
                Some(true) => continue,
                Some(false) => "has expired since that moment",
                None if is_covered => "did not exist at that moment: `redoubt tail --key` shows its history",
                None => "was in another shard at that moment: name that shard, or pass --dataset",
            };
            let failure = format!("the key \"{}\" {why}", name.escape_ascii());
            self.tally.outcome.failures.push(failure);
        }
    }
}
