//! Reads and writes a server's users and parameters.

use super::names::{SUBSCRIBERS, parameter};
use super::{FEW_USERS, rules};
use crate::session::upstream::cause::{Cause, HasCause};
use crate::session::upstream::{BARRIER, Control, OWN};
use redoubt_resp::info::{Role, parse_info, parse_replication};
use redoubt_resp::reply::Value;
use redoubt_types::limits::{BARRIER_REPLY_WAIT_MAX, MAXCLIENTS_MIN};
use redoubt_types::{Setting, SettingName};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The rights that the proxy's user needs to keep users. Without the last two, each change makes the server list all users.
pub(super) const USER_RIGHTS: &str = "+acl|list +acl|setuser +acl|deluser +acl|getuser +acl|users";

/// The most commands that the proxy sends at once. The server serves its clients between two such batches.
const BATCH_MAX: usize = 32;
/// A rule that no server knows.
const UNKNOWN_RULE: &str = "redoubt-check";

/// Users and parameters, with their values on the server. A user that exists, but was not read, has an empty value.
pub(super) type Values = BTreeMap<SettingName, Vec<u8>>;

/// Why the server gave no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("a request to the server failed: {0}")]
    Io(#[from] io::Error),
    /// The server's `BUSY` error.
    #[error("{0}")]
    Busy(String),
}

impl HasCause for CallError {
    fn root_cause(&self) -> Cause {
        match self {
            CallError::Io(error) => error.root_cause(),
            CallError::Busy(_) => Cause::Busy,
        }
    }
}

/// Returns one reply for each command.
async fn call<A: AsRef<[u8]>>(control: &mut Control, commands: &[Vec<A>]) -> Result<Vec<Value>, CallError> {
    let mut all = Vec::new();
    for batch in commands.chunks(BATCH_MAX) {
        let replies = control.call_each(batch, BARRIER_REPLY_WAIT_MAX).await?;
        let mut errors = replies.iter().filter_map(Value::as_error);
        if let Some(busy) = errors.find(|error| error.starts_with("BUSY ")) {
            return Err(CallError::Busy(busy.to_owned()));
        }
        if replies.len() < batch.len() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        all.extend(replies);
    }
    Ok(all)
}

async fn call_one(control: &mut Control, command: &[&[u8]]) -> Result<Value, CallError> {
    Ok(call(control, &[command.to_vec()]).await?.remove(0))
}

pub(super) async fn is_master(control: &mut Control) -> Result<bool, CallError> {
    let reply = call_one(control, BARRIER).await?;
    let replication = parse_replication(reply.as_bytes().unwrap_or_default());
    Ok(replication.map_err(io::Error::other)?.role == Role::Master)
}

/// Whether the proxy may read and write users. It must not record a user that it could not apply.
pub(super) async fn has_user_rights(control: &mut Control, own_user: &str) -> Result<bool, CallError> {
    // These commands change nothing. No user has a space in its name.
    let commands = [
        vec!["ACL", "SETUSER", own_user],
        vec!["ACL", "DELUSER", "no user"],
    ];
    let replies = call(control, &commands).await?;
    let may_write = replies.iter().all(|reply| reply.as_error().is_none());
    let own_user = SettingName::User(own_user.into());
    Ok(may_write && read_users(control, &[&own_user]).await?.is_some())
}

/// Reads all users at once, in the same words as [`read_users`]. Returns `None` if the server refuses.
async fn list_users(control: &mut Control) -> Result<Option<Values>, CallError> {
    let mut users = list_users_as_printed(control).await?;
    for listing in users.iter_mut().flat_map(|users| users.values_mut()) {
        *listing = rules::without_all_databases(listing);
    }
    Ok(users)
}

/// Reads all users at once, in the words of this server's release. Returns `None` if the server refuses.
pub(super) async fn list_users_as_printed(control: &mut Control) -> Result<Option<Values>, CallError> {
    let reply = call_one(control, &[b"ACL", b"LIST"]).await?;
    let lines = reply.as_array();
    Ok(lines.map(|lines| {
        lines
            .iter()
            .filter_map(|line| listed_user(line.as_bytes()?))
            .collect()
    }))
}

/// Returns the user in a line of `ACL LIST`. Valkey 9.2 lists its roles there too.
fn listed_user(line: &[u8]) -> Option<(SettingName, Vec<u8>)> {
    let mut words = line.strip_prefix(b"user ")?.splitn(2, |b| *b == b' ');
    Some((SettingName::User(words.next()?.into()), words.next()?.into()))
}

/// Returns the names of all users, or `None` if the server refuses.
pub(super) async fn user_names(control: &mut Control) -> Result<Option<BTreeSet<SettingName>>, CallError> {
    let reply = call_one(control, &[b"ACL", b"USERS"]).await?;
    let name = |name: &Value| Some(SettingName::User(name.as_bytes()?.into()));
    let names = reply.as_array();
    Ok(names.map(|names| names.iter().filter_map(name).collect()))
}

/// Reads the users among `names` that exist. Returns `None` if the server refuses.
pub(super) async fn read_users(
    control: &mut Control,
    names: &[&SettingName],
) -> Result<Option<Values>, CallError> {
    let commands = Vec::from_iter(
        names
            .iter()
            .map(|name| vec![&b"ACL"[..], b"GETUSER", name.as_bytes()]),
    );
    let replies = call(control, &commands).await?;
    let existing = names
        .iter()
        .zip(&replies)
        .filter(|(_, reply)| **reply != Value::Null);
    let users = existing.map(|(name, reply)| Some(((*name).clone(), rules::listing(reply.as_array()?)?)));
    if let Some(users) = users.collect::<Option<Values>>() {
        return Ok(Some(users));
    }
    let all = list_users(control).await?;
    Ok(all.map(|mut all| names.iter().filter_map(|name| all.remove_entry(*name)).collect()))
}

/// Reads all users. Returns `None` if the server refuses.
pub(super) async fn read_all_users(control: &mut Control) -> Result<Option<Values>, CallError> {
    match user_names(control).await? {
        Some(names) => read_users(control, &Vec::from_iter(&names)).await,
        None => list_users(control).await,
    }
}

/// Returns the users for which `is_known` is false, or `None` if the server refuses. Of many such users, it reads only the names.
pub(super) async fn read_users_except(
    control: &mut Control,
    is_known: impl Fn(&SettingName) -> bool,
) -> Result<Option<Values>, CallError> {
    let Some(mut names) = user_names(control).await?.filter(|names| names.len() > FEW_USERS) else {
        let all = list_users(control).await?;
        return Ok(all.map(|all| all.into_iter().filter(|(name, _)| !is_known(name)).collect()));
    };
    names.retain(|name| !is_known(name));
    if names.len() > FEW_USERS {
        return Ok(Some(names.into_iter().map(|name| (name, Vec::new())).collect()));
    }
    read_users(control, &Vec::from_iter(&names)).await
}

/// Returns how many commands have changed a user or closed connections. The server counts no command that it has refused.
pub(super) async fn count_executed(control: &mut Control) -> Result<u64, CallError> {
    let reply = call_one(control, &[b"INFO", b"commandstats", OWN]).await?;
    let executed = |command: &str| {
        let stats = parse_info(reply.as_bytes()?).get(command)?;
        let number = |name: &str| {
            stats
                .split(',')
                .find_map(|field| field.strip_prefix(name)?.parse::<u64>().ok())
        };
        number("calls=")?.checked_sub(number("failed_calls=")?)
    };
    let commands = [
        "cmdstat_acl|setuser",
        "cmdstat_acl|deluser",
        "cmdstat_client|kill",
    ];
    Ok(commands.into_iter().filter_map(executed).sum())
}

/// Returns the first user whose definition the server would refuse, with the error. Each definition gets an unknown last rule. The server
/// checks the rules in order, so it names that rule only if all others are valid. It then changes nothing.
pub(super) async fn check_definitions(
    control: &mut Control,
    entries: &[Setting],
) -> Result<Option<(SettingName, String)>, CallError> {
    let defines_user = |entry: &&Setting| entry.name.is_user() && entry.value.is_some();
    let users = Vec::from_iter(entries.iter().filter(defines_user));
    let check = |entry: &&Setting| [command(entry), vec![UNKNOWN_RULE.into()]].concat();
    let replies = call(control, &Vec::from_iter(users.iter().map(check))).await?;
    Ok(users.iter().zip(&replies).find_map(|(entry, reply)| {
        let error = reply.as_error().filter(|error| !error.contains(UNKNOWN_RULE))?;
        Some((entry.name.clone(), error.to_owned()))
    }))
}

/// Closes the connections of `users`. The server refuses the name of a deleted user, whose connections are closed already.
pub(super) async fn close_connections(
    control: &mut Control,
    users: impl Iterator<Item = &[u8]>,
) -> Result<(), CallError> {
    let kill = |user| match user {
        SUBSCRIBERS => vec![&b"CLIENT"[..], b"KILL", b"TYPE", b"pubsub"],
        user => vec![&b"CLIENT"[..], b"KILL", b"USER", user],
    };
    call(control, &Vec::from_iter(users.map(kill))).await.map(drop)
}

/// Reads the parameters that match `patterns`, except the local parameters. Returns `None` if the server refuses.
pub(super) async fn read_parameters(
    control: &mut Control,
    patterns: &[&[u8]],
) -> Result<Option<Values>, CallError> {
    let command: Vec<&[u8]> = [&[&b"CONFIG"[..], b"GET"], patterns].concat();
    let reply = call_one(control, &command).await?;
    let pair = |pair: &[Value; 2]| {
        let name = parameter(pair[0].as_bytes()?).filter(|name| !name.is_user())?;
        let value = match name.as_bytes() {
            b"client-output-buffer-limit" => without_replica_class(pair[1].as_bytes()?),
            _ => pair[1].as_bytes()?.to_vec(),
        };
        Some((name, value))
    };
    let words = reply.as_array();
    Ok(words.map(|words| words.as_chunks::<2>().0.iter().filter_map(pair).collect()))
}

/// Reads all parameters except the local ones. The result is empty if the server refuses.
pub(super) async fn read_all_parameters(control: &mut Control) -> Result<Values, CallError> {
    Ok(read_parameters(control, &[b"*"]).await?.unwrap_or_default())
}

/// The proxy manages the output limit of replicas itself.
fn without_replica_class(limits: &[u8]) -> Vec<u8> {
    let words = Vec::from_iter(limits.split(|b| *b == b' '));
    let classes = words
        .chunks(4)
        .filter(|class| !matches!(class[0], b"slave" | b"replica"));
    Vec::from_iter(classes.flatten().copied()).join(&b' ')
}

/// Writes `entries` in order. Returns the first name that the server refuses, with the error.
pub(super) async fn write(
    control: &mut Control,
    entries: &[&Setting],
) -> Result<Option<(SettingName, String)>, CallError> {
    let commands = Vec::from_iter(entries.iter().map(|entry| command(entry)));
    let replies = call(control, &commands).await?;
    // No client can have changed a fixed parameter. It is recorded only because the server has queued its `CONFIG SET` in a transaction.
    let is_fixed = |error: &str| error.ends_with("immutable config") || error.ends_with("protected config");
    Ok(entries.iter().zip(&replies).find_map(|(entry, reply)| {
        let error = reply.as_error().filter(|error| !is_fixed(error))?;
        Some((entry.name.clone(), error.to_owned()))
    }))
}

/// Returns the command that gives a server this kept user or parameter.
pub fn command(entry: &Setting) -> Vec<Vec<u8>> {
    let words = |words: &[&[u8]]| Vec::from_iter(words.iter().map(|word| word.to_vec()));
    match (&entry.name, entry.value.as_deref()) {
        (SettingName::Parameter(name), Some(digits))
            if name == b"maxclients" && digits.len() < MAXCLIENTS_MIN.to_string().len() =>
        {
            words(&[b"CONFIG", b"SET", name, MAXCLIENTS_MIN.to_string().as_bytes()])
        }
        (SettingName::Parameter(name), value) => words(&[b"CONFIG", b"SET", name, value.unwrap_or_default()]),
        (SettingName::User(name), None) => words(&[b"ACL", b"DELUSER", name]),
        // The server applies all rules or none, and keeps the user's clients connected.
        (SettingName::User(name), Some(listing)) => {
            [words(&[b"ACL", b"SETUSER", name]), rules::definition(listing)].concat()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maxclients_leaves_connections_for_the_proxy() {
        for (kept, applied) in [("1", "100"), ("101", "101")] {
            let entry = Setting {
                name: SettingName::Parameter("maxclients".into()),
                value: Some(kept.into()),
                is_created: false,
            };
            assert_eq!(command(&entry)[3], applied.as_bytes());
        }
    }

    #[test]
    fn a_role_is_no_user() {
        let user = listed_user(b"user app on role=reader");
        assert_eq!(
            user,
            Some((SettingName::User("app".into()), "on role=reader".into()))
        );
        assert_eq!(listed_user(b"role reader ~* +get"), None);
    }

    #[test]
    fn the_output_limit_of_replicas_stays_local() {
        assert_eq!(
            without_replica_class(b"normal 1 2 3 slave 4 5 6 pubsub 7 8 9"),
            b"normal 1 2 3 pubsub 7 8 9"
        );
    }
}
