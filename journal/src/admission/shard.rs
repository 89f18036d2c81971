//! Encodes and admits the log entry that changes a shard's slot record.

use super::command::{VERSION, kind};
use super::{Admission, AdmissionOutcome};
use bytes::Bytes;
use prost::Message;
use redoubt_proto::v1;
use redoubt_shards::{Change, SlotRecord, wire};
use redoubt_types::Epoch;
use std::sync::Arc;

const HEAD: [u8; 2] = [kind::SHARD, VERSION];

/// A change of the slot record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardChange {
    /// The writer's epoch. `None` for an administrator.
    pub(crate) epoch: Option<Epoch>,
    /// The revision that the author saw.
    pub(crate) revision: u64,
    pub(crate) change: Change,
}

impl ShardChange {
    pub(crate) fn from_wire(message: v1::ShardChange) -> Option<Self> {
        let (epoch, change) = (Epoch::new(message.epoch), wire::change_from(message.change?)?);
        change.is_allowed(epoch.is_some()).then_some(ShardChange {
            epoch,
            revision: message.revision,
            change,
        })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let message = wire::change_to(self.epoch, self.revision, self.change.clone());
        [&HEAD[..], &message.encode_to_vec()].concat().into()
    }

    /// Returns `None` for an entry of another kind, or with an unknown field.
    pub(super) fn decode(entry: &[u8]) -> Option<Self> {
        let message = v1::ShardChange::decode(entry.strip_prefix(&HEAD)?).ok()?;
        Self::from_wire(message).filter(|change| change.encode() == entry)
    }

    /// Returns the next record, or `None` if `current` has another revision.
    pub(crate) fn next_record(
        &self,
        admission: &Admission,
        current: &SlotRecord,
    ) -> Result<Option<SlotRecord>, &'static str> {
        if self.revision != current.revision {
            return Ok(None);
        }
        if let Some(why) = admission.region().role.why_read_only() {
            return Err(why);
        }
        if current.revision == 0 && admission.region().partner.is_some() {
            return Err("a journal with a mirror can't become a shard");
        }
        let next = current.changed(self.change.clone(), admission.position().tail)?;
        match current.revision == 0 && admission.writer().is_some() {
            true => Err("the journal has had a writer, and only a new journal can become a shard"),
            false => Ok(Some(next)),
        }
    }

    pub(crate) fn apply(&self, admission: &Admission, current: &mut Arc<SlotRecord>) -> AdmissionOutcome {
        if let Some(Err(refused)) = self.epoch.map(|epoch| admission.current_writer(epoch)) {
            return AdmissionOutcome::Refused(refused);
        }
        let Ok(Some(next)) = self.next_record(admission, current) else {
            return AdmissionOutcome::Blank;
        };
        *current = Arc::new(next);
        AdmissionOutcome::Done
    }
}

/// Gives a mirror the record of its source. Each journal counts its own revisions, because a proxy ignores a revision that goes back.
pub(crate) fn copy_slots(mut copied: SlotRecord, current: &mut Arc<SlotRecord>) {
    copied.revision = current.revision + 1;
    *current = Arc::new(copied);
}

/// Keeps a shard that is promoted by force from serving, until the dataset's other shards have stopped copying too (R10).
pub(crate) fn await_other_shards(current: &mut Arc<SlotRecord>) {
    if current.revision > 0 {
        let record = Arc::make_mut(current);
        (record.revision, record.is_loading, record.master) = (record.revision + 1, true, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{Acquire, Command, Genesis, Refused};
    use redoubt_types::{ClusterId, HolderId, ReplId};

    fn create() -> ShardChange {
        ShardChange {
            epoch: None,
            revision: 0,
            change: Change::Create((2..5).collect()),
        }
    }

    #[test]
    fn an_entry_keeps_its_bytes_and_an_unknown_field_is_refused() {
        let entry = b"\x0c\x01\x1a\x04\x0a\x02\x02\x03";
        assert_eq!(create().encode(), entry[..]);
        assert_eq!(ShardChange::decode(entry), Some(create()));
        assert_eq!(ShardChange::decode(&[&entry[..], b"\xf8\x01\x01"].concat()), None);
    }

    #[test]
    fn only_the_current_epoch_changes_the_revision_that_it_saw() {
        let (mut admission, mut record) = (Admission::new(), Arc::default());
        admission.apply(&Command::Genesis(Genesis {
            cluster: ClusterId::new([1; 16]),
            replid: ReplId::from_random([1; 20]),
        }));
        assert_eq!(create().apply(&admission, &mut record), AdmissionOutcome::Done);
        for seen_renewals in 0..2 {
            let holder = HolderId::new(seen_renewals + 1).unwrap();
            let (name, lease, sent) = Default::default();
            admission.apply(&Command::Acquire(Acquire {
                holder,
                name,
                lease,
                seen_renewals,
                sent,
            }));
        }
        assert_eq!(
            create().apply(&admission, &mut Arc::default()),
            AdmissionOutcome::Blank
        );
        let mut apply = |epoch| {
            ShardChange {
                epoch: Epoch::new(epoch),
                revision: 1,
                change: Change::Standbys(Vec::new()),
            }
            .apply(&admission, &mut record)
        };
        assert!(matches!(
            apply(1),
            AdmissionOutcome::Refused(Refused::Fenced { .. })
        ));
        assert_eq!(
            [apply(2), apply(2)],
            [AdmissionOutcome::Done, AdmissionOutcome::Blank]
        );
    }
}
