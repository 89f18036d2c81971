//! Estimates the size of the keys in some slots.

use super::keys::{BATCH_KEYS_MAX, LARGE_KEY_BYTES};
use crate::cell::shard::Failure;
use crate::cell::shard::server::ClusterServer;
use crate::session::Session;
use bytes::Bytes;
use redoubt_resp::reply::Value;
use redoubt_shards::Slots;
use std::collections::BTreeMap;
use std::time::Duration;

/// The most keys of one slot that are measured.
const SLOT_KEYS_MAX: u32 = 64 * 1024;
/// `MEMORY USAGE` leaves out a key's share of the server's hash tables.
const TABLE_BYTES: u64 = 32;
/// The dumps of this many keys of a batch show how well its values compress.
const SAMPLE_KEYS: u64 = 16;
/// The bytes of a `RESTORE` in the stream, without its key and its dump.
pub(super) const RESTORE_BYTES: u64 = 80;

/// The sizes of some keys. Keys that were not measured count like the others, and never as large keys.
#[derive(Debug, Default)]
pub(super) struct Measurement {
    pub(super) keys: u64,
    pub(super) measured_keys: u64,
    pub(super) memory_bytes: u64,
    /// The size in an RDB file. A large key counts with its memory, because a `DUMP` would stall the server.
    pub(super) dump_bytes: u64,
    /// The large keys, with their memory.
    pub(super) large: BTreeMap<Bytes, u64>,
}

impl ClusterServer {
    /// Measures the keys of `slots`, or a sample if `time_max` does not suffice for all.
    pub(super) async fn measure(
        &mut self,
        session: &Session,
        slots: &Slots,
        time_max: Duration,
    ) -> Result<Measurement, Failure> {
        let (until, mut counts) = (self.env.now().plus(time_max), self.counts(slots).await?);
        // In this order, a sample comes from all ranges.
        counts.sort_by_key(|(slot, _)| slot.reverse_bits());
        let mut found = Measurement {
            keys: counts.iter().map(|(_, count)| count).sum(),
            ..Measurement::default()
        };
        let (mut listed, mut listed_keys) = (Vec::new(), 0);
        'sample: for (position, (slot, count)) in (1..).zip(&counts) {
            listed.push(*slot);
            listed_keys += count;
            if listed_keys < BATCH_KEYS_MAX as u64 && position < counts.len() {
                continue;
            }
            for keys in self.keys(&listed, SLOT_KEYS_MAX).await?.chunks(BATCH_KEYS_MAX) {
                self.add_small_keys(session, keys, &mut found).await?;
                if self.env.now() > until {
                    break 'sample;
                }
            }
            (listed, listed_keys) = (Vec::new(), 0);
        }
        let scale = found.keys.max(found.measured_keys) as f64 / found.measured_keys.max(1) as f64;
        for bytes in [&mut found.memory_bytes, &mut found.dump_bytes] {
            *bytes = (*bytes as f64 * scale) as u64 + found.large.values().sum::<u64>();
        }
        Ok(found)
    }

    /// Adds the sizes of the small keys, and notes the large keys.
    async fn add_small_keys(
        &mut self,
        session: &Session,
        keys: &[Bytes],
        found: &mut Measurement,
    ) -> Result<(), Failure> {
        let sized = keys.iter().zip(self.sizes(keys).await?);
        let (large, small): (Vec<_>, Vec<_>) = sized.partition(|(_, bytes)| *bytes >= LARGE_KEY_BYTES);
        found.measured_keys += keys.len() as u64;
        for (key, bytes) in large {
            found.large.insert(key.clone(), bytes);
        }
        let memory: u64 = small.iter().map(|(_, bytes)| bytes).sum();
        let sample = sample_by_size(&small);
        let mut shares = 0.0;
        // One dump at a time keeps the server's output small.
        for picks in sample.chunk_by(|a, b| a == b) {
            let (key, bytes) = picks[0];
            shares += picks.len() as f64 * self.dump_share(session, key, bytes).await?;
        }
        found.memory_bytes += memory + TABLE_BYTES * small.len() as u64;
        found.dump_bytes += (memory as f64 * shares / sample.len().max(1) as f64) as u64;
        Ok(())
    }

    /// Returns the size of a key's dump over its memory.
    pub(super) async fn dump_share(
        &mut self,
        session: &Session,
        key: &Bytes,
        bytes: u64,
    ) -> Result<f64, Failure> {
        let dump = self
            .call_on_keys(session, vec![vec!["DUMP".into(), key.clone()]], bytes)
            .await?;
        let dump_bytes = key.len() + dump.first().and_then(Value::as_bytes).map_or(0, <[u8]>::len);
        Ok(dump_bytes as f64 / bytes as f64)
    }
}

/// Picks keys at even distances in their summed sizes. So a key that is twice as large is twice as likely to be picked.
fn sample_by_size<K: Copy>(keys: &[(K, u64)]) -> Vec<(K, u64)> {
    let total: u64 = keys.iter().map(|(_, bytes)| bytes).sum();
    let step = (total / SAMPLE_KEYS).max(1);
    let (mut sample, mut end) = (Vec::new(), step / 2);
    for (key, bytes) in keys {
        end += bytes;
        sample.extend(std::iter::repeat_n((*key, *bytes), (end / step) as usize));
        end %= step;
    }
    sample
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_key_is_sampled_by_its_share_of_the_memory() {
        let keys = [
            [("small", 10); 300].as_slice(),
            &[("larger", 100); 10],
            &[("gone", 0); 9],
        ]
        .concat();
        let kinds = Vec::from_iter(sample_by_size(&keys).into_iter().map(|(kind, _)| kind));
        assert_eq!(kinds, [["small"; 12].as_slice(), &["larger"; 4]].concat());
    }
}
