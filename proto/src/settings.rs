//! Converts a journal's settings to and from their message, and to and from the file that archives and exports hold.

use crate::{InvalidField, v1};
use prost::Message;
use redoubt_types::{Setting, SettingName, Settings, SettingsEdit, SettingsUpdate, payload_crc};

/// The first bytes of a file: the magic and the version 1. The message and a CRC-32 of all earlier bytes follow.
const FILE_HEADER: &[u8] = b"redoubtU\x01\0\0\0";
/// No valid file is larger.
pub const FILE_BYTES_MAX: usize = Settings::BYTES_MAX + 64;

fn entry_to_wire(entry: &Setting) -> v1::ServerSetting {
    v1::ServerSetting {
        is_user: entry.name.is_user(),
        name: entry.name.as_bytes().to_vec().into(),
        value: entry.value.clone().map(Into::into),
        is_created: entry.is_created,
    }
}

fn entry_from_wire(entry: v1::ServerSetting) -> Setting {
    // Copies, because a value that shared the message's buffer would keep all of it in memory.
    Setting {
        name: match entry.is_user {
            true => SettingName::User(entry.name.to_vec()),
            false => SettingName::Parameter(entry.name.to_vec()),
        },
        value: entry.value.map(|value| value.to_vec()),
        is_created: entry.is_created,
    }
}

/// Converts settings to their message.
pub fn to_wire(settings: &Settings) -> v1::ServerSettings {
    v1::ServerSettings {
        revision: settings.revision,
        is_on: settings.is_on,
        entries: settings.entries.iter().map(entry_to_wire).collect(),
    }
}

/// Converts a message to settings.
pub fn from_wire(message: v1::ServerSettings) -> Settings {
    Settings {
        revision: message.revision,
        is_on: message.is_on,
        entries: message.entries.into_iter().map(entry_from_wire).collect(),
    }
}

/// Converts an edit to its message.
pub fn edit_to_wire(epoch: u64, revision: u64, edit: &SettingsEdit) -> v1::SettingsEdit {
    v1::SettingsEdit {
        epoch,
        revision,
        entries: edit.entries.iter().map(entry_to_wire).collect(),
        closed_users: edit.closed_users.iter().map(|user| user.clone().into()).collect(),
    }
}

/// Converts a message to an edit.
pub fn edit_from_wire(message: v1::SettingsEdit) -> SettingsEdit {
    SettingsEdit {
        entries: message.entries.into_iter().map(entry_from_wire).collect(),
        closed_users: message.closed_users.iter().map(|user| user.to_vec()).collect(),
    }
}

/// Converts an update to its message.
pub fn update_to_wire(update: &SettingsUpdate) -> v1::WatchSettingsResponse {
    v1::WatchSettingsResponse {
        refused: None,
        edit: Some(edit_to_wire(0, update.revision, &update.edit)),
        is_on: update.is_on,
        is_whole: update.is_whole,
    }
}

/// Converts a message to an update.
pub fn update_from_wire(message: v1::WatchSettingsResponse) -> SettingsUpdate {
    let (edit, mut update) = (message.edit.unwrap_or_default(), SettingsUpdate::default());
    (update.revision, update.is_on, update.is_whole) = (edit.revision, message.is_on, message.is_whole);
    update.edit = edit_from_wire(edit);
    update
}

/// Returns the content of a file with these settings.
pub fn to_file(settings: &Settings) -> Vec<u8> {
    let mut file = [FILE_HEADER, &to_wire(settings).encode_to_vec()].concat();
    file.extend(payload_crc(&file).to_le_bytes());
    file
}

/// Reads the content of a file.
///
/// # Errors
/// When the file is damaged, or has another format.
pub fn from_file(file: &[u8]) -> Result<Settings, InvalidField> {
    let (content, crc) = file.split_last_chunk().unwrap_or((&[], &[0; 4]));
    let Some(message) = content.strip_prefix(FILE_HEADER) else {
        return Err(InvalidField::new(
            "header",
            "the file is not in the format that this version of `redoubt settings export` writes",
        ));
    };
    if payload_crc(content) != u32::from_le_bytes(*crc) {
        return Err(InvalidField::new("checksum", "the file is damaged"));
    }
    let message = v1::ServerSettings::decode(message);
    message
        .map(from_wire)
        .map_err(|e| InvalidField::new("settings", e.to_string()))
}
