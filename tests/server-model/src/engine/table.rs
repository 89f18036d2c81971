//! Lists the modelled commands, with the arities, flags and key positions that Redis 7.0 reports for them.

use super::{ClientId, Engine};
use crate::dataset::{Keyspace, hashes, keys, lists, strings};
use crate::wire::{Outcome, Reply, is, lowercase, text, wrong_arity};
use bytes::Bytes;
use flag::*;

/// The flags that the model or Redoubt acts on. `COMMAND` omits Redis' other flags.
pub(super) mod flag {
    pub(crate) const WRITE: u32 = 1;
    pub(crate) const READONLY: u32 = 1 << 1;
    pub(crate) const ADMIN: u32 = 1 << 2;
    pub(crate) const PUBSUB: u32 = 1 << 3;
    pub(crate) const NOSCRIPT: u32 = 1 << 4;
    pub(crate) const BLOCKING: u32 = 1 << 5;
    pub(crate) const NO_AUTH: u32 = 1 << 6;
    pub(crate) const NO_MULTI: u32 = 1 << 7;
    pub(crate) const ALLOW_BUSY: u32 = 1 << 8;
    pub(crate) const MOVABLE_KEYS: u32 = 1 << 9;
    pub(crate) const MODULE: u32 = 1 << 10;
    /// Redis does not show this flag.
    pub(crate) const MAY_REPLICATE: u32 = 1 << 11;
    /// Redoubt does not read this flag, so `COMMAND` omits it.
    pub(crate) const DENY_OOM: u32 = 1 << 12;
}

/// The names of the flags, from the lowest bit on.
const FLAG_NAMES: &str =
    "write readonly admin pubsub noscript blocking no_auth no_multi allow_busy movablekeys module";

type DataFn = fn(&mut Keyspace<'_>, &[Bytes]) -> Outcome;
type ServerFn = fn(&mut Engine, ClientId, &[Bytes]) -> Outcome;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Handler {
    /// The command touches only keys.
    Data(DataFn),
    Server(ServerFn),
}

#[derive(Debug)]
pub(crate) struct Command {
    /// A subcommand's name has the form `client|list`.
    pub(crate) name: &'static str,
    /// The number of arguments, including the command's name. A negative number gives a minimum.
    arity: i64,
    pub(super) flags: u32,
    /// The position of the last key. A negative number counts from the end, and 0 means no key. The first key follows the name.
    last_key: i64,
    pub(crate) handler: Handler,
}

impl Command {
    pub(super) fn runs_while_loading(&self) -> bool {
        let name = container_of(self).unwrap_or(self.name);
        RUN_WHILE_LOADING.split(' ').any(|listed| listed == name)
    }

    /// Returns the keys among the command's `args`.
    pub(super) fn keys<'a>(&self, args: &'a [Bytes]) -> &'a [Bytes] {
        let range = match self.last_key {
            _ if self.flags & MOVABLE_KEYS != 0 => {
                3..3 + usize::from(text(&args[2]).parse::<u16>().unwrap_or(0))
            }
            last @ 0.. => self.name.split('|').count()..last as usize + 1,
            last => 1..args.len() + 1 - last.unsigned_abs() as usize,
        };
        args.get(range).unwrap_or_default()
    }
}

const fn data(name: &'static str, arity: i64, flags: u32, last_key: i64, run: DataFn) -> Command {
    Command {
        name,
        arity,
        flags,
        last_key,
        handler: Handler::Data(run),
    }
}

const fn server(name: &'static str, arity: i64, flags: u32, last_key: i64, run: ServerFn) -> Command {
    Command {
        name,
        arity,
        flags,
        last_key,
        handler: Handler::Server(run),
    }
}

/// The subcommands of one command must be neighbours.
#[rustfmt::skip]
static COMMANDS: &[Command] = &[
    server("info", -1, 0, 0, Engine::info),
    server("echo", 2, 0, 0, |_, _, args| Ok(Reply::Bulk(args[1].clone()))),
    server("ping", -1, 0, 0, Engine::ping),
    data("get", 2, READONLY, 1, strings::get),
    data("mget", -2, READONLY, -1, strings::mget),
    data("set", -3, WRITE | DENY_OOM, 1, strings::set),
    data("incr", 2, WRITE | DENY_OOM, 1, strings::incr),
    data("append", 3, WRITE | DENY_OOM, 1, strings::append),
    data("setrange", 4, WRITE | DENY_OOM, 1, strings::setrange),
    data("strlen", 2, READONLY, 1, strings::strlen),
    data("rpush", -3, WRITE | DENY_OOM, 1, lists::rpush),
    data("lpop", -2, WRITE, 1, lists::lpop),
    data("llen", 2, READONLY, 1, lists::llen),
    data("lindex", 3, READONLY, 1, lists::lindex),
    data("lrange", 4, READONLY, 1, lists::lrange),
    server("blpop", -3, WRITE | NOSCRIPT | BLOCKING, -2, Engine::blpop),
    server("slow.rpush", 4, WRITE | DENY_OOM | NOSCRIPT | NO_MULTI | MODULE, 1, Engine::slow_rpush),
    data("hset", -4, WRITE | DENY_OOM, 1, hashes::hset),
    data("hget", 3, READONLY, 1, hashes::hget),
    data("hdel", -3, WRITE, 1, hashes::hdel),
    data("hgetall", 2, READONLY, 1, hashes::hgetall),
    data("del", -2, WRITE, -1, keys::del),
    data("unlink", -2, WRITE, -1, keys::del),
    data("dump", 2, READONLY, 1, keys::dump),
    data("memory|usage", -3, READONLY, 2, keys::memory_usage),
    data("restore", -4, WRITE | DENY_OOM, 1, keys::restore),
    data("exists", -2, READONLY, -1, keys::exists),
    data("rename", 3, WRITE, 2, keys::rename),
    data("pexpire", -3, WRITE, 1, keys::pexpire),
    data("pexpireat", -3, WRITE, 1, keys::pexpire),
    data("persist", 2, WRITE, 1, keys::persist),
    data("pttl", 2, READONLY, 1, keys::pttl),
    data("pexpiretime", 2, READONLY, 1, keys::pttl),
    server("scan", -2, READONLY, 0, Engine::scan),
    data("dbsize", 1, READONLY, 0, keys::dbsize),
    data("flushall", -1, WRITE, 0, keys::flush),
    data("flushdb", -1, WRITE, 0, keys::flush),
    server("multi", 1, NOSCRIPT | ALLOW_BUSY, 0, Engine::multi),
    server("exec", 1, NOSCRIPT, 0, Engine::exec),
    server("discard", 1, NOSCRIPT | ALLOW_BUSY, 0, Engine::discard),
    server("watch", -2, NOSCRIPT | ALLOW_BUSY, -1, Engine::watch),
    server("unwatch", 1, NOSCRIPT | ALLOW_BUSY, 0, Engine::unwatch),
    server("eval", -3, NOSCRIPT | MOVABLE_KEYS | MAY_REPLICATE, 0, Engine::eval),
    server("eval_ro", -3, READONLY | NOSCRIPT | MOVABLE_KEYS, 0, Engine::eval),
    server("evalsha", -3, NOSCRIPT | MOVABLE_KEYS | MAY_REPLICATE, 0, Engine::evalsha),
    server("script|load", 3, NOSCRIPT, 0, |engine, _, args| Ok(engine.load_script(&args[2]))),
    server("script|exists", -3, NOSCRIPT, 0, Engine::scripts_exist),
    server("script|kill", 2, NOSCRIPT | ALLOW_BUSY, 0, Engine::kill_script),
    server("function|kill", 2, NOSCRIPT | ALLOW_BUSY, 0, Engine::kill_script),
    server("function|dump", 2, NOSCRIPT, 0, |_, _, _| Ok(Reply::Bulk(crate::rdb::empty_function_dump().into()))),
    server("function|restore", -3, WRITE | DENY_OOM | NOSCRIPT, 0, Engine::restore_functions),
    server("function|list", -2, NOSCRIPT, 0, |_, _, _| Ok(Reply::bulks([]))),
    server("module|list", 2, ADMIN | NOSCRIPT, 0, |_, _, _| Ok(Reply::bulks([]))),
    server("publish", 3, PUBSUB | MAY_REPLICATE, 0, Engine::publish),
    server("subscribe", -2, PUBSUB | NOSCRIPT, 0, Engine::subscribe),
    server("unsubscribe", -1, PUBSUB | NOSCRIPT, 0, Engine::unsubscribe),
    server("select", 2, 0, 0, Engine::select),
    server("hello", -1, NOSCRIPT | NO_AUTH | ALLOW_BUSY, 0, Engine::hello),
    server("auth", -2, NOSCRIPT | NO_AUTH | ALLOW_BUSY, 0, Engine::auth),
    server("reset", 1, NOSCRIPT | NO_AUTH | ALLOW_BUSY, 0, Engine::reset),
    server("quit", -1, NOSCRIPT | NO_AUTH | ALLOW_BUSY, 0, Engine::quit),
    server("client|id", 2, NOSCRIPT, 0, |_, id, _| Ok(Reply::Int(id.0))),
    server("client|info", 2, NOSCRIPT, 0, |engine, id, _| Ok(Reply::Verbatim(engine.describe_client(id)))),
    server("client|list", -2, ADMIN | NOSCRIPT, 0, Engine::list_clients),
    server("client|kill", -3, ADMIN | NOSCRIPT, 0, Engine::kill_clients),
    server("client|setname", 3, NOSCRIPT, 0, |engine, id, args| engine.set_name(id, &args[2])),
    server("client|getname", 2, NOSCRIPT, 0, |engine, id, _| Ok(Reply::bulk_or_null(engine.client(id).name.clone()))),
    server("client|pause", -3, ADMIN | NOSCRIPT, 0, Engine::pause),
    server("client|unblock", -3, ADMIN | NOSCRIPT, 0, Engine::unblock),
    server("client|unpause", 2, ADMIN | NOSCRIPT, 0, Engine::unpause),
    server("client|tracking", -3, NOSCRIPT, 0, Engine::track),
    server("client|no-evict", 3, ADMIN | NOSCRIPT, 0, |_, _, _| Ok(crate::wire::OK)),
    server("config|get", -3, ADMIN | NOSCRIPT, 0, Engine::config_get),
    server("config|resetstat", 2, ADMIN | NOSCRIPT, 0, Engine::config_resetstat),
    server("config|set", -4, ADMIN | NOSCRIPT, 0, Engine::config_set),
    server("acl|list", 2, ADMIN | NOSCRIPT, 0, Engine::list_users),
    server("acl|users", 2, ADMIN | NOSCRIPT, 0, Engine::name_users),
    server("acl|getuser", 3, ADMIN | NOSCRIPT, 0, Engine::get_user),
    server("acl|setuser", -3, ADMIN | NOSCRIPT, 0, Engine::set_user),
    server("acl|deluser", -3, ADMIN | NOSCRIPT, 0, Engine::delete_users),
    server("acl|whoami", 2, NOSCRIPT, 0, Engine::name_own_user),
    server("command", -1, 0, 0, |_, _, args| describe_all(args)),
    server("debug", -2, ADMIN | NOSCRIPT, 0, Engine::debug),
    server("save", 1, ADMIN | NOSCRIPT | NO_MULTI, 0, Engine::save),
    server("shutdown", -1, ADMIN | NOSCRIPT | NO_MULTI | ALLOW_BUSY, 0, Engine::shutdown),
    server("asking", 1, 0, 0, Engine::asking),
    server("readonly", 1, 0, 0, Engine::set_read_mode),
    server("readwrite", 1, 0, 0, Engine::set_read_mode),
    server("cluster|nodes", 2, 0, 0, Engine::list_nodes),
    server("cluster|meet", -4, ADMIN, 0, Engine::meet),
    server("cluster|forget", 3, ADMIN, 0, Engine::forget_node),
    server("cluster|failover", -2, ADMIN, 0, Engine::take_over),
    server("cluster|addslotsrange", -4, ADMIN, 0, Engine::change_slots),
    server("cluster|delslotsrange", -4, ADMIN, 0, Engine::change_slots),
    server("cluster|setslot", -4, ADMIN, 0, Engine::set_slot),
    server("cluster|getkeysinslot", 4, 0, 0, Engine::keys_in_slot),
    server("cluster|countkeysinslot", 3, 0, 0, Engine::keys_in_slot),
    server("role", 1, NOSCRIPT, 0, Engine::role),
    server("replicaof", 3, ADMIN | NOSCRIPT, 0, Engine::replicaof),
    server("replconf", -1, ADMIN | NOSCRIPT | ALLOW_BUSY, 0, Engine::replconf),
    server("psync", -3, ADMIN | NOSCRIPT | NO_MULTI, 0, Engine::sync),
    server("sync", 1, ADMIN | NOSCRIPT | NO_MULTI, 0, Engine::sync),
];

/// The commands that run while the server loads. A container stands for its subcommands.
const RUN_WHILE_LOADING: &str = "acl auth client command config debug discard echo exec hello info multi publish quit readonly \
    readwrite replconf reset role select shutdown subscribe unsubscribe unwatch watch";

/// Finds the command, and checks the number of its arguments.
pub(crate) fn find(args: &[Bytes]) -> Result<&'static Command, String> {
    let (name, count) = (&args[0], args.len() as i64);
    let found = COMMANDS
        .iter()
        .find(|command| is(name, command.name) && !name.contains(&b'|'));
    let command = found.map_or_else(|| find_subcommand(args), Ok)?;
    match count == command.arity || (command.arity < 0 && count >= -command.arity) {
        true => Ok(command),
        false => Err(wrong_arity(command.name)),
    }
}

fn find_subcommand(args: &[Bytes]) -> Result<&'static Command, String> {
    let name = lowercase(&args[0]);
    let full_name = args
        .get(1)
        .map(|subcommand| format!("{name}|{}", lowercase(subcommand)));
    if let Some(command) = COMMANDS
        .iter()
        .find(|command| Some(command.name) == full_name.as_deref())
    {
        return Ok(command);
    }
    if !COMMANDS
        .iter()
        .any(|command| container_of(command) == Some(&name))
    {
        let mut shown = String::new();
        for arg in &args[1..] {
            if let Some(room @ 1..) = 128_usize.checked_sub(shown.len()) {
                shown += &format!("'{:.room$}' ", text(arg));
            }
        }
        let name = text(&args[0]);
        return Err(format!(
            "ERR unknown command '{name:.128}', with args beginning with: {shown}"
        ));
    }
    let subcommand = args.get(1).ok_or_else(|| wrong_arity(&name))?;
    let (subcommand, name) = (text(subcommand), name.to_ascii_uppercase());
    Err(format!(
        "ERR unknown subcommand '{subcommand:.128}'. Try {name} HELP."
    ))
}

fn container_of(command: &Command) -> Option<&'static str> {
    Some(command.name.split_once('|')?.0)
}

/// Returns the reply to `COMMAND`, or to `COMMAND INFO` with the name of a command that has no subcommands.
fn describe_all(args: &[Bytes]) -> Outcome {
    let plain = |command: &Command| {
        describe(
            command.name,
            command.arity,
            command.flags,
            command.last_key,
            Vec::from_iter((command.flags & MOVABLE_KEYS != 0).then(script_keys)),
            Vec::new(),
        )
    };
    match &args[1..] {
        [] => {}
        [info, name] if is(info, "info") => {
            let found = COMMANDS.iter().find(|command| is(name, command.name));
            let with_keys = |it: &Command| {
                let range = [
                    ("lastkey", it.last_key - i64::from(it.last_key > 0)),
                    ("keystep", 1),
                    ("limit", 0),
                ];
                let keys = (it.last_key != 0).then(|| key_specification(1, "range", &range));
                describe(
                    it.name,
                    it.arity,
                    it.flags,
                    it.last_key,
                    Vec::from_iter(keys),
                    Vec::new(),
                )
            };
            return Ok(Reply::Array(vec![found.map_or(Reply::Null, with_keys)]));
        }
        _ => return Err("ERR the model has only COMMAND INFO".to_owned()),
    }
    let families = COMMANDS.chunk_by(|a, b| container_of(a).is_some() && container_of(a) == container_of(b));
    let described = families.map(|family| match container_of(&family[0]) {
        Some(name) => describe(name, -2, 0, 0, Vec::new(), family.iter().map(plain).collect()),
        None => plain(&family[0]),
    });
    Ok(Reply::Array(described.collect()))
}

/// Returns the key specification of `EVAL`, without its flags.
fn script_keys() -> Reply {
    key_specification(2, "keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)])
}

fn key_specification(index: i64, kind: &str, fields: &[(&str, i64)]) -> Reply {
    let step = |kind: &str, fields: &[(&str, i64)]| {
        let fields = fields
            .iter()
            .flat_map(|(name, value)| [Reply::text(*name), Reply::Int(*value)]);
        let spec = Reply::Array(fields.collect());
        Reply::Array(vec![
            Reply::text("type"),
            Reply::text(kind),
            Reply::text("spec"),
            spec,
        ])
    };
    Reply::Array(vec![
        Reply::text("begin_search"),
        step("index", &[("index", index)]),
        Reply::text("find_keys"),
        step(kind, fields),
    ])
}

fn describe(
    name: &'static str,
    arity: i64,
    flags: u32,
    last_key: i64,
    key_specifications: Vec<Reply>,
    subcommands: Vec<Reply>,
) -> Reply {
    let names = FLAG_NAMES.split(' ').enumerate();
    let flags = names.filter_map(|(bit, name)| (flags & (1 << bit) != 0).then_some(Reply::Status(name)));
    let step = i64::from(last_key != 0);
    Reply::Array(vec![
        Reply::Bulk(name.into()),
        Reply::Int(arity),
        Reply::Array(flags.collect()),
        Reply::Int(step * name.split('|').count() as i64),
        Reply::Int(last_key),
        Reply::Int(step),
        // The ACL categories and the tips.
        Reply::bulks([]),
        Reply::bulks([]),
        Reply::Array(key_specifications),
        Reply::Array(subcommands),
    ])
}
