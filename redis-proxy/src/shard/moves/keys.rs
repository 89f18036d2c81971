//! Lists, watches and deletes the keys of moving slots.

use super::touched::Changes;
use super::{Mover, TouchedKeys};
use crate::hold::clean_reads::command_keys::KeyedCommands;
use crate::shard::Failure;
use crate::shard::link::strings;
use crate::shard::server::{ClusterServer, Command, words};
use crate::shard::session::commit_barrier;
use bytes::Bytes;
use redoubt_resp::reply::Value;
use redoubt_shards::{Slots, slot_of};
use redoubt_types::Offset;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// How many slots are listed in one pipeline.
pub(super) const LISTED_SLOTS_MAX: usize = 32;
/// The most keys in one pipeline, so that the server's clients wait only briefly.
pub(super) const BATCH_KEYS_MAX: usize = 512;
/// The number of slots whose keys are measured, and the number of keys in each.
const SAMPLE: (usize, u32) = (64, 4);

fn number(reply: &Value) -> u64 {
    reply.as_int().unwrap_or(0).unsigned_abs()
}

impl ClusterServer {
    /// Returns up to `count` keys of each slot.
    pub(super) async fn keys(&mut self, slots: &[u16], count: u32) -> Result<Vec<Bytes>, Failure> {
        let commands = Vec::from_iter(
            slots
                .iter()
                .map(|slot| words(format!("CLUSTER GETKEYSINSLOT {slot} {count}"))),
        );
        let lists: Option<Vec<_>> = self.call_all(&commands).await?.into_iter().map(strings).collect();
        Ok(lists
            .ok_or_else(|| io::Error::other("its list of keys is unreadable"))?
            .concat())
    }

    /// Runs commands whose slots may be importing.
    pub(super) async fn call_asking(&mut self, commands: Vec<Command>) -> Result<Vec<Value>, Failure> {
        let commands = Vec::from_iter(
            commands
                .into_iter()
                .flat_map(|command| [vec!["ASKING".into()], command]),
        );
        Ok(self
            .call_all(&commands)
            .await?
            .into_iter()
            .skip(1)
            .step_by(2)
            .collect())
    }

    /// Returns the approximate memory of each key.
    pub(super) async fn sizes(&mut self, keys: &[Bytes]) -> Result<Vec<u64>, Failure> {
        let commands = keys
            .iter()
            .map(|key| vec!["MEMORY".into(), "USAGE".into(), key.clone()]);
        Ok(self
            .call_asking(commands.collect())
            .await?
            .iter()
            .map(number)
            .collect())
    }

    /// Estimates the memory of the slots' keys from a sample.
    pub(super) async fn estimate_bytes(&mut self, slots: &Slots) -> Result<u64, Failure> {
        let commands = Vec::from_iter(
            slots
                .iter()
                .map(|slot| words(format!("CLUSTER COUNTKEYSINSLOT {slot}"))),
        );
        let counts = self.call_all(&commands).await?;
        let counts = BTreeMap::from_iter(
            slots
                .iter()
                .zip(counts.iter().map(number))
                .filter(|(_, count)| *count > 0),
        );
        let sample = Vec::from_iter(counts.keys().copied().step_by(counts.len() / SAMPLE.0 + 1));
        let keys = self.keys(&sample, SAMPLE.1).await?;
        let (mut sampled_bytes, mut sampled_keys) = (0, 0);
        for (key, bytes) in keys.iter().zip(self.sizes(&keys).await?) {
            let weight = counts
                .get(&slot_of(key))
                .map_or(0, |count| count.div_ceil(SAMPLE.1.into()));
            sampled_bytes += bytes * weight;
            sampled_keys += weight;
        }
        Ok(sampled_bytes / sampled_keys.max(1) * counts.values().sum::<u64>())
    }
}

impl Mover {
    /// Begins to note flushes, and the keys of `slots` that change from now on.
    pub(super) async fn watch_keys(
        &mut self,
        server: &mut ClusterServer,
        slots: Slots,
    ) -> Result<(), Failure> {
        if self.command_table.is_none() {
            self.command_table = Some(Arc::new(KeyedCommands::of(&server.call("COMMAND").await?)));
        }
        *self.shard.touched() = Some(TouchedKeys::new(
            slots,
            self.command_table.clone().unwrap_or_default(),
        ));
        let [start] = server.numbers(["master_repl_offset"]).await?;
        if let Some(touched) = &mut *self.shard.touched() {
            touched.start_at(Offset::new(start));
        }
        Ok(())
    }

    /// Returns the changes that the server has executed since the last call, once they are committed.
    pub(super) async fn committed_changes(&self) -> Result<Changes, Failure> {
        commit_barrier(&self.session).await;
        let changes = self.shard.touched().as_mut().and_then(TouchedKeys::take);
        self.check_not_flushed().map(|()| changes.unwrap_or_default())
    }

    pub(super) fn check_not_flushed(&self) -> Result<(), Failure> {
        match self.shard.touched().as_mut().is_none_or(TouchedKeys::was_flushed) {
            true => Err(Failure::Interrupted(format!(
                "a client flushed {}",
                self.cell.journal()
            ))),
            false => Ok(()),
        }
    }

    /// Deletes all keys of these importing slots, and waits for the commit.
    pub(super) async fn clear(&self, server: &mut ClusterServer, slots: &Slots) -> Result<(), Failure> {
        for slots in Vec::from_iter(slots.iter()).chunks(LISTED_SLOTS_MAX) {
            loop {
                let keys = server.keys(slots, BATCH_KEYS_MAX as u32).await?;
                if keys.is_empty() {
                    break;
                }
                for keys in keys.chunks(BATCH_KEYS_MAX) {
                    let commands = keys
                        .iter()
                        .map(|key| vec!["UNLINK".into(), key.clone()])
                        .collect();
                    server.call_asking(commands).await?;
                    commit_barrier(&self.session).await;
                }
            }
        }
        // An earlier session may have deleted the keys without a commit.
        commit_barrier(&self.session).await;
        Ok(())
    }
}
