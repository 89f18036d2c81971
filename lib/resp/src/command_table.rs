//! Reads a server's reply to `COMMAND`, which gives each command's arity, flags and keys.
//!
//! Only this module knows the layout of that reply. Decisions that depend on a command's properties belong in the callers. [`Facts`]
//! has the properties that the reply lacks.

pub(crate) mod facts;
mod keys;

pub use facts::{Fact, Facts, has_subcommands, is_known};
pub use keys::{Key, KeyPositions};

use crate::reply::Value;
use fnv::FnvHashMap;
use std::sync::Arc;

/// The longest name that is looked up, including its subcommand. All built-in names are shorter.
const NAME_BYTES_MAX: usize = 64;

fn in_lower_case<'a>(name: &[u8], buffer: &'a mut [u8; NAME_BYTES_MAX]) -> Option<&'a [u8]> {
    let lower_case = buffer.get_mut(..name.len())?;
    lower_case.copy_from_slice(name);
    lower_case.make_ascii_lowercase();
    Some(lower_case)
}

/// A command, or a subcommand, as a server describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandInfo {
    /// The name in lower case. A subcommand's name has the form `client|list`.
    pub name: String,
    /// The positions of the command's keys.
    pub keys: KeyPositions,
    /// Whether the command is only a container for subcommands.
    pub has_subcommands: bool,
    /// The flag `write`.
    pub is_write: bool,
    /// The flag `readonly`.
    pub is_readonly: bool,
    /// The flag `admin`.
    pub is_admin: bool,
    /// The flag `blocking`.
    pub is_blocking: bool,
    /// The flag `module`.
    pub is_module: bool,
    /// The flag `noscript`.
    pub is_noscript: bool,
    /// The flag `pubsub`.
    pub is_pubsub: bool,
    /// The flag `movablekeys`.
    pub has_movable_keys: bool,
    /// The flag `may_replicate`. No tested server shows it, so [`Fact::MayReplicate`] counts too.
    pub may_replicate: bool,
    /// The command's facts.
    pub facts: Facts,
    /// The number of arguments, including the name. A negative number gives a minimum: -2 means at least 2.
    arity: i64,
}

impl CommandInfo {
    fn parse(entry: &Value) -> Option<Self> {
        let fields = entry.as_array()?;
        let flags = fields.get(2)?.as_array()?;
        let has = |flag| has_flag(flags, flag);
        let name = fields.first()?.as_str()?.to_ascii_lowercase();
        let (command, subcommand) = name.split_once('|').unwrap_or((&name, ""));
        let facts = Facts::of(command.as_bytes(), subcommand.as_bytes());
        Some(CommandInfo {
            name,
            facts,
            keys: KeyPositions::parse(fields, has("movablekeys")),
            has_subcommands: !subcommands_of(entry).is_empty(),
            is_write: has("write"),
            is_readonly: has("readonly"),
            is_admin: has("admin"),
            is_blocking: has("blocking"),
            is_module: has("module"),
            is_noscript: has("noscript"),
            is_pubsub: has("pubsub"),
            has_movable_keys: has("movablekeys"),
            may_replicate: has("may_replicate") || facts.has(Fact::MayReplicate),
            arity: fields.get(1)?.as_int().unwrap_or(-1),
        })
    }

    /// Whether the server accepts the command with this number of arguments, including the name.
    pub fn accepts(&self, arg_count: usize) -> bool {
        let count = arg_count as i64;
        count == self.arity || (self.arity <= 0 && count + self.arity >= 0)
    }
}

fn subcommands_of(entry: &Value) -> &[Value] {
    let field = entry.as_array().and_then(|fields| fields.get(9));
    field.and_then(Value::as_array).unwrap_or_default()
}

fn has_flag(flags: &[Value], name: &str) -> bool {
    let mut flags = flags.iter().filter_map(Value::as_str);
    flags.any(|flag| flag.eq_ignore_ascii_case(name))
}

/// The commands of one server process. A clone shares the entries. A lookup ignores letter case, and allocates nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandTable {
    /// The FNV hash is safe here: clients only look names up and never insert any, so they cannot make entries collide.
    entries: Arc<FnvHashMap<Box<[u8]>, CommandInfo>>,
}

impl CommandTable {
    /// Parses the reply to `COMMAND`. Skips the entries that can't be parsed, so an error reply gives an empty table.
    pub fn from_reply(reply: &Value) -> Self {
        let entries = reply.as_array().unwrap_or_default().iter();
        let entries = entries.flat_map(|entry| std::iter::once(entry).chain(subcommands_of(entry)));
        let named = |command: CommandInfo| (command.name.as_bytes().into(), command);
        CommandTable {
            entries: Arc::new(entries.filter_map(CommandInfo::parse).map(named).collect()),
        }
    }

    /// Whether the table has no command.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns all commands and subcommands, in no fixed order.
    pub fn commands(&self) -> impl Iterator<Item = &CommandInfo> {
        self.entries.values()
    }

    /// Returns the entry with this name. It may be a container such as `client`, or a subcommand such as `client|list`.
    pub fn get(&self, name: &[u8]) -> Option<&CommandInfo> {
        self.entries.get(in_lower_case(name, &mut [0; NAME_BYTES_MAX])?)
    }

    /// Returns the command or subcommand that begins with the words `name` and `second`. Never returns a container.
    pub fn find(&self, name: &[u8], second: &[u8]) -> Option<&CommandInfo> {
        let command = self.get(name)?;
        if !command.has_subcommands {
            return Some(command);
        }
        let mut buffer = [b'|'; NAME_BYTES_MAX];
        let full_name = buffer.get_mut(..name.len() + 1 + second.len())?;
        full_name[..name.len()].copy_from_slice(name);
        full_name[name.len() + 1..].copy_from_slice(second);
        self.get(full_name)
    }

    /// Returns all keys of the command `args`, or `None` if they are unknown. Never returns only some of them.
    pub fn keys_of<'a>(&self, args: &[&'a [u8]]) -> Option<Vec<Key<'a>>> {
        let (name, second) = (args.first()?, args.get(1).copied().unwrap_or_default());
        match name.eq_ignore_ascii_case(b"sort") {
            true => keys::sort_keys(args),
            false => self.find(name, second)?.keys.all(args),
        }
    }
}
