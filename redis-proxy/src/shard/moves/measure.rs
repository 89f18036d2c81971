//! Estimates the size of the keys in some slots.

use super::keys::{BATCH_KEYS_MAX, LARGE_KEY_BYTES};
use crate::shard::Failure;
use crate::shard::server::ClusterServer;
use bytes::Bytes;
use redoubt_shards::{Slots, slot_of};
use std::collections::BTreeMap;
use std::time::Duration;

/// The most keys of one slot that are measured.
const SLOT_KEYS_MAX: u32 = 64 * 1024;
/// `MEMORY USAGE` leaves out a key's share of the server's hash tables.
const TABLE_BYTES: u64 = 32;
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
    /// The memory of the large keys in each slot.
    pub(super) large: BTreeMap<u16, u64>,
}

impl ClusterServer {
    /// Measures the keys of `slots`, or a sample if `time_max` does not suffice for all.
    pub(super) async fn measure(
        &mut self,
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
                self.add_small_keys(keys, &mut found).await?;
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
    async fn add_small_keys(&mut self, keys: &[Bytes], found: &mut Measurement) -> Result<(), Failure> {
        let sized = keys.iter().zip(self.sizes(keys).await?);
        let (large, small): (Vec<_>, Vec<_>) = sized.partition(|(_, bytes)| *bytes >= LARGE_KEY_BYTES);
        found.measured_keys += keys.len() as u64;
        for (key, bytes) in large {
            *found.large.entry(slot_of(key)).or_default() += bytes;
        }
        if let Some((key, bytes)) = small.iter().max_by_key(|(_, bytes)| *bytes) {
            // The dump of one key shows how well these values compress.
            let dump = self
                .call_asking(vec![vec!["DUMP".into(), Bytes::clone(key)]])
                .await?;
            let dump_bytes = key.len()
                + dump
                    .first()
                    .and_then(|dump| dump.as_bytes())
                    .map_or(0, <[u8]>::len);
            let memory: u64 = small.iter().map(|(_, bytes)| bytes).sum();
            found.memory_bytes += memory + TABLE_BYTES * small.len() as u64;
            found.dump_bytes += memory * dump_bytes as u64 / bytes.max(&1);
        }
        Ok(())
    }
}
