//! Copies the keys of one move to its target.
//!
//! A large key is copied at most once before the freeze. If a client writes it again, a further copy would be outdated too. So the key is
//! *postponed* to the last round.

use super::keys::{BATCH_KEYS_MAX, LARGE_KEY_BYTES, LISTED_SLOTS_MAX, time_for};
use super::source::is_open;
use super::touched::Changes;
use super::watch::KeyWatch;
use crate::cell::shard::link::{Link, broken};
use crate::cell::shard::server::{ClusterServer, Command, words};
use crate::cell::shard::{Failure, ShardCell};
use bytes::Bytes;
use redoubt_resp::reply::Value;
use redoubt_shards::{Master, Outgoing, Slots, slot_of};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long the target may take for an answer, beside the time for its keys. A failover of the target ends the wait sooner.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
const FROZEN_ANSWER_DEADLINE: Duration = Duration::from_secs(10);
/// A message ends with the key that reaches this size.
const BATCH_BYTES: u64 = 1024 * 1024;
/// The default of `proto-max-bulk-len`.
const DUMP_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The link to the target of a move.
pub(super) struct Target<'a> {
    pub(super) cell: Arc<ShardCell>,
    pub(super) outgoing: &'a Outgoing,
    pub(super) master: Master,
    pub(super) link: Link,
}

impl Target<'_> {
    /// Sends a message, and returns the arguments of the target's `OK`.
    pub(super) async fn ask(&mut self, message: Command) -> Result<Command, Failure> {
        self.ask_within(message, ANSWER_DEADLINE).await
    }

    async fn ask_within(&mut self, message: Command, deadline: Duration) -> Result<Command, Failure> {
        let exchange = async {
            self.link.send(&message).await?;
            self.link.receive().await
        };
        let (name, mut routes) = (&self.outgoing.target, self.cell.routes.subscribe());
        let ended = routes.wait_for(|routes| {
            let (target, own) = (routes.map().record(name), routes.map().record(&routes.own));
            target.and_then(|record| record.master.as_ref()) != Some(&self.master)
                || !own.is_some_and(|own| is_open(own, self.outgoing.id))
        });
        let mut answer = tokio::select! {
            biased;
            _ = ended => return Err(Failure::Interrupted("a takeover in the target shard began a new epoch, or the move was cancelled".to_owned())),
            answer = self.cell.env.timeout(deadline, exchange) => answer.map_err(broken)??,
        };
        let arguments = answer.split_off(1);
        let why = || format!("{name}: {}", String::from_utf8_lossy(&arguments.concat()));
        match &answer[0][..] {
            b"OK" => Ok(arguments),
            b"REFUSED" => Err(Failure::Refused(why())),
            _ => Err(Failure::Interrupted(why())),
        }
    }
}

/// The state of one move's copies.
pub(super) struct Copier<'a> {
    pub(super) target: Target<'a>,
    /// This connection only reads, so a timeout may interrupt it.
    pub(super) server: ClusterServer,
    pub(super) watch: KeyWatch,
    /// The large keys that have had their copy, in this move or in an earlier try.
    pub(super) large: BTreeSet<Bytes>,
    pub(super) postponed: BTreeSet<Bytes>,
    /// The memory of each slot's keys in the current round.
    pub(super) round_bytes: BTreeMap<u16, u64>,
    pub(super) is_frozen: bool,
}

impl Copier<'_> {
    /// Copies everything that has changed since the last round. The last message also checks that the target still has all copies (S9).
    pub(super) async fn copy_changes(&mut self) -> Result<(), Failure> {
        let Changes { mut keys, slots } = self.watch.committed_changes().await?;
        if self.is_frozen {
            keys.append(&mut self.postponed);
        }
        self.round_bytes.clear();
        if !slots.is_empty() {
            keys.retain(|key| !slots.contains(&slot_of(key)));
            let slots = Slots::from_iter(slots);
            self.target.ask(words(format!("CLEAR {slots}"))).await?;
            self.copy_slots(&slots).await?;
        }
        match keys.is_empty() {
            true => self.copy_batch(&[], 0).await,
            false => self.copy_keys(&Vec::from_iter(keys)).await,
        }
    }

    /// Returns the slots that have delayed the current round more than all other slots together.
    pub(super) fn slow_slots(&self) -> Slots {
        let total: u64 = self.round_bytes.values().sum();
        let is_slow = |bytes: u64| bytes >= LARGE_KEY_BYTES || (bytes >= BATCH_BYTES && bytes > total / 2);
        let slow = self.round_bytes.iter().filter(|(_, bytes)| is_slow(**bytes));
        slow.map(|(slot, _)| *slot).collect()
    }

    pub(super) async fn copy_slots(&mut self, slots: &Slots) -> Result<(), Failure> {
        for slots in Vec::from_iter(slots.iter()).chunks(LISTED_SLOTS_MAX) {
            let keys = self.server.keys(slots, i32::MAX.unsigned_abs()).await?;
            self.copy_keys(&keys).await?;
        }
        Ok(())
    }

    async fn copy_keys(&mut self, keys: &[Bytes]) -> Result<(), Failure> {
        for keys in keys.chunks(BATCH_KEYS_MAX) {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for (key, size) in keys.iter().zip(self.server.sizes(keys).await?) {
                *self.round_bytes.entry(slot_of(key)).or_default() += size;
                if size >= LARGE_KEY_BYTES && !self.large.insert(key.clone()) && !self.is_frozen {
                    self.postponed.insert(key.clone());
                    continue;
                }
                batch.push(key.clone());
                bytes += size;
                if bytes >= BATCH_BYTES {
                    self.copy_batch(&std::mem::take(&mut batch), std::mem::take(&mut bytes))
                        .await?;
                }
            }
            if !batch.is_empty() {
                self.copy_batch(&batch, bytes).await?;
            }
        }
        Ok(())
    }

    /// Copies keys that have about `bytes` of memory.
    async fn copy_batch(&mut self, batch: &[Bytes], bytes: u64) -> Result<(), Failure> {
        let mut message = words("KEYS");
        if !batch.is_empty() {
            let reads = batch
                .iter()
                .flat_map(|key| ["DUMP", "PEXPIRETIME"].map(|name| vec![name.into(), key.clone()]))
                .collect();
            let replies = self
                .server
                .call_on_keys(&self.watch.session, reads, bytes)
                .await?;
            for (key, replies) in batch.iter().zip(replies.chunks(2)) {
                let (expiry, dump) = match replies {
                    [Value::Bulk(dump), _] if dump.len() > DUMP_BYTES_MAX => {
                        let why = format!("a key in slot {} exceeds a move's limit of 512 MB", slot_of(key));
                        return Err(Failure::Refused(why));
                    }
                    [Value::Bulk(dump), Value::Int(expiry @ -1..)] => (*expiry.max(&0), dump.clone()),
                    _ => (0, Bytes::new()),
                };
                message.extend([key.clone(), expiry.to_string().into(), dump]);
            }
            self.watch.session.commit_barrier().await;
            // A flush between two reads of the last round would leave the target with only some of the keys.
            self.watch.check_not_flushed()?;
        }
        let deadline = match self.is_frozen {
            true => FROZEN_ANSWER_DEADLINE,
            false => ANSWER_DEADLINE,
        };
        self.target
            .ask_within(message, deadline + time_for(bytes))
            .await
            .map(drop)
    }
}
