//! Reads the server's reply to `COMMAND`, and builds lookup tables from it.
//!
//! This module knows where a command's properties are in the reply. It finds a command by name, in any letter case and with or without a
//! subcommand. Decisions that depend on those properties belong in the callers.

use super::{Control, OWN, reject_busy_replies};
use fnv::FnvHashMap;
use redoubt_resp::reply::Value;
use redoubt_types::limits::PROVE_DEADLINE;
use std::io;

/// The longest name that is looked up, including its subcommand. All built-in names are shorter.
const NAME_BYTES_MAX: usize = 64;
/// How many commands one request asks for, if the table is read in parts. Their reply has at most about 30 KB.
const NAMES_PER_PART: usize = 8;

/// Returns the server's reply to `COMMAND`, which may be an error.
///
/// That reply has 200 KB. A server whose `client-output-buffer-limit` or `maxmemory-clients` is lower closes the connection instead. This
/// function then replaces `control` with the result of `reconnect`, and reads the table in parts.
///
/// # Errors
/// When the server is busy or can't be reached.
pub(crate) async fn read<E: From<io::Error>>(
    control: &mut Control,
    reconnect: impl Future<Output = Result<Control, E>>,
) -> Result<Value, E> {
    match call_hidden(control, &[b"COMMAND"]).await {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
            ) => {}
        whole => return Ok(whole?),
    }
    *control = reconnect.await?;
    let list = call_hidden(control, &[b"COMMAND", b"LIST"]).await?;
    // A command's entry contains its subcommands.
    let names = list
        .as_array()
        .unwrap_or_default()
        .iter()
        .filter_map(Value::as_bytes);
    let names = Vec::from_iter(names.filter(|name| !name.contains(&b'|')));
    let mut table = Vec::new();
    for part in names.chunks(NAMES_PER_PART) {
        let request = [&[&b"COMMAND"[..], b"INFO"], part, &[OWN]].concat();
        match call_hidden(control, &request).await? {
            Value::Array(entries) => table.extend(entries.into_iter().take(part.len())),
            error => return Ok(error),
        }
    }
    Ok(Value::Array(table))
}

/// Sends `command` behind a marked `PING`, which hides it from `MONITOR`.
async fn call_hidden(control: &mut Control, command: &[&[u8]]) -> io::Result<Value> {
    let replies = control
        .call_all(&[&[b"PING", OWN], command], PROVE_DEADLINE)
        .await?;
    reject_busy_replies(&replies)?;
    let reply = replies.into_iter().nth(1);
    reply.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// A command, or a subcommand, as a server describes it.
#[derive(Clone, Debug)]
pub(crate) struct Command<'a> {
    /// The name in lower case. A subcommand's name has the form `client|list`.
    pub(crate) name: String,
    flags: &'a [Value],
    fields: &'a [Value],
}

/// Returns all commands in the reply, each followed by its subcommands. Skips entries that can't be parsed.
pub(crate) fn commands(reply: &Value) -> impl Iterator<Item = Command<'_>> {
    let commands = reply.as_array().unwrap_or_default();
    commands
        .iter()
        .flat_map(|command| std::iter::once(command).chain(subcommands_of(command)))
        .filter_map(Command::parse)
}

fn subcommands_of(command: &Value) -> &[Value] {
    let field = command.as_array().and_then(|fields| fields.get(9));
    field.and_then(Value::as_array).unwrap_or_default()
}

impl<'a> Command<'a> {
    fn parse(command: &'a Value) -> Option<Self> {
        let fields = command.as_array()?;
        Some(Command {
            name: fields.first()?.as_str()?.to_ascii_lowercase(),
            flags: fields.get(2)?.as_array()?,
            fields,
        })
    }

    /// Whether the command has one of these flags.
    pub(crate) fn has_any_flag(&self, flags: &[&str]) -> bool {
        let mut own_flags = self.flags.iter().filter_map(Value::as_str);
        own_flags.any(|flag| flags.contains(&flag))
    }

    /// Whether the command has subcommands. It is then only a container for them.
    pub(crate) fn has_subcommands(&self) -> bool {
        let field = self.fields.get(9).and_then(Value::as_array);
        field.is_some_and(|subcommands| !subcommands.is_empty())
    }

    /// The number of the command's arguments, including its name. A negative number gives a minimum: -2 means at least 2.
    pub(crate) fn arity(&self) -> Option<i64> {
        match self.fields.get(1) {
            Some(Value::Int(arity)) => Some(*arity),
            _ => None,
        }
    }

    /// Returns the position of the command's first key, if that position is fixed.
    pub(crate) fn fixed_first_key(&self) -> Option<usize> {
        let position = self.fields.get(3)?.as_int()?;
        usize::try_from(position).ok().filter(|position| *position > 0)
    }

    /// Returns the command's key specifications.
    pub(crate) fn key_specifications(&self) -> &'a [Value] {
        self.fields.get(8).and_then(Value::as_array).unwrap_or_default()
    }
}

/// A table from command names to values.
#[derive(Clone, Debug)]
pub(crate) struct CommandMap<T> {
    /// The FNV hash is safe here: clients only look names up and never insert any, so they cannot make entries collide.
    entries: FnvHashMap<Box<[u8]>, T>,
}

impl<T> Default for CommandMap<T> {
    fn default() -> Self {
        let entries = FnvHashMap::default();
        CommandMap { entries }
    }
}

impl<T: Copy> CommandMap<T> {
    /// Builds the table of all commands in `reply` for which `value_for` returns a value.
    pub(crate) fn from_reply(reply: &Value, value_for: impl Fn(&Command<'_>) -> Option<T>) -> Self {
        let named = |command: Command<'_>| Some((value_for(&command)?, command.name));
        let entries = commands(reply).filter_map(named);
        CommandMap {
            entries: entries.map(|(of, name)| (name.into_bytes().into(), of)).collect(),
        }
    }

    /// Looks up the command `name`. If the table lacks it, looks up `name|subcommand`. Letter case is ignored.
    pub(crate) fn get(&self, name: &[u8], subcommand: Option<&[u8]>) -> Option<T> {
        let mut buffer = [0; NAME_BYTES_MAX];
        let full_name = buffer.get_mut(..name.len())?;
        full_name.copy_from_slice(name);
        full_name.make_ascii_lowercase();
        if let Some(value) = self.entries.get(&*full_name) {
            return Some(*value);
        }
        let subcommand = subcommand?;
        let full_name = buffer.get_mut(..name.len() + 1 + subcommand.len())?;
        full_name[name.len()] = b'|';
        full_name[name.len() + 1..].copy_from_slice(subcommand);
        full_name.make_ascii_lowercase();
        self.entries.get(&*full_name).copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the table has `name`, which must be in lower case. A subcommand's name has the form `client|list`.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.entries.contains_key(name.as_bytes())
    }
}
