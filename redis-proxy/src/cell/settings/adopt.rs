//! Reads the users and parameters of an adopted server, so that the journal keeps them with its data.
//!
//! A kept name overrides every server's configuration. So the journal takes only the values that somebody has chosen.

use super::server::{self, CallError, Values};
use crate::session::upstream::{Control, DEFAULT_USER};
use redoubt_resp::configuration::{Class, Parameter};
use redoubt_types::{Setting, SettingName, SettingsTable};

/// A parameter of Valkey 8 and later, which have other defaults than Redis.
const ONLY_IN_VALKEY: &str = "dual-channel-replication-enabled";

/// Returns the entries that make `kept` equal to the server.
pub(super) async fn read(control: &mut Control, kept: &SettingsTable) -> Result<Vec<Setting>, CallError> {
    let mut values = server::read_all_parameters(control).await?;
    let mut deleted = Vec::new();
    if let Some(users) = server::read_all_users(control).await? {
        let kept_users = kept.entries().filter(|entry| entry.name.is_user());
        let gone = kept_users.filter(|entry| !users.contains_key(&entry.name));
        deleted.extend(gone.map(|entry| (entry.name.clone(), None)));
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
    let is_valkey = values.contains_key(&SettingName::Parameter(ONLY_IN_VALKEY.into()));
    values.into_iter().filter(move |(name, value)| {
        let value = String::from_utf8_lossy(value);
        let is_chosen = match name {
            SettingName::User(user) => {
                user != DEFAULT_USER.as_bytes()
                    || value.replace(" sanitize-payload", "") != "on nopass ~* &* +@all"
            }
            SettingName::Parameter(parameter) => {
                let listed = Parameter::listed(&String::from_utf8_lossy(parameter));
                let kept = listed.filter(|listed| listed.class == Class::Kept);
                kept.and_then(|kept| kept.default_value(is_valkey))
                    .is_some_and(|default| value != default)
            }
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
            parameter("lazyfree-lazy-expire", "yes"),
            parameter("maxmemory", "1000"),
        ];
        let others = [
            user("default", "on nopass sanitize-payload ~* &* +@all"),
            parameter("hz", "10"),
            parameter("lazyfree-lazy-eviction", "no"),
            parameter("databases", "4"),
            parameter("repl-timeout", "5"),
        ];
        let values = Values::from_iter(adopted.iter().cloned().chain(others));
        assert_eq!(Vec::from_iter(chosen(values, &SettingsTable::default())), adopted);
    }
}
