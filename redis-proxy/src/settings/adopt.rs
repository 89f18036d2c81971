//! Reads the users and parameters of an adopted server, so that the journal keeps them with its data.
//!
//! A kept name overrides every server's configuration. So the journal takes only the values that somebody has chosen.

use super::server::{self, CallError, Values};
use crate::upstream::{Control, DEFAULT_USER};
use redoubt_types::{Setting, SettingName, SettingsTable};

const DEFAULTS: &str = include_str!("defaults.txt");

/// Returns the entries that make `kept` equal to the server. They include no users unless `has_rights` is set.
pub(super) async fn read(
    control: &mut Control,
    kept: &SettingsTable,
    has_rights: bool,
) -> Result<Vec<Setting>, CallError> {
    let mut values = server::read_parameters(control, &[b"*"])
        .await?
        .unwrap_or_default();
    let mut deleted = Vec::new();
    if has_rights && let Some(users) = server::read_users_except(control, |_| false).await? {
        let kept_users = kept.entries().filter(|entry| entry.name.is_user());
        deleted.extend(
            kept_users
                .filter(|entry| !users.contains_key(&entry.name))
                .map(|entry| (entry.name.clone(), None)),
        );
        values.extend(users);
    }
    let entry = |(name, value)| Setting {
        name,
        value,
        is_created: false,
    };
    let chosen = chosen(values, kept).map(|(name, value)| (name, Some(value)));
    Ok(chosen.chain(deleted).map(entry).collect())
}

fn chosen(values: Values, kept: &SettingsTable) -> impl Iterator<Item = (SettingName, Vec<u8>)> {
    values.into_iter().filter(|(name, value)| {
        let value = String::from_utf8_lossy(value);
        let is_chosen = match name {
            SettingName::User(user) => {
                user != DEFAULT_USER.as_bytes()
                    || value.replace(" sanitize-payload", "") != "on nopass ~* &* +@all"
            }
            SettingName::Parameter(parameter) => DEFAULTS
                .lines()
                .filter_map(|line| line.split_once('='))
                .any(|(known, defaults)| {
                    known.as_bytes() == parameter && defaults.split('|').all(|it| it != value)
                }),
        };
        is_chosen || kept.get(name).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_differ_from_a_stock_server_are_adopted() {
        let parameter = |name: &str, value: &str| (SettingName::Parameter(name.into()), value.into());
        let user = |name: &str, rules: &str| (SettingName::User(name.into()), rules.into());
        let adopted = [
            user("app", "on nopass ~* &* +@all"),
            parameter("maxmemory", "1000"),
        ];
        let others = [
            user("default", "on nopass sanitize-payload ~* &* +@all"),
            parameter("hz", "10"),
            parameter("lazyfree-lazy-expire", "yes"),
            parameter("databases", "4"),
            parameter("repl-timeout", "5"),
        ];
        let values = Values::from_iter(adopted.iter().cloned().chain(others));
        assert_eq!(Vec::from_iter(chosen(values, &SettingsTable::default())), adopted);
    }
}
