//! Sums up a server's users for the cell's report, so that the verdict can compare the cells. This module is pure.

/// A report has little room. With longer names than this, the summary has their number instead.
const NAMES_BYTES_MAX: usize = 900;

/// Returns the setting `users` for the lines of `ACL LIST`. Its checksum shows whether two servers have the same permissions, without
/// revealing them.
pub(crate) fn user_summary(mut lines: Vec<&[u8]>, version: (u32, u32, u32)) -> String {
    lines.sort_unstable();
    let lines = Vec::from_iter(lines.into_iter().map(String::from_utf8_lossy));
    let names = Vec::from_iter(
        lines
            .iter()
            .map(|line| line.split(' ').nth(1).unwrap_or_default()),
    );
    let names = Some(names.join(",")).filter(|names| names.len() <= NAMES_BYTES_MAX);
    let rules = lines.iter().map(|line| match version < (7, 2, 0) {
        true => in_fixed_order(line),
        false => line.to_string(),
    });
    // Redis 7.0 lists the default rule `sanitize-payload` only for a user that was reset, as the journal's users are on a standby.
    let rules = Vec::from_iter(rules).join("\n").replace(" sanitize-payload", "");
    let checksum = crc32fast::hash(rules.as_bytes());
    let names = names.unwrap_or_else(|| format!("{} users", lines.len()));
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
        user_summary(vec![format!("user app {rules}").as_bytes()], (7, 0, 15))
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
        let lines = Vec::from_iter((0..1000).map(|n| format!("user tenant-{n} on")));
        let summary = user_summary(lines.iter().map(String::as_bytes).collect(), (8, 0, 0));
        assert!(summary.starts_with("users=1000 users ("), "{summary}");
    }
}
