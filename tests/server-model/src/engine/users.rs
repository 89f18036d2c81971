//! Implements the `ACL` commands, for users that have all commands or none, and all keys or none.
//! The user `default` follows `requirepass`, and has no other rules.

use super::{ClientId, Engine};
use crate::wire::{OK, Outcome, Reply, text};
use bytes::Bytes;

const DEFAULT: &str = "default";
const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. \
                              Try 'resetkeys' to start with an empty list of patterns";

#[derive(Clone, Debug, Default)]
pub(super) struct User {
    is_on: bool,
    /// Redis 7.0 lists this flag only after a `reset`.
    was_reset: bool,
    hashes: Vec<String>,
    /// The patterns, as Redis lists them. Each of them stands for all keys.
    pub(super) keys: Vec<String>,
    /// Whether the user has got `~*` literally. `%RW~*` is listed in the same way, but other patterns may follow it.
    has_all_keys: bool,
    has_channels: bool,
    pub(super) has_commands: bool,
}

/// Stands for SHA-256.
fn hash(password: &[u8]) -> String {
    format!(
        "{:064x}",
        crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, password)
    )
}

impl User {
    pub(super) fn accepts(&self, password: &[u8]) -> bool {
        self.is_on && self.hashes.contains(&hash(password))
    }

    fn apply(&mut self, rule: &[u8]) -> Result<(), String> {
        match rule {
            b"on" | b"off" => self.is_on = rule == b"on",
            b"reset" => (*self, self.was_reset) = (User::default(), true),
            b"sanitize-payload" => self.was_reset = true,
            b"resetpass" => self.hashes.clear(),
            [b'>', password @ ..] => self.hashes.push(hash(password)),
            [b'#', hash @ ..] => self.hashes.push(text(hash).to_string()),
            b"~*" => (self.keys, self.has_all_keys) = (vec!["~*".to_owned()], true),
            [b'~', ..] | [b'%', b'R', b'W', b'~', ..] if self.has_all_keys => {
                return Err(format!(
                    "ERR Error in ACL SETUSER modifier '{}': {AFTER_ALL_KEYS}",
                    text(rule)
                ));
            }
            [b'~', pattern @ ..] | [b'%', b'R', b'W', b'~', pattern @ ..] => {
                self.keys.push(format!("~{}", text(pattern)))
            }
            b"&*" | b"resetchannels" => self.has_channels = rule == b"&*",
            b"+@all" | b"-@all" => self.has_commands = rule == b"+@all",
            _ => {
                return Err(format!(
                    "ERR Error in ACL SETUSER modifier '{}': Syntax error",
                    text(rule)
                ));
            }
        }
        Ok(())
    }

    fn flags(&self) -> Vec<&'static str> {
        let state = if self.is_on { "on" } else { "off" };
        [state]
            .into_iter()
            .chain(self.was_reset.then_some("sanitize-payload"))
            .collect()
    }

    fn commands(&self) -> &'static str {
        if self.has_commands { "+@all" } else { "-@all" }
    }

    fn listing(&self) -> String {
        let hashes = String::from_iter(self.hashes.iter().map(|hash| format!(" #{hash}")));
        let keys = String::from_iter(self.keys.iter().map(|pattern| format!(" {pattern}")));
        let channels = if self.has_channels { "&*" } else { "resetchannels" };
        format!(
            "{}{hashes}{keys} {channels} {}",
            self.flags().join(" "),
            self.commands()
        )
    }
}

impl Engine {
    /// Creates the user of the argument `--user NAME RULE...`.
    pub(super) fn add_configured_user(&mut self) -> Result<(), String> {
        let words = self
            .config
            .text("user")
            .split_whitespace()
            .map(|word| Bytes::from(word.to_owned()));
        let args = Vec::from_iter(["ACL".into(), "SETUSER".into()].into_iter().chain(words));
        match args.len() {
            2 => Ok(()),
            _ => self.set_user(ClientId::default(), &args).map(drop),
        }
    }

    /// Returns the users except `default`, with their passwords.
    pub(crate) fn passwords(&self) -> Vec<(Bytes, Vec<String>)> {
        Vec::from_iter(
            self.users
                .iter()
                .map(|(name, user)| (name.clone(), user.hashes.clone())),
        )
    }

    pub(super) fn name_own_user(&mut self, id: ClientId, _: &[Bytes]) -> Outcome {
        Ok(Reply::Bulk(
            self.clients[&id].user.clone().unwrap_or(DEFAULT.into()),
        ))
    }

    pub(super) fn list_users(&mut self, _: ClientId, _: &[Bytes]) -> Outcome {
        let password = match self.config.text("requirepass") {
            "" => "nopass",
            _ => "#hidden",
        };
        let line = |(name, user): (&Bytes, &User)| format!("user {} {}", text(name), user.listing());
        let mut lines = Vec::from_iter(self.users.iter().map(line));
        lines.push(format!("user {DEFAULT} on {password} ~* &* +@all"));
        lines.sort();
        Ok(Reply::bulks(lines.into_iter().map(Bytes::from)))
    }

    pub(super) fn name_users(&mut self, _: ClientId, _: &[Bytes]) -> Outcome {
        let mut names = Vec::from_iter(self.users.keys().cloned().chain([DEFAULT.into()]));
        names.sort();
        Ok(Reply::bulks(names))
    }

    pub(super) fn get_user(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        if args[2] == DEFAULT {
            return Err("ERR the model shows the default user only in ACL LIST".to_owned());
        }
        let Some(user) = self.users.get(&args[2]) else {
            return Ok(Reply::bulk_or_null(None));
        };
        let all_if = |has_all, pattern| Reply::text(if has_all { pattern } else { "" });
        let fields = [
            ("flags", Reply::bulks(user.flags().into_iter().map(Bytes::from))),
            (
                "passwords",
                Reply::bulks(user.hashes.iter().cloned().map(Bytes::from)),
            ),
            ("commands", Reply::text(user.commands())),
            ("keys", Reply::text(user.keys.join(" "))),
            ("channels", all_if(user.has_channels, "&*")),
            ("selectors", Reply::bulks([])),
        ];
        let fields = fields
            .into_iter()
            .flat_map(|(name, value)| [Reply::text(name), value]);
        Ok(Reply::Array(fields.collect()))
    }

    pub(super) fn set_user(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        match args {
            [_, _, name] if name == DEFAULT => {}
            [_, _, name, rules @ ..] if name != DEFAULT => {
                let mut user = self.users.get(name).cloned().unwrap_or_default();
                rules.iter().try_for_each(|rule| user.apply(rule))?;
                self.users.insert(name.clone(), user);
            }
            _ => return Err("ERR the model can't change the default user".to_owned()),
        }
        Ok(OK)
    }

    pub(super) fn delete_users(&mut self, caller: ClientId, args: &[Bytes]) -> Outcome {
        let deleted = args[2..]
            .iter()
            .filter(|name| self.users.remove(*name).is_some())
            .count();
        let is_orphan = |user: &Bytes| !self.users.contains_key(user);
        let orphans = self
            .listed_clients()
            .filter(|(_, client)| client.user.as_ref().is_some_and(is_orphan));
        for id in Vec::from_iter(orphans.map(|(id, _)| id)) {
            match id == caller {
                true => self.close_after_reply(id),
                false => self.close(id),
            }
        }
        Ok(Reply::count(deleted))
    }
}
