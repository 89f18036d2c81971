//! A checkpoint saves the journal's state after one log entry. With a checkpoint, a node need not replay the whole log when it starts or
//! when it reads an old offset.
//!
//! Checkpoints are kept in the metadata store, which may lose, corrupt or mix up any value. Consensus must not depend on that store, so a
//! checkpoint is used only under two conditions:
//!
//! 1. The log has an entry of the checkpoint's term at the checkpoint's index. Two logs that agree in one entry's term and index agree in
//!    all earlier entries (Raft's log matching), so they produce the same state. The test is
//!    `h08_a_checkpoint_of_another_log_is_not_believed`.
//! 2. When the node starts, the checkpoint must not lie beyond the last entry that the log itself records as committed. The metadata never
//!    makes an entry count as committed (H8). The test is `h08_a_checkpoint_beyond_what_is_committed_is_not_believed`.
//!
//! If a checkpoint is rejected, the node replays from an older one, or from the beginning.

use super::types::{
    LogId, StoredMembership, log_id_from_wire, log_id_to_disk, log_id_to_wire, membership_from_wire,
    membership_to_wire,
};
use crate::admission::{
    Admission, AdmissionState, Command, Event, EventKind, RegionRecord, Seek, WriterState,
};
use crate::catalog::Catalog;
use crate::storage::{Metadata, RecordKind, Storage};
use prost::Message;
use redoubt_env::planted;
use redoubt_proto::{settings, v1};
use redoubt_shards::{SlotRecord, wire};
use redoubt_types::{Chain, ClusterId, Db, Epoch, HolderId, Offset, SettingsTable, WallTime};
use std::sync::Arc;
use std::time::Duration;

/// The first byte of a checkpoint.
const VERSION: u8 = 1;
/// The first byte of a checkpoint that has a catalog (the list of named journals). This byte makes an earlier release refuse the
/// checkpoint. That release would otherwise forget the named journals.
const VERSION_WITH_CATALOG: u8 = 2;
/// The first byte of a checkpoint that has settings, which an earlier release would forget too.
const VERSION_WITH_SETTINGS: u8 = 3;
/// The first byte of a shard's checkpoint.
const VERSION_WITH_SHARD: u8 = 4;
/// The first byte of a checkpoint whose log has had an edit of the settings.
const VERSION_WITH_EDITS: u8 = 5;
/// The first byte of a checkpoint whose journal was ever paired with another region.
const VERSION_WITH_REGION: u8 = 6;
/// The key `checkpoint/INDEX` holds the checkpoint after entry INDEX.
const BY_INDEX: &str = "checkpoint/";
/// The key `checkpoint-at/TAIL/INDEX` records that the tail was TAIL at the checkpoint after entry INDEX.
const BY_TAIL: &str = "checkpoint-at/";

/// The distance between two checkpoints. Once either limit is reached, a checkpoint is made at the next transaction boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointEvery {
    /// Entries of the log.
    pub entries: u64,
    /// Bytes of their payload.
    pub bytes: u64,
}

impl Default for CheckpointEvery {
    /// With these values, a starting node replays its log for about 100 ms at most. The distance equals half a minute of small writes, or a
    /// fraction of a second of large writes.
    fn default() -> Self {
        CheckpointEvery {
            entries: 32 * 1024,
            bytes: 16 * 1024 * 1024,
        }
    }
}

/// The state after one entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) applied: LogId,
    pub(crate) membership: StoredMembership,
    pub(crate) admission_state: AdmissionState,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) settings: Arc<SettingsTable>,
    pub(crate) shard: Arc<SlotRecord>,
    pub(crate) region: RegionRecord,
}

fn version_of(
    message: &v1::Checkpoint,
    extension: &v1::CheckpointSettings,
    shard: &v1::CheckpointShard,
    edits: v1::CheckpointEdits,
    region: &v1::CheckpointRegion,
) -> u8 {
    match message.catalog {
        _ if region.record.is_some() => VERSION_WITH_REGION,
        _ if edits.has_settings_edits => VERSION_WITH_EDITS,
        _ if shard.record.is_some() => VERSION_WITH_SHARD,
        _ if extension.settings.is_some() => VERSION_WITH_SETTINGS,
        Some(_) => VERSION_WITH_CATALOG,
        None => VERSION,
    }
}

fn key(index: u64) -> Vec<u8> {
    format!("{BY_INDEX}{index:020}").into_bytes()
}

fn key_by_tail(tail: Offset, index: u64) -> Vec<u8> {
    format!("{BY_TAIL}{:020}/{index:020}", tail.get()).into_bytes()
}

/// The index that a key of either kind ends with.
fn index_of(key: &[u8]) -> Option<u64> {
    std::str::from_utf8(key).ok()?.rsplit('/').next()?.parse().ok()
}

impl Checkpoint {
    pub(crate) fn admission(&self) -> Admission {
        Admission::from(self.admission_state.clone()).with_region(self.region.clone())
    }

    /// Removes the keys that map offsets to checkpoints, because the stream was reset.
    pub(crate) fn forget_offsets(storage: &Storage) {
        storage.forget_between(
            key_by_tail(Offset::ZERO, 0),
            key_by_tail(Offset::new(u64::MAX), u64::MAX),
        );
    }

    /// Saves the checkpoint in the metadata of `storage`.
    pub(crate) fn save(&self, storage: &Storage) {
        let index = self.applied.index;
        storage.keep(key(index), self.encode());
        storage.keep(key_by_tail(self.admission_state.tail, index), Vec::new());
    }

    /// Returns the newest checkpoint that a starting node may use. `committed` is the last entry that the log itself records as committed.
    pub(crate) fn newest(storage: &Storage, committed: Option<LogId>, cluster: ClusterId) -> Option<Self> {
        let max_index = if planted::on("h08_checkpoint_beyond_committed") {
            u64::MAX
        } else {
            committed?.index
        };
        Self::at_or_before(storage, max_index, cluster)
    }

    /// Returns the newest checkpoint before `seek`.
    pub(crate) fn before(storage: &Storage, seek: Seek, cluster: ClusterId) -> Option<Self> {
        match seek {
            Seek::Log(index) => Self::at_or_before(storage, index.checked_sub(1)?, cluster),
            Seek::Offset(offset) => {
                let last = storage.kept(&key_by_tail(Offset::ZERO, 0), &key_by_tail(offset, u64::MAX));
                let found = Self::at_or_before(storage, index_of(&last?.0)?, cluster);
                // The key that maps a tail to an index is unreliable metadata too, so verify the result.
                found.filter(|found| found.admission_state.tail <= offset)
            }
        }
    }

    /// Removes this checkpoint and all earlier ones. Call it after the log has been trimmed through this checkpoint's entry.
    pub(crate) fn remove_up_to(&self, storage: &Storage) {
        let index = self.applied.index;
        storage.forget_between(key(0), key(index));
        storage.forget_between(
            key_by_tail(Offset::ZERO, 0),
            key_by_tail(self.admission_state.tail, index),
        );
    }

    /// Returns the newest checkpoint in `metadata`. It is not verified, and may belong to any cluster. Use it only to find peers to ask.
    pub(crate) fn last_in(metadata: &dyn Metadata) -> Option<Self> {
        let (_, value) = metadata.last_between(&key(0), &key(u64::MAX)).ok()??;
        Self::decode(&value)
    }

    fn at_or_before(storage: &Storage, mut max_index: u64, cluster: ClusterId) -> Option<Self> {
        // Skip the checkpoints of trimmed entries. The state after the last trimmed entry is stored with the log itself, which is more
        // reliable than the metadata.
        let min_index = storage.trimmed().map_or(0, |id| id.index + 1);
        loop {
            let (key, value) = storage.kept(&key(min_index), &key(max_index))?;
            let index = index_of(&key)?;
            let found = Self::decode(&value).filter(|c| c.belongs_to_log(storage, index, cluster));
            if found.is_some() {
                return found;
            }
            tracing::warn!(
                index,
                "a cached summary of the log is damaged or from another log: the node uses an older one, and loses no data"
            );
            max_index = index.checked_sub(1)?;
        }
    }

    /// Whether the checkpoint was made from the log in `storage`.
    fn belongs_to_log(&self, storage: &Storage, index: u64, cluster: ClusterId) -> bool {
        let in_log = storage.log_id_at(index) == Some(log_id_to_disk(&self.applied))
            || planted::on("h08_checkpoint_of_any_log");
        self.applied.index == index && self.admission_state.cluster == cluster && in_log
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let s = &self.admission_state;
        let membership = self.membership.membership();
        let message = v1::Checkpoint {
            applied: Some(log_id_to_wire(&self.applied)),
            membership_at: self.membership.log_id().as_ref().map(log_id_to_wire),
            membership: Some(membership_to_wire(membership)),
            cluster_id: s.cluster.to_string(),
            lineage: redoubt_proto::lineage_to(&s.lineage),
            tail: s.tail.get(),
            tail_chain: s.tail_chain.get(),
            groups: s.groups,
            db: s.db.get(),
            writer: s.writer.as_ref().map(|w| v1::CheckpointWriter {
                epoch: w.epoch.get(),
                holder: w.holder.get(),
                holder_name: w.name.clone(),
                lease_ms: w.lease.as_millis() as u64,
                released: w.released,
                renewed_wall_ms: w.renewed_wall.ms(),
                since_wall_ms: w.since.ms(),
            }),
            session: s.session.as_ref().map(|s| Command::Session(s.clone()).encode()),
            renewals: s.renewals,
            boundaries: s
                .boundaries
                .iter()
                .flat_map(|(end, chain)| [end.get(), chain.get()])
                .collect(),
            base: s.base.as_ref().map(redoubt_proto::base),
            begins: s.begins.0.get(),
            begins_chain: s.begins.1.get(),
            events: s.events.behind(0).map(event_to_wire).collect(),
            catalog: (!self.catalog.is_unused()).then(|| self.catalog.to_wire()),
        };
        let extension = v1::CheckpointSettings {
            settings: (self.settings.revision() > 0).then(|| settings::to_wire(&self.settings.to_settings())),
        };
        let shard = v1::CheckpointShard {
            record: (self.shard.revision > 0).then(|| wire::record_to(&self.shard)),
        };
        let edits = v1::CheckpointEdits {
            has_settings_edits: self.settings.has_edits(),
        };
        let region = v1::CheckpointRegion {
            record: self.region.is_used().then(|| self.region.to_wire()),
        };
        let mut bytes = vec![version_of(&message, &extension, &shard, edits, &region)];
        bytes.extend_from_slice(&message.encode_to_vec());
        bytes.extend_from_slice(&extension.encode_to_vec());
        bytes.extend_from_slice(&shard.encode_to_vec());
        bytes.extend_from_slice(&edits.encode_to_vec());
        bytes.extend_from_slice(&region.encode_to_vec());
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a checkpoint. Returns `None` if the bytes are damaged or have another version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (bytes, crc) = bytes.split_last_chunk::<4>()?;
        if crc32fast::hash(bytes) != u32::from_le_bytes(*crc) && !crate::ignores_checksums() {
            return None;
        }
        let (version, message) = bytes.split_first()?;
        let extension = v1::CheckpointSettings::decode(message).ok()?;
        let shard = v1::CheckpointShard::decode(message).ok()?;
        let edits = v1::CheckpointEdits::decode(message).ok()?;
        let region = v1::CheckpointRegion::decode(message).ok()?;
        let m = v1::Checkpoint::decode(message)
            .ok()
            .filter(|m| version_of(m, &extension, &shard, edits, &region) == *version)?;
        let session = match m.session.as_ref().map(Command::decode) {
            None => None,
            Some(Ok(Command::Session(session))) => Some(session),
            Some(_) => return None,
        };
        let writer = match m.writer {
            None => None,
            Some(w) => Some(WriterState {
                epoch: Epoch::new(w.epoch)?,
                holder: HolderId::new(w.holder)?,
                name: w.holder_name,
                lease: Duration::from_millis(w.lease_ms),
                released: w.released,
                renewed_wall: WallTime::from_ms(w.renewed_wall_ms),
                since: WallTime::from_ms(w.since_wall_ms),
            }),
        };
        // Revision 0 has no entries, and a checkpoint omits it.
        let settings = extension.settings.filter(|settings| settings.revision > 0);
        let settings = settings::from_wire(settings.unwrap_or_default());
        let shard = match shard.record {
            None => SlotRecord::default(),
            Some(record) => wire::record_from(record)?,
        };
        let region = region.record.filter(|record| record.revision > 0);
        let boundaries = m.boundaries.as_chunks::<2>().0.iter();
        Some(Checkpoint {
            applied: log_id_from_wire(&m.applied?),
            membership: StoredMembership::new(
                m.membership_at.as_ref().map(log_id_from_wire),
                membership_from_wire(m.membership?).ok()?,
            ),
            catalog: Arc::new(Catalog::from_wire(m.catalog.unwrap_or_default())?),
            settings: Arc::new(SettingsTable::from(settings).with_edits(edits.has_settings_edits)),
            shard: Arc::new(shard),
            region: RegionRecord::from_wire(region.unwrap_or_default()).ok()?,
            admission_state: AdmissionState {
                cluster: redoubt_proto::cluster_id("cluster_id", &m.cluster_id).ok()?,
                lineage: redoubt_proto::lineage_from(&m.lineage).ok()?,
                tail: Offset::new(m.tail),
                tail_chain: Chain::from_u64(m.tail_chain),
                groups: m.groups,
                db: Db::new(m.db),
                writer,
                session,
                renewals: m.renewals,
                boundaries: boundaries
                    .map(|b| (Offset::new(b[0]), Chain::from_u64(b[1])))
                    .collect(),
                base: m.base.as_ref().map(redoubt_proto::base_from).transpose().ok()?,
                begins: (Offset::new(m.begins), Chain::from_u64(m.begins_chain)),
                events: m.events.into_iter().filter_map(event_from_wire).collect(),
            },
        })
    }
}

/// Converts an event to its protobuf message.
pub(crate) fn event_to_wire(event: &Event) -> v1::JournalEvent {
    use v1::journal_event::{Acquired, Serves, What};
    let kind = match &event.what {
        EventKind::Acquired {
            cell,
            from,
            given_back,
        } => What::Acquired(Acquired {
            cell: cell.clone(),
            from: from.clone(),
            given_back: *given_back,
        }),
        EventKind::Released { cell } => What::Released(cell.clone()),
        EventKind::Serves {
            cell,
            server,
            goes_on,
        } => What::Serves(Serves {
            cell: cell.clone(),
            server: server.clone(),
            goes_on: *goes_on,
        }),
        EventKind::Base { bytes } => What::BaseBytes(*bytes),
        EventKind::Adopted => What::Adopted(true),
    };
    v1::JournalEvent {
        number: event.number,
        at_wall_ms: event.at.ms(),
        epoch: event.epoch.map_or(0, Epoch::get),
        offset: event.offset.get(),
        what: Some(kind),
    }
}

/// Converts a protobuf message to an event. Returns `None` for a kind that only a later version knows.
fn event_from_wire(event: v1::JournalEvent) -> Option<Event> {
    use v1::journal_event::What;
    let kind = match event.what? {
        What::Acquired(a) => EventKind::Acquired {
            cell: a.cell,
            from: a.from,
            given_back: a.given_back,
        },
        What::Released(cell) => EventKind::Released { cell },
        What::Serves(s) => EventKind::Serves {
            cell: s.cell,
            server: s.server,
            goes_on: s.goes_on,
        },
        What::BaseBytes(bytes) => EventKind::Base { bytes },
        What::Adopted(_) => EventKind::Adopted,
    };
    Some(Event {
        number: event.number,
        at: WallTime::from_ms(event.at_wall_ms),
        epoch: Epoch::new(event.epoch),
        offset: Offset::new(event.offset),
        what: kind,
    })
}

/// The size of one read in the search for the log's genesis.
const GENESIS_READ_BYTES: u64 = 4096;

/// Returns the cluster id with which the log began. The id comes from `beginning`, or else from the log's `Genesis` entry. The log's
/// checkpoints keep this id, even after a recovery has given the cluster a new id (`recover.rs`).
pub(crate) async fn original_cluster_id(
    beginning: Option<&Checkpoint>,
    storage: &Storage,
) -> Option<ClusterId> {
    if let Some(beginning) = beginning {
        return Some(beginning.admission_state.cluster);
    }
    let mut next = 0;
    loop {
        let records = storage.read(next, u64::MAX, GENESIS_READ_BYTES).await.ok()?;
        next = records.last()?.id.index + 1;
        for record in records.iter().filter(|r| r.kind == RecordKind::Normal) {
            // Two successive leaders may both have written a genesis. The first one wins.
            if let Ok(Command::Genesis(genesis)) = Command::decode(&record.payload) {
                return Some(genesis.cluster);
            }
        }
    }
}

/// Decodes `bytes` as a checkpoint, for `cargo fuzz`.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz(bytes: &[u8]) {
    if let Some(checkpoint) = Checkpoint::decode(bytes) {
        let again = Checkpoint::decode(&checkpoint.encode());
        assert_eq!(
            again,
            Some(checkpoint),
            "the checkpoint changed when it was encoded and decoded again"
        );
    }
}

#[cfg(test)]
mod tests;
