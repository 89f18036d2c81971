//! Lists, reads and deletes the keys of moving slots.

use super::SERVER_DEADLINE;
use crate::cell::shard::Failure;
use crate::cell::shard::server::{ClusterServer, Command, words};
use crate::session::Session;
use bytes::Bytes;
use redoubt_resp::reply::Value;
use redoubt_shards::Slots;
use std::io;
use std::time::Duration;

/// How many slots are listed in one pipeline.
pub(super) const LISTED_SLOTS_MAX: usize = 32;
/// The most keys in one pipeline, so that the server's clients wait only briefly.
pub(super) const BATCH_KEYS_MAX: usize = 512;
/// The memory from which the copy of one key takes about as long as a whole pause.
pub(super) const LARGE_KEY_BYTES: u64 = 8 * 1024 * 1024;
/// The size from which the commands for some keys may keep the server silent.
const SILENT_BYTES: u64 = 1024 * 1024;
const SILENCE_EXCUSED_EVERY: Duration = Duration::from_millis(500);

/// Returns the longest time that a working server needs for keys of this size: a second for each megabyte.
pub(super) fn time_for(bytes: u64) -> Duration {
    Duration::from_micros(bytes)
}

fn number(reply: &Value) -> u64 {
    reply.as_int().unwrap_or(0).unsigned_abs()
}

/// Returns the elements of an array of strings.
fn strings(array: Value) -> Option<Vec<Bytes>> {
    let Value::Array(items) = array else { return None };
    items
        .into_iter()
        .map(|item| match item {
            Value::Bulk(bytes) => Some(bytes),
            _ => None,
        })
        .collect()
}

impl ClusterServer {
    /// Returns up to `count` keys of each slot.
    pub(super) async fn keys(&mut self, slots: &[u16], count: u32) -> Result<Vec<Bytes>, Failure> {
        let list = |slot: u16| words(format!("CLUSTER GETKEYSINSLOT {slot} {count}"));
        let commands = Vec::from_iter(slots.iter().copied().map(list));
        let lists: Option<Vec<_>> = self.call_all(&commands).await?.into_iter().map(strings).collect();
        Ok(lists
            .ok_or_else(|| io::Error::other("can't parse the server's reply to CLUSTER GETKEYSINSLOT"))?
            .concat())
    }

    /// Runs commands whose slots may be importing.
    pub(super) async fn call_asking(&mut self, commands: Vec<Command>) -> Result<Vec<Value>, Failure> {
        let asking = |command: Command| [vec![Bytes::from("ASKING")], command];
        let commands = Vec::from_iter(commands.into_iter().flat_map(asking));
        let replies = self.call_all(&commands).await?;
        Ok(replies.into_iter().skip(1).step_by(2).collect())
    }

    /// Returns the approximate memory of each key.
    pub(super) async fn sizes(&mut self, keys: &[Bytes]) -> Result<Vec<u64>, Failure> {
        let usage = |key: &Bytes| vec!["MEMORY".into(), "USAGE".into(), key.clone()];
        let replies = self.call_asking(keys.iter().map(usage).collect()).await?;
        Ok(replies.iter().map(number).collect())
    }

    /// Like [`ClusterServer::call_asking`], for keys of this size. The server's silence meanwhile does not end the session.
    pub(super) async fn call_on_keys(
        &mut self,
        session: &Session,
        commands: Vec<Command>,
        bytes: u64,
    ) -> Result<Vec<Value>, Failure> {
        let env = self.env.clone();
        self.deadline = SERVER_DEADLINE + time_for(bytes);
        let mut call = std::pin::pin!(self.call_asking(commands));
        loop {
            match env.timeout(SILENCE_EXCUSED_EVERY, &mut call).await {
                Ok(replies) => return replies,
                Err(_) if bytes >= SILENT_BYTES => session.restart_deadline(env.now()),
                Err(_) => {}
            }
        }
    }

    /// Returns the slots that have keys, with the number of their keys.
    pub(super) async fn counts(&mut self, slots: &Slots) -> Result<Vec<(u16, u64)>, Failure> {
        let count = |slot| words(format!("CLUSTER COUNTKEYSINSLOT {slot}"));
        let counts = self.call_all(&Vec::from_iter(slots.iter().map(count))).await?;
        let counts = slots.iter().zip(counts.iter().map(number));
        Ok(counts.filter(|(_, count)| *count > 0).collect())
    }

    /// Returns the number of keys outside `slots`. No client may write meanwhile.
    pub(super) async fn count_others(&mut self, slots: &Slots) -> Result<u64, Failure> {
        let inside = self.counts(slots).await?.iter().map(|(_, count)| count).sum();
        Ok(number(&self.call("DBSIZE").await?).saturating_sub(inside))
    }

    /// Deletes all keys of these importing slots, and waits for the commit.
    pub(super) async fn clear(&mut self, session: &Session, slots: &Slots) -> Result<(), Failure> {
        for slots in Vec::from_iter(slots.iter()).chunks(LISTED_SLOTS_MAX) {
            loop {
                let keys = self.keys(slots, BATCH_KEYS_MAX as u32).await?;
                if keys.is_empty() {
                    break;
                }
                for keys in keys.chunks(BATCH_KEYS_MAX) {
                    let unlink = |key: &Bytes| vec!["UNLINK".into(), key.clone()];
                    self.call_asking(keys.iter().map(unlink).collect()).await?;
                    session.commit_barrier().await;
                }
            }
        }
        // An earlier session may have deleted the keys without a commit.
        session.commit_barrier().await;
        Ok(())
    }
}
