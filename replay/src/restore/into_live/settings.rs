//! Restores the kept users and parameters with ordinary commands. So they apply at once, and a proxy keeps them in its own journal. Each
//! command is followed by one that reads its result.

use super::error::GiveError;
use super::options::{Existing, FIRST_DB};
use super::past::Past;
use super::router::{Answer, Request};
use super::session::LiveRestore;
use crate::config::REBUILD_CONFIRM_DEADLINE;
use redoubt_resp::configuration::Lines;
use redoubt_resp::reply::Value;
use redoubt_shards::Slots;
use redoubt_types::{Setting, SettingName};
use std::collections::BTreeSet;

/// The most settings that are sent at once.
const SETTINGS_AT_ONCE: usize = 100;
/// The most names in one line.
const NAMES_MAX: usize = 20;
/// A rule that no server knows, and the name of no parameter. A server quotes it in its refusal, and a proxy's own refusal does not.
const UNKNOWN: &str = "redoubt-check";

/// The slots of each part of the source, and the settings of that part's journal.
pub(super) type Kept = Vec<(Slots, Vec<Setting>)>;

/// The results on all masters. A setting appears once, however many masters have it.
#[derive(Default)]
struct Results {
    applied: BTreeSet<String>,
    kept: BTreeSet<String>,
    warnings: BTreeSet<String>,
    failures: BTreeSet<String>,
}

impl LiveRestore {
    /// Checks that the login may change users and parameters, if the user wants them restored.
    pub(super) async fn check_settings_rights(&mut self) -> Result<(), GiveError> {
        if self.request.setting_command.is_none() || self.request.is_dry_run {
            return Ok(());
        }
        let unknown = UNKNOWN.as_bytes();
        let probes: [[&[u8]; 4]; 2] = [
            [b"ACL", b"SETUSER", unknown, unknown],
            [b"CONFIG", b"SET", unknown, b""],
        ];
        for probe in probes {
            for (_, answer) in self.router.ask_masters(&probe).await? {
                if let Some(error) = answer.error().filter(|error| !error.contains(UNKNOWN)) {
                    return Err(self.router.unfit(format!(
                        "--with-settings needs ACL SETUSER and CONFIG SET, and the user {} gets: {error}",
                        self.router.seed().user()
                    )));
                }
            }
        }
        Ok(())
    }

    /// Reads the source's settings, if the user wants them restored.
    pub(super) async fn read_settings(&mut self, past: &Past) -> Result<Kept, GiveError> {
        let mut kept = Kept::new();
        if self.request.setting_command.is_none() {
            return Ok(kept);
        }
        for part in &past.parts {
            let mut settings = part
                .client
                .settings(REBUILD_CONFIRM_DEADLINE)
                .await
                .map_err(|error| {
                    let journal = part.client.journal();
                    let why = format!("the users and parameters of journal {journal} can't be read: {error}");
                    self.router.unfit(why)
                })?;
            // No command changes these lines.
            Lines::take_from(&mut settings);
            kept.push((part.slots.clone(), settings.entries));
        }
        if kept.iter().all(|(_, entries)| entries.is_empty()) {
            let warning =
                "the source keeps no users or parameters, so those of the servers' configuration files apply";
            self.tally.outcome.warnings.push(warning.to_owned());
        }
        Ok(kept)
    }

    /// Restores either the users or the parameters. Each master gets those of the source's part with which it shares the most slots.
    pub(super) async fn restore_settings(&mut self, kept: &Kept, are_users: bool) -> Result<(), GiveError> {
        if kept.is_empty() {
            return Ok(());
        }
        let login = SettingName::User(self.router.seed().user().into());
        let mut results = Results::default();
        self.router.refresh().await;
        for slots in self.router.masters().await? {
            let model = kept.iter().max_by_key(|(owned, _)| (owned & &slots).len());
            let mut entries = model.map(|(_, entries)| entries.clone()).unwrap_or_default();
            entries.retain(|entry| entry.name.is_user() == are_users);
            if let Some(own) = entries.iter().position(|entry| entry.name == login) {
                entries.remove(own);
                results.warnings.insert(format!(
                    "the {login} keeps its current password and rules, because this restore logs in as that user"
                ));
            }
            let mut refused = Vec::new();
            for batch in entries.chunks(SETTINGS_AT_ONCE) {
                let batch = self.without_existing(&slots, batch, &mut results).await?;
                refused.extend(self.send_settings(&slots, &batch, &mut results).await?);
            }
            if !are_users && !refused.is_empty() {
                // A parameter may limit another one. For example, array-sparse-kmax must exceed array-sparse-kmin.
                let again = Vec::from_iter(refused.into_iter().map(|(entry, _)| entry));
                refused = self.send_settings(&slots, &again, &mut results).await?;
            }
            let describe =
                |(entry, why): (Setting, String)| format!("the {} was not restored: {why}", entry.name);
            results.failures.extend(refused.into_iter().map(describe));
        }
        let outcome = &mut self.tally.outcome;
        match are_users {
            true => outcome.users = results.applied.len() as u64,
            false => outcome.parameters = results.applied.len() as u64,
        }
        outcome.warnings.extend(results.warnings);
        outcome.failures.extend(results.failures);
        if !results.kept.is_empty() {
            outcome.warnings.push(format!(
                "--keep leaves these as the target has them: {}. To overwrite them, use `redoubt settings export` and `redoubt settings \
                 import`",
                list_some(&results.kept)
            ));
        }
        if self.request.is_dry_run {
            for name in results.applied {
                (self.tally.list)(format!("would set the {name}"));
            }
        } else if !results.applied.is_empty() {
            (self.tally.list)(format!("restored {}", list_some(&results.applied)));
        }
        Ok(())
    }

    /// If existing things must stay, leaves out the users that the master has, and its parameters that have another value. The target may
    /// have revoked a password or a right since.
    async fn without_existing(
        &mut self,
        slots: &Slots,
        batch: &[Setting],
        results: &mut Results,
    ) -> Result<Vec<Setting>, GiveError> {
        if self.request.existing != Existing::Keep {
            return Ok(batch.to_vec());
        }
        let requests = Vec::from_iter(batch.iter().map(|entry| inspect(Request::to(slots), &entry.name)));
        let mut missing = Vec::new();
        for (entry, answer) in batch.iter().zip(self.router.send(FIRST_DB, &requests).await?) {
            self.router
                .check(&answer, &format!("a read of the {}", entry.name))?;
            match answer.replies[0].as_array().unwrap_or_default() {
                [] => missing.push(entry.clone()),
                [_, value] if value.as_bytes() == entry.value.as_deref() => {}
                _ => drop(results.kept.insert(entry.name.to_string())),
            }
        }
        Ok(missing)
    }

    /// Returns the entries that the master has refused, each with the reason.
    async fn send_settings(
        &mut self,
        slots: &Slots,
        batch: &[Setting],
        results: &mut Results,
    ) -> Result<Vec<(Setting, String)>, GiveError> {
        let Some(command_of) = self.request.setting_command.filter(|_| !self.request.is_dry_run) else {
            results.applied.extend(batch.iter().map(label));
            return Ok(Vec::new());
        };
        let (mut commands, mut requests, mut refused) = (Vec::new(), Vec::new(), Vec::new());
        for entry in batch {
            let command = command_of(entry);
            let request = Request::to(slots).and(&Vec::from_iter(command.iter().map(Vec::as_slice)));
            requests.push(inspect(request, &entry.name));
            commands.push(command);
        }
        let answers = self.router.send(FIRST_DB, &requests).await?;
        for (index, answer) in answers.iter().enumerate() {
            let name = &batch[index].name;
            let Some(why) = fault(&batch[index], &commands[index], answer) else {
                results.applied.insert(label(&batch[index]));
                continue;
            };
            if name.is_user()
                && answer.replies[1].as_array().is_some()
                && self.is_guarded(slots, name).await?
            {
                results.warnings.insert(format!(
                    "the {name} keeps its current password and rules, because the target's proxy logs in as that user"
                ));
            } else {
                refused.push((batch[index].clone(), why));
            }
        }
        Ok(refused)
    }

    /// Whether a proxy refuses every change of this user, without asking its server.
    async fn is_guarded(&mut self, slots: &Slots, user: &SettingName) -> Result<bool, GiveError> {
        let request = Request::to(slots).and(&[b"ACL", b"SETUSER", user.as_bytes(), UNKNOWN.as_bytes()]);
        let answer = self.router.send(FIRST_DB, &[request]).await?.remove(0);
        Ok(answer.error().is_some_and(|error| !error.contains(UNKNOWN)))
    }
}

/// Adds the command that reads a setting.
fn inspect(request: Request, name: &SettingName) -> Request {
    match name {
        SettingName::User(name) => request.and(&[b"ACL", b"GETUSER", name]),
        SettingName::Parameter(name) => request.and(&[b"CONFIG", b"GET", name]),
    }
}

fn label(entry: &Setting) -> String {
    let remark = if entry.value.is_none() { " (deleted)" } else { "" };
    format!("{}{remark}", entry.name)
}

fn list_some(names: &BTreeSet<String>) -> String {
    let first = Vec::from_iter(names.iter().take(NAMES_MAX).map(String::as_str)).join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => first,
        rest => format!("{first} and {rest} more"),
    }
}

/// Says why the server lacks `entry`. `answer` has the replies to `command` and to the command that reads its result.
fn fault(entry: &Setting, command: &[Vec<u8>], answer: &Answer) -> Option<String> {
    let (values, shown) = (command.get(3..).unwrap_or_default(), &answer.replies[1]);
    let is_shown = match &entry.name {
        SettingName::User(_) if entry.value.is_none() => *shown == Value::Null,
        SettingName::User(_) => has_login(shown, values),
        SettingName::Parameter(name) => has_value(shown, name, &values.concat()),
    };
    match answer.error() {
        Some(error) => Some(error.to_owned()),
        None if is_shown => None,
        None => Some("the server accepts it, but then shows another value".to_owned()),
    }
}

/// Whether the reply to `ACL GETUSER` has the state and the passwords of `rules`. Each version lists the rights in its own way.
fn has_login(user: &Value, rules: &[Vec<u8>]) -> bool {
    let listed = |field: &str| {
        let items = user.field(field).and_then(Value::as_array).unwrap_or_default();
        BTreeSet::from_iter(items.iter().filter_map(Value::as_bytes))
    };
    let hashes = BTreeSet::from_iter(rules.iter().filter_map(|rule| rule.strip_prefix(b"#")));
    let is_on = rules.iter().any(|rule| rule == b"on");
    user.as_array().is_some()
        && listed("passwords") == hashes
        && listed("flags").contains(&b"on"[..]) == is_on
}

/// Whether the reply to `CONFIG GET` has every word of `value`. The server adds the output limit of replicas, and hides some events.
fn has_value(reply: &Value, name: &[u8], value: &[u8]) -> bool {
    let is_space = |byte: &u8| *byte == b' ';
    let shown = reply.as_array().and_then(|pair| pair.get(1)?.as_bytes());
    shown.is_some_and(|shown| {
        let words = BTreeSet::from_iter(shown.split(is_space));
        name == b"notify-keyspace-events" || value.split(is_space).all(|word| words.contains(word))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn array(words: &[&'static str]) -> Value {
        Value::Array(words.iter().map(|word| Value::Bulk((*word).into())).collect())
    }

    #[test]
    fn a_setting_counts_only_if_the_server_shows_it() {
        let fields = [
            Value::Bulk("flags".into()),
            array(&["on"]),
            Value::Bulk("passwords".into()),
            array(&["ab"]),
        ];
        let user = Value::Array(fields.to_vec());
        let rules = |text: &str| Vec::from_iter(text.split(' ').map(Vec::from));
        assert!(has_login(&user, &rules("reset on #ab ~* +@all")));
        assert!(!has_login(&user, &rules("reset on #cd")) && !has_login(&user, &rules("reset off #ab")));
        assert!(!has_login(&Value::Null, &rules("reset off")));
        assert!(has_value(
            &array(&["limit", "normal 1 slave 2"]),
            b"limit",
            b"normal 1"
        ));
        assert!(!has_value(&array(&["hz", "10"]), b"hz", b"1") && !has_value(&array(&[]), b"hz", b""));
    }
}
