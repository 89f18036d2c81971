//! Builds lookup tables from the server's reply to `COMMAND`.
//!
//! This module knows where a command's properties are in the reply. It finds a command by name, in any letter case and with or without a
//! subcommand. Decisions that depend on those properties belong in the callers.

use fnv::FnvHashMap;
use redoubt_resp::reply::Value;

/// The longest name that is looked up, including its subcommand. All built-in names are shorter.
const NAME_BYTES_MAX: usize = 64;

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

    /// Returns the positions of the first and the last key, and the distance between keys. A negative position counts from the end.
    pub(crate) fn key_range(&self) -> Option<(usize, i64, usize)> {
        let step = usize::try_from(self.fields.get(5)?.as_int()?).ok()?;
        Some((
            self.fixed_first_key()?,
            self.fields.get(4)?.as_int()?,
            step.max(1),
        ))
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
