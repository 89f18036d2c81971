//! Reads and writes a server's users and parameters.

use super::names::parameter;
use crate::upstream::Control;
use redoubt_resp::reply::Value;
use redoubt_types::limits::BARRIER_REPLY_WAIT_MAX;
use redoubt_types::{Setting, SettingName};
use std::collections::BTreeMap;
use std::io;

/// The rights that the proxy's user needs to keep users.
pub(super) const USER_RIGHTS: &str = "+acl|list +acl|setuser +acl|deluser";

/// The lowest `maxclients` that is applied. With fewer, one command could lock the proxies out of all servers.
const MAXCLIENTS_MIN: &[u8] = b"100";

/// Users and parameters, with their values on the server.
pub(super) type Values = BTreeMap<SettingName, Vec<u8>>;

/// Why the server gave no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("the server can't be asked: {0}")]
    Io(#[from] io::Error),
    /// The server's `BUSY` error.
    #[error("{0}")]
    Busy(String),
}

/// Returns one reply for each command.
async fn call(control: &mut Control, commands: &[Vec<&[u8]>]) -> Result<Vec<Value>, CallError> {
    let commands = Vec::from_iter(commands.iter().map(Vec::as_slice));
    let replies = control.call_all(&commands, BARRIER_REPLY_WAIT_MAX).await?;
    match replies
        .iter()
        .filter_map(Value::as_error)
        .find(|error| error.starts_with("BUSY "))
    {
        Some(busy) => Err(CallError::Busy(busy.to_owned())),
        None if replies.len() < commands.len() => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        None => Ok(replies),
    }
}

/// Reads all users. Returns `None` if the proxy lacks any of [`USER_RIGHTS`], because it must not record a user that it could not apply.
pub(super) async fn read_users(control: &mut Control, own_user: &str) -> Result<Option<Values>, CallError> {
    // The last two commands change nothing. No user has a space in its name.
    let commands: [Vec<&[u8]>; 3] = [
        vec![b"ACL", b"LIST"],
        vec![b"ACL", b"SETUSER", own_user.as_bytes()],
        vec![b"ACL", b"DELUSER", b"no user"],
    ];
    let replies = call(control, &commands).await?;
    let user = |line: &Value| {
        let mut words = line.as_bytes()?.splitn(3, |b| *b == b' ');
        Some((SettingName::User(words.nth(1)?.into()), words.next()?.into()))
    };
    let lines = replies[0]
        .as_array()
        .filter(|_| replies.iter().all(|reply| reply.as_error().is_none()));
    Ok(lines.map(|lines| lines.iter().filter_map(user).collect()))
}

/// Reads the parameters that match `patterns`, except the local parameters. Returns `None` if the server refuses.
pub(super) async fn read_parameters(
    control: &mut Control,
    patterns: &[&[u8]],
) -> Result<Option<Values>, CallError> {
    let replies = call(control, &[[&[&b"CONFIG"[..], b"GET"], patterns].concat()]).await?;
    let pair = |pair: &[Value]| {
        let name = parameter(pair[0].as_bytes()?).filter(|name| !name.is_user())?;
        let value = match name.as_bytes() {
            b"client-output-buffer-limit" => without_replica_class(pair[1].as_bytes()?),
            _ => pair[1].as_bytes()?.to_vec(),
        };
        Some((name, value))
    };
    Ok(replies[0]
        .as_array()
        .map(|words| words.chunks_exact(2).filter_map(pair).collect()))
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
    let replies = call(
        control,
        &Vec::from_iter(entries.iter().map(|entry| command(entry))),
    )
    .await?;
    // No client can have changed a fixed parameter. It is recorded only because the server has queued its `CONFIG SET` in a transaction.
    let is_fixed = |error: &str| error.ends_with("immutable config") || error.ends_with("protected config");
    Ok(entries.iter().zip(&replies).find_map(|(entry, reply)| {
        let error = reply.as_error().filter(|error| !is_fixed(error))?;
        Some((entry.name.clone(), error.to_owned()))
    }))
}

fn command(entry: &Setting) -> Vec<&[u8]> {
    match (&entry.name, entry.value.as_deref()) {
        (SettingName::Parameter(name), Some(digits))
            if name == b"maxclients" && digits.len() < MAXCLIENTS_MIN.len() =>
        {
            vec![b"CONFIG", b"SET", name, MAXCLIENTS_MIN]
        }
        (SettingName::Parameter(name), value) => vec![b"CONFIG", b"SET", name, value.unwrap_or_default()],
        (SettingName::User(name), None) => vec![b"ACL", b"DELUSER", name],
        // The server applies all rules or none, and keeps the user's clients connected.
        (SettingName::User(name), Some(rules)) => {
            [vec![&b"ACL"[..], b"SETUSER", name, b"reset"], split_rules(rules)].concat()
        }
    }
}

/// Splits a user's rules into arguments. The selectors come last, and each must stay one argument, because a pattern may end with `)`.
fn split_rules(rules: &[u8]) -> Vec<&[u8]> {
    let (mut args, mut start) = (Vec::new(), 0);
    for (at, pair) in rules.windows(2).enumerate() {
        if pair[0] == b' ' && (rules[start] != b'(' || pair[1] == b'(') {
            args.push(&rules[start..at]);
            start = at + 1;
        }
    }
    args.push(&rules[start..]);
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_stays_one_argument() {
        let args = split_rules(b"on ~(a +get (~b) +set) (~c +del)");
        assert_eq!(args.join(&b','), b"on,~(a,+get,(~b) +set),(~c +del)");
    }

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
    fn the_output_limit_of_replicas_stays_local() {
        assert_eq!(
            without_replica_class(b"normal 1 2 3 slave 4 5 6 pubsub 7 8 9"),
            b"normal 1 2 3 pubsub 7 8 9"
        );
    }
}
