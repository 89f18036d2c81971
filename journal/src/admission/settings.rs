//! Encodes and admits the log entries that replace or edit a journal's users and parameters (H32).

use super::command::{VERSION, kind};
use super::{Admission, AdmissionOutcome, Refused};
use bytes::Bytes;
use prost::Message;
use redoubt_proto::settings::{edit_from_wire, edit_to_wire, from_wire, to_wire};
use redoubt_proto::v1;
use redoubt_types::{Epoch, Setting, Settings, SettingsEdit, SettingsTable, SettingsUpdate};
use std::sync::Arc;

/// The next revision of the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SettingsChange {
    /// The writer's epoch. `None` for an administrator.
    pub(crate) epoch: Option<Epoch>,
    pub(crate) content: SettingsContent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SettingsContent {
    Whole(Settings),
    Edit { revision: u64, edit: SettingsEdit },
}

impl From<v1::SettingsChange> for SettingsChange {
    fn from(message: v1::SettingsChange) -> Self {
        SettingsChange {
            epoch: Epoch::new(message.epoch),
            content: SettingsContent::Whole(from_wire(message.settings.unwrap_or_default())),
        }
    }
}

impl From<v1::SettingsEdit> for SettingsChange {
    fn from(message: v1::SettingsEdit) -> Self {
        SettingsChange {
            epoch: Epoch::new(message.epoch),
            content: SettingsContent::Edit {
                revision: message.revision,
                edit: edit_from_wire(message),
            },
        }
    }
}

impl SettingsChange {
    pub(crate) fn revision(&self) -> u64 {
        match &self.content {
            SettingsContent::Whole(settings) => settings.revision,
            SettingsContent::Edit { revision, .. } => *revision,
        }
    }

    /// Returns an upper bound of the settings' size after this change.
    pub(crate) fn bytes_after(&self, current: &SettingsTable) -> usize {
        match &self.content {
            SettingsContent::Whole(settings) => settings.bytes(),
            SettingsContent::Edit { edit, .. } => {
                edit.entries.iter().fold(current.bytes(), |bytes, entry| {
                    let replaced = current.get(&entry.name).map_or(0, |earlier| earlier.bytes());
                    (bytes + entry.bytes()).saturating_sub(replaced)
                })
            }
        }
    }

    /// Whether this is an edit that only repeats the last changes of `current`. Some libraries send the same `CONFIG SET` at each connection.
    /// A setting that `differs` among the servers is no repeat, because each server must get it again.
    pub(crate) fn repeats_last_of(&self, current: &SettingsTable, differs: impl Fn(&[u8]) -> bool) -> bool {
        let SettingsContent::Edit { edit, .. } = &self.content else {
            return false;
        };
        let mut known = current.entries().rev();
        let is_known = |new: &Setting| {
            known
                .next()
                .is_some_and(|it| it.name == new.name && it.value == new.value)
                && !differs(new.name.as_bytes())
        };
        edit.closed_users.is_empty() && edit.entries.iter().rev().all(is_known)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let epoch = self.epoch.map_or(0, Epoch::get);
        let (kind, message) = match &self.content {
            SettingsContent::Whole(settings) => {
                let settings = Some(to_wire(settings));
                let message = v1::SettingsChange { epoch, settings };
                (kind::SETTINGS, message.encode_to_vec())
            }
            SettingsContent::Edit { revision, edit } => (
                kind::SETTINGS_EDIT,
                edit_to_wire(epoch, *revision, edit).encode_to_vec(),
            ),
        };
        [&[kind, VERSION][..], &message].concat().into()
    }

    /// Returns `None` for an entry of another kind. Also returns `None` if a field is unknown, because the nodes would disagree if this
    /// node skipped the field.
    pub(super) fn decode(entry: &[u8]) -> Option<Self> {
        let change = match entry {
            [kind::SETTINGS, VERSION, message @ ..] => Self::from(v1::SettingsChange::decode(message).ok()?),
            [kind::SETTINGS_EDIT, VERSION, message @ ..] => {
                Self::from(v1::SettingsEdit::decode(message).ok()?)
            }
            _ => return None,
        };
        Some(change).filter(|change| change.encode() == entry)
    }

    /// Changes `current`, unless the epoch is fenced or another change came first. So a new writer that reads the settings after its grant
    /// sees every change that an earlier writer has acknowledged, and a delayed request undoes no later change.
    pub(crate) fn apply(self, admission: &Admission, current: &mut Arc<SettingsTable>) -> AdmissionOutcome {
        if let Some(Err(refused)) = self.epoch.map(|epoch| admission.current_writer(epoch)) {
            return AdmissionOutcome::Refused(refused);
        }
        if let Some(why) = admission.region().role.why_read_only() {
            return AdmissionOutcome::Refused(Refused::Lineage(why.to_owned()));
        }
        if self.revision() != current.revision() + 1 {
            return AdmissionOutcome::Blank;
        }
        self.content.store(current);
        AdmissionOutcome::Done
    }
}

impl SettingsContent {
    fn store(self, current: &mut Arc<SettingsTable>) {
        match self {
            SettingsContent::Whole(settings) => {
                let table = edited_into(current, &settings).unwrap_or_else(|| settings.into());
                *current = Arc::new(table.with_edits(current.has_edits()));
            }
            SettingsContent::Edit { edit, .. } => Arc::make_mut(current).edit(edit),
        }
    }
}

/// Applies a source's `update` to its mirror. The mirror counts its own revisions, which must never go back.
pub(crate) fn copy_settings(update: SettingsUpdate, current: &mut Arc<SettingsTable>) {
    let (revision, edit) = (current.revision() + 1, update.edit);
    if !update.is_whole {
        return SettingsContent::Edit { revision, edit }.store(current);
    }
    let is_first_decision = current.revision() == 0 && update.revision > 0;
    if is_first_decision || current.is_on() != update.is_on || !current.entries().eq(&edit.entries) {
        let mut settings = Settings::default();
        (settings.revision, settings.is_on, settings.entries) = (revision, update.is_on, edit.entries);
        SettingsContent::Whole(settings).store(current);
    }
}

/// Makes `settings` from `current` by an edit, so that a standby gets only the difference. Returns `None` if no edit does that, or if
/// nothing differs. Each standby then applies all entries, and closes all its readers.
fn edited_into(current: &SettingsTable, settings: &Settings) -> Option<SettingsTable> {
    // An edit moves its entries to the end. All others keep their order.
    let mut earlier = current.entries();
    let changed = settings
        .entries
        .iter()
        .skip_while(|entry| earlier.any(|it| it == *entry));
    let mut edit = SettingsEdit {
        entries: changed.cloned().collect(),
        ..Default::default()
    };
    let deleted = edit.entries.iter().filter(|entry| entry.value.is_none());
    edit.closed_users = deleted.map(|entry| entry.name.as_bytes().to_vec()).collect();
    let mut table = (!edit.entries.is_empty()).then(|| current.clone())?;
    table.edit(edit);
    (table.is_on() == settings.is_on && table.entries().eq(&settings.entries)).then_some(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{Acquire, Command, Genesis, Refused};
    use redoubt_proto::settings::{from_file, to_file};
    use redoubt_types::{ClusterId, HolderId, ReplId, Setting, SettingName, WallTime};

    const MESSAGE: &[u8] = b"\x08\x01\x10\x01\x1a\x0b\x08\x01\x12\x01a\x1a\x02on\x20\x01";

    fn settings(revision: u64) -> Settings {
        let mut settings = Settings::default();
        (settings.revision, settings.is_on) = (revision, true);
        settings.record(Setting {
            name: SettingName::User("a".into()),
            value: Some("on".into()),
            is_created: true,
        });
        settings
    }

    fn change(epoch: u64, revision: u64) -> SettingsChange {
        SettingsChange {
            epoch: Epoch::new(epoch),
            content: SettingsContent::Whole(settings(revision)),
        }
    }

    fn edit(epoch: u64, revision: u64) -> SettingsChange {
        let mut edit = SettingsEdit::default();
        (edit.entries, edit.closed_users) = (settings(0).entries, vec!["b".into()]);
        SettingsChange {
            epoch: Epoch::new(epoch),
            content: SettingsContent::Edit { revision, edit },
        }
    }

    #[test]
    fn an_edit_keeps_its_bytes() {
        let entry = b"\x0d\x01\x08\x02\x10\x03\x1a\x0b\x08\x01\x12\x01a\x1a\x02on\x20\x01\x22\x01b";
        assert_eq!(edit(2, 3).encode(), entry[..]);
        assert_eq!(SettingsChange::decode(entry), Some(edit(2, 3)));
        assert_eq!(SettingsChange::decode(&[&entry[..], b"\x28\x01"].concat()), None);
    }

    #[test]
    fn only_an_edit_that_repeats_the_last_changes_needs_no_entry() {
        let parameter = |name: &'static str, value: &'static str| Setting {
            name: SettingName::Parameter(name.into()),
            value: Some(value.into()),
            is_created: false,
        };
        let mut current = SettingsTable::default();
        let known = vec![parameter("a", "1"), parameter("b", "2")];
        current.edit(SettingsEdit {
            entries: known.clone(),
            closed_users: Vec::new(),
        });
        for (entries, closed_users, is_needless) in [
            (known.clone(), vec![], true),
            (vec![parameter("b", "2")], vec![], true),
            (vec![parameter("a", "1")], vec![], false),
            (vec![parameter("b", "3")], vec![], false),
            ([vec![parameter("c", "1")], known.clone()].concat(), vec![], false),
            (known, vec!["app".into()], false),
        ] {
            let content = SettingsContent::Edit {
                revision: 2,
                edit: SettingsEdit {
                    entries,
                    closed_users,
                },
            };
            let change = SettingsChange { epoch: None, content };
            assert_eq!(
                change.repeats_last_of(&current, |_| false),
                is_needless,
                "{change:?}"
            );
        }
    }

    #[test]
    fn a_standby_gets_only_the_difference_of_a_whole_entry() {
        let (current, mut next) = (SettingsTable::from(settings(1)), settings(2));
        assert_eq!(edited_into(&current, &next), None, "nothing differs");
        let deletion = Setting {
            name: SettingName::User("b".into()),
            value: None,
            is_created: false,
        };
        next.record(deletion.clone());
        let update = edited_into(&current, &next).unwrap().since(1).edit;
        assert_eq!(
            (update.entries, update.closed_users),
            (vec![deletion], vec!["b".into()])
        );
        next.forget(&SettingName::User("a".into()));
        assert_eq!(edited_into(&current, &next), None, "a name is forgotten");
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
        let file = to_file(&settings(1));
        assert_eq!(file[..file.len() - 4], [b"redoubtU\x01\0\0\0", MESSAGE].concat());
        assert_eq!(from_file(&file), Ok(settings(1)));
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
        assert_eq!(current.to_settings(), settings(2));
        let mut apply = |epoch, revision| edit(epoch, revision).apply(&admission, &mut current);
        assert!(matches!(apply(1, 3), AdmissionOutcome::Refused(_)));
        assert_eq!(apply(2, 3), AdmissionOutcome::Done);
        assert_eq!(apply(2, 3), AdmissionOutcome::Blank, "a delayed request");
        assert_eq!(current.to_settings(), settings(3));
    }
}
