//! Encodes and admits the log entry that replaces a journal's users and parameters (H32).

use super::command::{VERSION, kind};
use super::{Admission, AdmissionOutcome};
use bytes::Bytes;
use prost::Message;
use redoubt_proto::settings::{from_wire, to_wire};
use redoubt_proto::v1;
use redoubt_types::{Epoch, Settings};
use std::sync::Arc;

const HEAD: [u8; 2] = [kind::SETTINGS, VERSION];

/// The next revision of the settings. It is no [`super::Command`], because that exported type can't gain a variant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SettingsChange {
    /// The writer's epoch. `None` for an administrator.
    pub(crate) epoch: Option<Epoch>,
    pub(crate) settings: Settings,
}

impl From<v1::SettingsChange> for SettingsChange {
    fn from(message: v1::SettingsChange) -> Self {
        SettingsChange {
            epoch: Epoch::new(message.epoch),
            settings: from_wire(message.settings.unwrap_or_default()),
        }
    }
}

impl SettingsChange {
    pub(crate) fn encode(&self) -> Bytes {
        let message = v1::SettingsChange {
            epoch: self.epoch.map_or(0, Epoch::get),
            settings: Some(to_wire(&self.settings)),
        };
        [&HEAD[..], &message.encode_to_vec()].concat().into()
    }

    /// Returns `None` for an entry of another kind. Also returns `None` if a field is unknown, because the nodes would disagree if this
    /// node skipped the field.
    pub(crate) fn decode(entry: &[u8]) -> Option<Self> {
        let message = v1::SettingsChange::decode(entry.strip_prefix(&HEAD)?).ok()?;
        Some(Self::from(message)).filter(|change| change.encode() == entry)
    }

    /// Replaces `current`, unless the epoch is fenced or another change came first. So a new writer that reads the settings after its grant
    /// sees every change that an earlier writer has acknowledged.
    pub(crate) fn apply(self, admission: &Admission, current: &mut Arc<Settings>) -> AdmissionOutcome {
        if let Some(Err(refused)) = self.epoch.map(|epoch| admission.current_writer(epoch)) {
            return AdmissionOutcome::Refused(refused);
        }
        if self.settings.revision != current.revision + 1 {
            return AdmissionOutcome::Blank;
        }
        *current = Arc::new(self.settings);
        AdmissionOutcome::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{Acquire, Command, Genesis, Refused};
    use redoubt_proto::settings::{from_file, to_file};
    use redoubt_types::{ClusterId, HolderId, ReplId, Setting, SettingName, WallTime};

    const MESSAGE: &[u8] = b"\x08\x01\x10\x01\x1a\x0b\x08\x01\x12\x01a\x1a\x02on\x20\x01";

    fn change(epoch: u64, revision: u64) -> SettingsChange {
        let mut settings = Settings::default();
        (settings.revision, settings.is_on) = (revision, true);
        settings.record(Setting {
            name: SettingName::User("a".into()),
            value: Some("on".into()),
            is_created: true,
        });
        let epoch = Epoch::new(epoch);
        SettingsChange { epoch, settings }
    }

    #[test]
    fn an_entry_keeps_its_bytes_and_an_unknown_field_is_refused() {
        let entry = [b"\x0b\x01\x08\x02\x12\x11", MESSAGE].concat();
        assert_eq!(change(2, 1).encode(), entry);
        assert_eq!(SettingsChange::decode(&entry), Some(change(2, 1)));
        let later = [&entry[..], b"\x18\x01"].concat();
        assert_eq!(SettingsChange::decode(&later), None);
        assert!(Command::decode(&later.into()).is_err());
    }

    #[test]
    fn a_file_keeps_its_bytes_and_any_damage_is_found() {
        let file = to_file(&change(0, 1).settings);
        assert_eq!(file[..file.len() - 4], [b"redoubtU\x01\0\0\0", MESSAGE].concat());
        assert_eq!(from_file(&file), Ok(change(0, 1).settings));
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert!(
                from_file(&damaged).is_err() && from_file(&file[..at]).is_err(),
                "{at}"
            );
        }
    }

    #[test]
    fn h32_only_the_current_epoch_or_an_admin_stores_the_next_revision() {
        let mut admission = Admission::new();
        admission.apply(&Command::Genesis(Genesis {
            cluster: ClusterId::new([1; 16]),
            replid: ReplId::from_random([1; 20]),
        }));
        for seen_renewals in 0..2 {
            admission.apply(&Command::Acquire(Acquire {
                holder: HolderId::new(seen_renewals + 1).unwrap(),
                name: String::new(),
                lease: Default::default(),
                seen_renewals,
                sent: WallTime::default(),
            }));
        }
        let mut current = Arc::default();
        let mut apply = |epoch, revision| change(epoch, revision).apply(&admission, &mut current);
        assert!(matches!(
            apply(1, 1),
            AdmissionOutcome::Refused(Refused::Fenced { .. })
        ));
        assert_eq!(apply(2, 2), AdmissionOutcome::Blank);
        assert_eq!(apply(2, 1), AdmissionOutcome::Done);
        assert_eq!(apply(0, 1), AdmissionOutcome::Blank);
        assert_eq!(apply(0, 2), AdmissionOutcome::Done);
        assert_eq!(*current, change(0, 2).settings);
    }
}
