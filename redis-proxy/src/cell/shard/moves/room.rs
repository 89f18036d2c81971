//! Decides whether the keys of a move fit the target's memory and disk. This module is pure.

use super::measure::{Measurement, RESTORE_BYTES};
use crate::cell::shard::server::Command;
use bytes::Bytes;
use redoubt_client::JournalSpace;
use redoubt_types::JournalName;

/// The bytes that a target can still take. `None` means that it has no such limit.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Room {
    pub(super) memory: Option<u64>,
    /// The unused part of the server's replication backlog. The copies fill it, and it counts towards `maxmemory`.
    pub(super) backlog: Option<u64>,
    /// The limits for dumps, by the journal's quota and by the free space of its leader's disk.
    quota: Option<u64>,
    disk: Option<u64>,
}

impl Room {
    /// A journal needs twice the size of its RDB file, because the stream stays until a new base replaces it.
    pub(super) fn with_space(self, space: JournalSpace, dataset_bytes: u64) -> Room {
        let rdb_bytes = space.needed.min(dataset_bytes);
        Room {
            quota: space.quota.map(|quota| (quota / 2).saturating_sub(rdb_bytes)),
            disk: space.free.map(|free| free / 2),
            ..self
        }
    }

    /// Returns the arguments of the answer to `OFFER`.
    pub(super) fn encode(&self) -> Command {
        let word = |bytes: Option<u64>| bytes.map_or("unlimited".into(), |bytes| bytes.to_string().into());
        [self.memory, self.backlog, self.quota, self.disk]
            .map(word)
            .into()
    }

    pub(super) fn decode(words: &[Bytes]) -> Room {
        let [memory, backlog, quota, disk] =
            [0, 1, 2, 3].map(|at| str::from_utf8(words.get(at)?).ok()?.parse().ok());
        Room {
            memory,
            backlog,
            quota,
            disk,
        }
    }

    /// Whether all keys of a server that uses this much memory would fit.
    pub(super) fn holds_all_of(&self, memory_bytes: u64) -> bool {
        let limits = [self.memory, self.quota, self.disk].into_iter().flatten();
        limits.min().is_none_or(|limit| limit / 3 >= memory_bytes)
    }

    /// Returns the reason that the keys don't fit.
    pub(super) fn refusal(&self, keys: &Measurement, target: &JournalName) -> Option<String> {
        let stream = keys.dump_bytes + RESTORE_BYTES * keys.keys;
        let memory = keys.memory_bytes + stream.min(self.backlog.unwrap_or(0));
        let limits = [
            (memory, self.memory, "memory", "raise its maxmemory".to_owned()),
            (
                2 * keys.dump_bytes,
                self.quota.map(|bytes| 2 * bytes),
                "disk quota",
                format!("raise it with `redoubt journal quota {target}`"),
            ),
            (
                2 * keys.dump_bytes,
                self.disk.map(|bytes| 2 * bytes),
                "disk space",
                "enlarge the nodes' disks".to_owned(),
            ),
        ];
        limits.into_iter().find_map(|(needed, free, kind, remedy)| {
            let [needed, free] =
                [needed, free.filter(|free| needed > *free)?].map(|bytes| bytes as f64 / 1e6);
            Some(format!(
                "the keys need about {needed:.1} MB, but {target} has {free:.1} MB of free {kind}: {remedy}"
            ))
        })
    }
}

/// Returns how many bytes of copies the journal can take now. The rest of its quota is for the clients' writes.
pub(super) fn appendable_bytes(space: JournalSpace) -> u64 {
    let quota = space
        .quota
        .map(|quota| (quota / 8 * 7).saturating_sub(space.used));
    quota.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backlog_and_the_next_base_count_too() {
        let keys = Measurement {
            keys: 1,
            memory_bytes: 10_000_000,
            dump_bytes: 6_000_000,
            ..Measurement::default()
        };
        let refusal = |memory, backlog, quota, free| {
            let mut space = JournalSpace::default();
            (space.quota, space.needed, space.free) = (quota, 9_000_000, free);
            let room = Room {
                memory,
                backlog,
                ..Room::default()
            };
            let room = Room::decode(&room.with_space(space, 2_000_000).encode());
            room.refusal(&keys, &JournalName::parse("d-2").unwrap())
                .unwrap_or_default()
        };
        assert_eq!(
            refusal(Some(15_000_000), Some(5_000_000), Some(16_000_000), None),
            ""
        );
        assert_eq!(
            refusal(Some(15_000_000), Some(64_000_000), None, None),
            "the keys need about 16.0 MB, but d-2 has 15.0 MB of free memory: raise its maxmemory"
        );
        assert!(refusal(None, None, Some(15_000_000), None).contains("has 11.0 MB of free disk quota"));
        assert!(refusal(None, None, None, Some(11_000_000)).contains("free disk space"));
    }
}
