//! Decides who answers each command at a replica. This module is pure.

use super::expiry::{EXEC, Evidence, MULTI, sets_field_deadline};
use super::requests::{Request, encode};
use crate::cell::settings::names::{changed_by, parameter};
use crate::protocol::command_keys::reads_only_named;
use crate::protocol::command_kind::SUBSCRIPTIONS;
use crate::serve::inspect::{CommandAction, inspect};
use crate::serve::rewrite::cursors::{CursorTag, cursor_position};
use crate::session::upstream::protected_connections::Peers;
use bytes::{Bytes, BytesMut};
use redoubt_resp::command_table::{CommandInfo, CommandTable, Fact};
use redoubt_resp::reply::Value;
use redoubt_resp::request::{Name, RequestHead};
use redoubt_shards::slot_of;

/// A probe needs a command for each key. A read of this many keys goes to the master.
const PROBED_KEYS_END: usize = 10_000;
/// How much of a command's arguments a server repeats in an error.
const QUOTED_BYTES_MAX: usize = 128;
const READONLY: &str = "-READONLY You can't write against a read only replica.";
pub(super) const CROSSSLOT: &str = "-CROSSSLOT Keys in request don't hash to the same slot";
const MIXED_PARAMETERS: &str = "-ERR some of these parameters belong to this replica alone, and others to the whole shard: send a \
                                CONFIG SET for each";

/// A command about the shard's data, or a transaction of such commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Query {
    /// A transaction's bytes lack `MULTI` and `EXEC`.
    pub(super) bytes: Bytes,
    /// The number of a transaction's commands.
    pub(super) transaction: Option<usize>,
    pub(super) keys: Vec<Bytes>,
    /// The slot of the keys, in a shard.
    pub(super) slot: Option<u16>,
    pub(super) kind: QueryKind,
    /// Whether the query may read a *field*: a part of a value that can have its own deadline (H34).
    pub(super) reads_fields: bool,
    pub(super) has_scan: bool,
    pub(super) script_use: ScriptUse,
}

/// The relation of a [`Query`] to a server's cache of scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScriptUse {
    Loads,
    /// The command is `SCRIPT EXISTS`.
    Asks,
    /// The command or its transaction runs a script.
    Runs,
    Other,
}

impl Query {
    /// Whether the master must answer too, while either server may get the client's next script. So both servers load a script, and the
    /// master may know one that the standby's server lacks.
    pub(super) fn needs_masters_scripts(&self, standbys_reply: &[u8]) -> bool {
        match self.script_use {
            ScriptUse::Loads => true,
            ScriptUse::Asks => standbys_reply.windows(2).any(|bytes| bytes == b":0"),
            ScriptUse::Runs | ScriptUse::Other => standbys_reply.starts_with(b"-NOSCRIPT"),
        }
    }

    /// Appends the bytes for a server.
    pub(super) fn encode(&self, output: &mut BytesMut) {
        let (begin, end) = self.transaction.map_or((&[][..], &[][..]), |_| (MULTI, EXEC));
        for part in [begin, &self.bytes, end] {
            output.extend_from_slice(part);
        }
    }

    /// Works like [`Query::encode`], for a standby's server whose cursors have this `tag`.
    pub(super) fn encode_scans(&self, tag: CursorTag, output: &mut BytesMut) {
        let bytes = tag.remove_from_all(&self.bytes).0;
        Query {
            bytes,
            ..self.clone()
        }
        .encode(output);
    }

    /// Returns that server's `reply` with tagged cursors.
    pub(super) fn with_tags(&self, tag: CursorTag, reply: Bytes) -> Bytes {
        let tagged = match self.transaction {
            Some(_) => tag.add_to_all(&reply, &tag.remove_from_all(&self.bytes).1),
            None => tag.add_to(&reply),
        };
        tagged.map_or(reply, Bytes::from)
    }

    /// Returns the number of frames with which a server answers.
    pub(super) fn frame_count(&self) -> usize {
        self.transaction.map_or(1, |count| count + 2)
    }
}

/// Says which server may answer a [`Query`], and whether the proxy may repeat the query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueryKind {
    /// The standby's server may answer.
    Read(Evidence),
    /// Only the master can give a current reply. It depends on a cursor, on unknown keys or on state that is not replicated, or the command
    /// could keep the server busy.
    MasterRead,
    /// The master may wait for a write before it answers.
    BlockingRead,
    /// The command has an effect on the master, so it must not be repeated.
    Change,
}

/// The treatment of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Query(Query),
    /// The client gets this line.
    Reply(String),
    /// The client must ask the master of this slot.
    Redirect(u16),
    Other(Class),
}

/// The kinds of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Write,
    Read,
    /// A read that hides no expired key, or a command that reads nothing.
    KeylessRead,
    /// A script that may write.
    Script,
    Change,
    /// The master keeps subscriptions, because a replica in cluster mode gets no messages in its stream.
    Subscription,
    /// The master tracks the keys of caching clients, so that they get invalidations before a writer gets its reply.
    Tracking,
    /// The command may change the login, the database, the RESP version or `READONLY`.
    Identity,
    /// The proxy keeps the state that the command changes.
    State,
    /// The master can answer while the standby's server can't.
    AnyServer,
    /// The command concerns the standby's server.
    OwnServer,
}

/// The commands of a server.
#[derive(Debug)]
pub(super) struct Commands {
    pub(super) table: CommandTable,
    is_shard: bool,
    /// Whether another type than the hash has fields, as the sets of Redis 8.12 have. Commands of further types may read them, as `ZUNION`
    /// reads sets. So every read of a key counts as a read of fields.
    has_fields_beyond_hashes: bool,
}

fn class_of(command: &CommandInfo, is_shard: bool) -> Class {
    let (name, subcommand) = command.name.split_once('|').unwrap_or((&command.name, ""));
    let has = |fact| command.facts.has(fact);
    match (name, subcommand) {
        ("auth" | "hello" | "select" | "readonly" | "readwrite", _) => Class::Identity,
        // A server refuses this command unless it is in cluster mode.
        ("asking", _) if !is_shard => Class::AnyServer,
        ("multi" | "exec" | "discard" | "unwatch" | "asking" | "quit" | "reset", _) | ("client", "reply") => {
            Class::State
        }
        ("client", "tracking" | "trackinginfo" | "caching" | "getredir") => Class::Tracking,
        ("dbsize", _) | ("cluster", "countkeysinslot" | "getkeysinslot") | ("function", "list" | "dump") => {
            Class::KeylessRead
        }
        _ if has(Fact::NoData) => Class::AnyServer,
        ("command" | "cluster", _)
        | ("client", "setname" | "setinfo" | "getname" | "id" | "info" | "capa" | "no-evict" | "no-touch") => {
            Class::AnyServer
        }
        _ if SUBSCRIPTIONS.as_flattened().iter().any(|it| it.text() == name) => Class::Subscription,
        _ if has(Fact::Publishes) => Class::Change,
        ("script", _) | ("function", "kill") => Class::Change,
        _ if has(Fact::RunsScript) && has(Fact::MayReplicate) => Class::Script,
        _ if has(Fact::RunsScript) => Class::Read,
        _ if command.is_write => Class::Write,
        _ if command.is_readonly => Class::Read,
        // `WATCH` is an example.
        _ if command.keys.has_leading() => Class::Write,
        _ if command.is_module => Class::Change,
        _ => Class::OwnServer,
    }
}

/// Whether the stale-reads port takes the command. Its clients may neither change data nor affect other clients.
fn is_for_readers(command: &CommandInfo, class: Class) -> bool {
    match (&*command.name, class) {
        ("client|no-evict" | "function|kill", _) => true,
        ("script|flush" | "script|debug", _) | (_, Class::Write) => false,
        (name, Class::Change) => name.split('|').next() == Some("script"),
        _ => !command.is_admin,
    }
}

/// Returns an argument for an error's line. As a server does, this ends it at a NUL or after `bytes_max` bytes.
fn quoted_up_to(bytes_max: usize, arg: &[u8]) -> String {
    let end = arg.iter().take(bytes_max).take_while(|byte| **byte != 0).count();
    format!(
        "'{}'",
        String::from_utf8_lossy(&arg[..end]).replace(['\r', '\n'], " ")
    )
}

fn quoted(arg: &[u8]) -> String {
    quoted_up_to(QUOTED_BYTES_MAX, arg)
}

impl Commands {
    /// Builds the table from the reply to `COMMAND`. Without shards, it allows only the commands of the stale-reads port.
    pub(super) fn of(reply: &Value, is_shard: bool) -> Self {
        let table = CommandTable::from_reply(reply);
        let expires_other_fields =
            |it: &CommandInfo| sets_field_deadline(&it.name) && !it.name.starts_with('h') && !it.is_module;
        let has_fields_beyond_hashes = table.commands().any(expires_other_fields);
        Commands {
            table,
            is_shard,
            has_fields_beyond_hashes,
        }
    }

    /// Whether the fields of any value can expire.
    pub(super) fn has_field_deadlines(&self) -> bool {
        self.has_fields_beyond_hashes || self.table.get(b"hpexpireat").is_some()
    }

    /// Whether no server gets the command, so that its first arguments are enough.
    pub(super) fn is_never_run(&self, head: &RequestHead) -> bool {
        !self.find(head).is_ok_and(|(_, class)| class != Class::Write)
    }

    /// Splits off the remaining arguments of a long command, unless it is a read.
    pub(super) fn with_needed_arguments(&self, mut request: Request) -> Request {
        if request.head.args.len() < request.head.arg_count
            && self
                .find(&request.head)
                .is_ok_and(|(_, class)| class != Class::Read)
            && let Some(head) = request.bytes.as_ref().and_then(RequestHead::whole)
        {
            request.head = head;
        }
        request
    }

    fn container(&self, head: &RequestHead) -> Option<&CommandInfo> {
        self.table
            .get(head.name())
            .filter(|command| command.has_subcommands)
    }

    /// Returns the command's entry and class, or the line with which a server would refuse it.
    fn find(&self, head: &RequestHead) -> Result<(&CommandInfo, Class), String> {
        let command = match head.arg_count {
            1 => self.table.get(head.name()),
            _ => self.table.find(head.name(), head.arg(1)),
        };
        let name = || quoted(head.name());
        match command.map(|command| (command, class_of(command, self.is_shard))) {
            Some((command, class)) if !self.is_shard && !is_for_readers(command, class) => Err(format!(
                "-ERR {} is not a read command, and this port serves only reads from a replica",
                name()
            )),
            // The proxy writes its own `EXEC`, which would lack the conditions that Valkey 9.2 accepts.
            Some((command, _))
                if command.name == "exec" && head.arg_count > 1 && command.accepts(head.arg_count) =>
            {
                Err(
                    "-ERR a replica takes no EXEC with conditions: send the transaction to the master"
                        .to_owned(),
                )
            }
            Some((command, class)) if command.accepts(head.arg_count) => Ok((command, class)),
            Some(_) => {
                let name = self.full_name(head);
                Err(format!("-ERR wrong number of arguments for {name} command"))
            }
            None if self.container(head).is_some() => {
                let name = name().trim_matches('\'').to_ascii_uppercase();
                Err(format!(
                    "-ERR unknown subcommand {}. Try {name} HELP.",
                    quoted(head.arg(1))
                ))
            }
            None => {
                let mut args = String::new();
                for arg in head.args.iter().skip(1) {
                    if args.len() < QUOTED_BYTES_MAX {
                        args += &(quoted_up_to(QUOTED_BYTES_MAX - args.len(), arg) + " ");
                    }
                }
                Err(format!(
                    "-ERR unknown command {}, with args beginning with: {args}",
                    name()
                ))
            }
        }
    }

    /// Returns the quoted name of a command, with its subcommand.
    fn full_name(&self, head: &RequestHead) -> String {
        let words = 1 + usize::from(self.container(head).is_some());
        quoted(&head.args[..words.min(head.args.len())].join(&b'|')).to_ascii_lowercase()
    }

    /// Returns the line that refuses a command of a subscriber in RESP2.
    pub(super) fn refusal_for_subscriber(&self, head: &RequestHead) -> String {
        self.find(head).err().unwrap_or_else(|| {
            format!(
                "-ERR Can't execute {}: only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                self.full_name(head)
            )
        })
    }

    /// Decides about a command. `is_readonly` says whether the client has sent `READONLY`.
    pub(super) fn route(&self, request: &Request, is_readonly: bool) -> Route {
        let head = &request.head;
        let (command, class) = match self.find(head) {
            Ok(found) => found,
            Err(line) => return Route::Reply(line),
        };
        let keys = match class {
            Class::Write | Class::Read | Class::Script => command.keys.leading(&head.args, head.arg_count),
            _ => Vec::new(),
        };
        let mut slots = keys.iter().filter(|_| self.is_shard).map(|key| slot_of(key));
        let slot = slots.next();
        if slots.any(|other| Some(other) != slot) {
            return Route::Reply(CROSSSLOT.to_owned());
        }
        let mut bytes = match (slot, class, &request.bytes) {
            (Some(slot), class, _) if class != Class::Read || !is_readonly => return Route::Redirect(slot),
            (_, Class::Write, _) => return Route::Reply(READONLY.to_owned()),
            (_, _, None) => {
                return Route::Reply(
                    "-ERR this command is too large for a replica: send it to the master".to_owned(),
                );
            }
            (_, _, Some(bytes)) => bytes.clone(),
        };
        if let Some(line) = self.answer_without_server(head, class) {
            return Route::Reply(line);
        }
        let kind = match class {
            Class::Read => Self::kind_of_read(head, command, keys.len()),
            Class::KeylessRead => QueryKind::Read(Evidence::NotNeeded),
            Class::Script => {
                let name = Bytes::from([head.name(), b"_RO"].concat());
                bytes = encode(&[&[name], &head.args[1..]].concat());
                QueryKind::MasterRead
            }
            Class::Change if head.is_subcommand(Name::Script, "debug") => {
                return Route::Reply(
                    "-ERR a replica runs no debugger: send SCRIPT DEBUG to the master".to_owned(),
                );
            }
            // These commands can be repeated, and must reach the server that runs the client's scripts.
            Class::Change if !self.is_shard && !head.is(1, "kill") => QueryKind::MasterRead,
            Class::Change => QueryKind::Change,
            // This command must reach the server that keeps the clients' subscriptions.
            Class::OwnServer if !self.is_shard && head.command == Name::Pubsub => QueryKind::MasterRead,
            Class::OwnServer if !changed_by(head, || None).is_empty() => {
                if head.command == Name::Config
                    && head.args[2..].chunks(2).any(|pair| parameter(&pair[0]).is_none())
                {
                    return Route::Reply(MIXED_PARAMETERS.to_owned());
                }
                QueryKind::Change
            }
            class => return Route::Other(class),
        };
        let is_for_hashes = matches!(head.name().first(), Some(b'h' | b'H'));
        Route::Query(Query {
            reads_fields: is_for_hashes || (self.has_fields_beyond_hashes && !keys.is_empty()),
            bytes,
            transaction: None,
            keys,
            slot,
            kind,
            has_scan: cursor_position(head.facts()).is_some(),
            script_use: match head.command == Name::Script {
                true if head.is(1, "load") => ScriptUse::Loads,
                true if head.is(1, "exists") => ScriptUse::Asks,
                _ if head.facts().has(Fact::RunsScript) => ScriptUse::Runs,
                _ => ScriptUse::Other,
            },
        })
    }

    /// Returns the reply to a command of the stale-reads port that the standby's server must not get.
    fn answer_without_server(&self, head: &RequestHead, class: Class) -> Option<String> {
        match class {
            _ if self.is_shard => None,
            // With the capability `redirect`, Valkey would send readers to the replay.
            Class::AnyServer if head.is_subcommand(Name::Client, "capa") => Some("+OK".to_owned()),
            // The server keeps the script, and could run it after a promotion.
            _ if matches!(class, Class::Script | Class::Change) || head.command == Name::EvalRo => {
                match inspect(head, || Some(head.clone()), &Peers::default()) {
                    CommandAction::Refuse(code) | CommandAction::ForwardUnlessSetRepl(code) => {
                        Some(format!("-{}", code.text()))
                    }
                    _ => None,
                }
            }
            _ => None,
        }
    }

    fn kind_of_read(head: &RequestHead, command: &CommandInfo, key_count: usize) -> QueryKind {
        let is_unreplicated = command.facts.has(Fact::Unreplicated);
        let name = head.name();
        // A cursor is valid in one server only.
        let has_cursor = name[name.len().saturating_sub(4)..].eq_ignore_ascii_case(b"scan");
        let names_all_keys =
            reads_only_named(command) || (command.keys.is_counted() && command.facts.has(Fact::CountedRead));
        let lacks_arguments = head.args.len() < head.arg_count;
        let may_block = || lacks_arguments || (1..head.arg_count).any(|at| head.is(at, "block"));
        match key_count {
            _ if command.is_blocking && (head.command != Name::Xread || may_block()) => {
                QueryKind::BlockingRead
            }
            _ if has_cursor || is_unreplicated || !names_all_keys || lacks_arguments => QueryKind::MasterRead,
            0 | PROBED_KEYS_END.. => QueryKind::MasterRead,
            1 => QueryKind::Read(Evidence::AnyData),
            _ if head.command == Name::Mget => QueryKind::Read(Evidence::NoNil),
            _ => QueryKind::Read(Evidence::Probe),
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
