//! Sums up a server's users for the cell's report, so that the verdict can compare the cells.

use super::FEW_USERS;
use super::server::{self, CallError, Values};
use crate::session::upstream::{Control, DEFAULT_USER};
use redoubt_env::planted;
use redoubt_types::SettingName;

/// A report has little room. With longer names than this, the summary has their number instead.
const NAMES_BYTES_MAX: usize = 900;

/// Returns the setting `users`, or `None` if the server refuses. Of many users, it covers only the names and the rules of `default`.
pub(crate) async fn read(
    control: &mut Control,
    version: (u32, u32, u32),
) -> Result<Option<String>, CallError> {
    let default = SettingName::User(DEFAULT_USER.into());
    let users = match server::user_names(control).await? {
        Some(names) if names.len() > FEW_USERS => {
            let names = names.into_iter().map(|name| (name, Vec::new()));
            let read = server::read_users(control, &[&default]).await?;
            read.map(|default| names.chain(default).collect())
        }
        _ => server::list_users_as_printed(control).await?,
    };
    Ok(users.map(|mut users| {
        if users.len() > FEW_USERS {
            for (_, rules) in users.iter_mut().filter(|(name, _)| **name != default) {
                rules.clear();
            }
        }
        user_summary(&users, version)
    }))
}

/// The checksum shows whether two servers have the same permissions, without revealing them.
fn user_summary(users: &Values, version: (u32, u32, u32)) -> String {
    let text = String::from_utf8_lossy;
    let names = Vec::from_iter(users.keys().map(|name| text(name.as_bytes()))).join(",");
    let names =
        Some(names).filter(|names| names.len() <= NAMES_BYTES_MAX || planted::on("report_lists_every_user"));
    let lines = users.iter().map(|(name, rules)| {
        let line = format!("user {} {}", text(name.as_bytes()), text(rules));
        if version < (7, 2, 0) {
            in_fixed_order(&line)
        } else {
            line
        }
    });
    // Redis 7.0 lists the default rule `sanitize-payload` only for a user that was reset, as the journal's users are on a standby.
    let rules = Vec::from_iter(lines).join("\n").replace(" sanitize-payload", "");
    let checksum = crc32fast::hash(rules.as_bytes());
    let names = names.unwrap_or_else(|| format!("{} users", users.len()));
    format!("users={names} ({checksum:08x})")
}

/// Redis 7.0 lists the rules for single commands in the order of a hash table, which differs between processes. They follow the rules for
/// categories, and name each command once. So sorting them keeps their meaning.
fn in_fixed_order(line: &str) -> String {
    let is_command = |rule: &&str| rule.starts_with(['+', '-']) && !rule[1..].starts_with('@');
    // A selector's closing parenthesis must stay in its place.
    let spaced = line.replace(") ", " ) ");
    let spaced = spaced
        .strip_suffix(')')
        .map_or(spaced.clone(), |rest| format!("{rest} )"));
    let mut rules = Vec::from_iter(spaced.split(' '));
    for commands in rules.chunk_by_mut(|a, b| is_command(a) && is_command(b)) {
        commands.sort_unstable();
    }
    rules.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(rules: &str) -> String {
        user_summary(
            &Values::from([(SettingName::User("app".into()), rules.into())]),
            (7, 0, 15),
        )
    }

    #[test]
    fn the_order_of_single_commands_does_not_count_but_their_selector_does() {
        let first = summary("+@all -@admin -keys +info (~a -@all +get +set)");
        assert_eq!(first, summary("+@all -@admin +info -keys (~a -@all +set +get)"));
        assert_ne!(first, summary("+@all -@admin +info +get (~a -@all +set -keys)"));
        assert_ne!(first, summary("+@all -@admin -keys -info (~a -@all +get +set)"));
    }

    #[test]
    fn many_users_fit_into_a_report() {
        let user = |n| (SettingName::User(format!("tenant-{n}").into()), "on".into());
        let summary = user_summary(&(0..1000).map(user).collect(), (8, 0, 0));
        assert!(summary.starts_with("users=1000 users ("), "{summary}");
    }
}
