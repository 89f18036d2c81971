//! Reads a server's commands and their syntax from its COMMAND DOCS and COMMAND INFO.

use redis::Value;
use std::collections::BTreeMap;

/// The type of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArgumentKind {
    Key,
    Text,
    Integer,
    Double,
    Pattern,
    UnixTime,
    /// A keyword without a value.
    Token,
    /// One of the inner arguments.
    OneOf,
    /// All of the inner arguments.
    Block,
}

/// One argument of a command's grammar.
#[derive(Clone, Debug)]
pub(crate) struct Argument {
    pub(crate) name: String,
    pub(crate) kind: ArgumentKind,
    pub(crate) token: Option<String>,
    pub(crate) optional: bool,
    pub(crate) multiple: bool,
    /// Whether the token is repeated before each value.
    pub(crate) multiple_token: bool,
    pub(crate) inner: Vec<Argument>,
}

/// One command, or subcommand.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    /// The full name, such as `config|get`.
    pub(crate) name: String,
    pub(crate) category: String,
    pub(crate) flags: Vec<String>,
    /// The number of words, with the name. A negative number is a minimum.
    pub(crate) arity: i64,
    /// Whether the command can block its client.
    pub(crate) blocking: bool,
    /// Whether the command requires a subcommand.
    pub(crate) container: bool,
    pub(crate) arguments: Vec<Argument>,
}

/// The arity and the flags of each command.
type Infos = BTreeMap<String, (i64, Vec<String>)>;

/// Returns all commands of the server, sorted by name.
pub(crate) fn read(docs: &Value, info: &Value) -> Vec<Command> {
    let mut infos = Infos::new();
    for entry in items(info) {
        read_info(entry, &mut infos);
    }
    let mut commands = Vec::new();
    for (name, doc) in pairs(docs) {
        read_command(&name, doc, &infos, &mut commands);
    }
    commands.sort_by(|a, b| a.name.cmp(&b.name));
    commands
}

fn read_info(entry: &Value, infos: &mut Infos) {
    let entry = items(entry);
    if let [name, Value::Int(arity), flags, ..] = entry {
        infos.insert(text(name), (*arity, items(flags).iter().map(text).collect()));
    }
    for subcommand in entry.get(9).map(items).unwrap_or_default() {
        read_info(subcommand, infos);
    }
}

fn read_command(name: &str, doc: &Value, infos: &Infos, commands_out: &mut Vec<Command>) {
    let (arity, flags) = infos.get(name).cloned().unwrap_or_default();
    let fields: BTreeMap<String, &Value> = pairs(doc).into_iter().collect();
    let subcommands = fields.get("subcommands").map(|v| pairs(v)).unwrap_or_default();
    commands_out.push(Command {
        name: name.to_owned(),
        category: fields.get("group").map(|v| text(v)).unwrap_or_default(),
        blocking: flags.iter().any(|flag| flag == "blocking"),
        flags,
        arity,
        container: !subcommands.is_empty(),
        arguments: fields.get("arguments").map(|v| arguments(v)).unwrap_or_default(),
    });
    for (name, doc) in subcommands {
        read_command(&name, doc, infos, commands_out);
    }
}

fn arguments(value: &Value) -> Vec<Argument> {
    items(value).iter().map(argument).collect()
}

fn argument(value: &Value) -> Argument {
    let fields: BTreeMap<String, &Value> = pairs(value).into_iter().collect();
    let kind = text(fields["type"]);
    let flags: Vec<String> = fields
        .get("flags")
        .map(|v| items(v).iter().map(text).collect())
        .unwrap_or_default();
    let has = |flag: &str| flags.iter().any(|f| f == flag);
    Argument {
        name: text(fields["name"]),
        kind: match kind.as_str() {
            "key" => ArgumentKind::Key,
            "string" => ArgumentKind::Text,
            "integer" => ArgumentKind::Integer,
            "double" => ArgumentKind::Double,
            "pattern" => ArgumentKind::Pattern,
            "unix-time" => ArgumentKind::UnixTime,
            "pure-token" => ArgumentKind::Token,
            "oneof" => ArgumentKind::OneOf,
            "block" => ArgumentKind::Block,
            other => panic!("COMMAND DOCS knows a type of argument that this test does not: {other}"),
        },
        token: fields.get("token").map(|v| text(v)),
        optional: has("optional"),
        multiple: has("multiple"),
        multiple_token: has("multiple_token"),
        inner: fields.get("arguments").map(|v| arguments(v)).unwrap_or_default(),
    }
}

fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) | Value::Set(items) => items,
        _ => &[],
    }
}

fn pairs(value: &Value) -> Vec<(String, &Value)> {
    match value {
        Value::Map(pairs) => pairs.iter().map(|(k, v)| (text(k), v)).collect(),
        Value::Array(items) => items.chunks(2).map(|pair| (text(&pair[0]), &pair[1])).collect(),
        _ => Vec::new(),
    }
}

fn text(value: &Value) -> String {
    redis::from_redis_value_ref(value).unwrap_or_else(|e| panic!("{value:?} is no text: {e}"))
}
