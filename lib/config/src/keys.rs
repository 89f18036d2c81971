//! Decides which flags are also keys of the configuration file. It also decides the TOML table and the environment variable of each key.

use crate::file::{Entry, File, SHARED, is_shared};
use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, ArgAction, Command};
use redoubt_security::redact;
use redoubt_types::HostPort;
use std::error::Error;

/// One of Redoubt's programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `redoubt-journal`, a node of the journal.
    Node,
    /// `redoubt-proxy`.
    Proxy,
    /// `redoubt-replay`.
    Replay,
    /// `redoubt`.
    Cli,
    /// `redoubt-operator`.
    Operator,
    /// `redoubt-agent`.
    Agent,
}

/// The CLI flags that are lasting preferences, such as the output format, rather than arguments of one command. For the CLI, only these
/// flags and the shared flags are keys of the configuration file.
const CLI_KEYS: [&str; 1] = ["output"];

/// The flags that are not settings, and so are not keys.
const NON_KEY_FLAGS: [&str; 7] = [
    "help",
    "version",
    "config",
    "check-config",
    "print-config",
    crate::manual::COMPLETIONS,
    crate::manual::PAGES,
];

/// The minimum similarity for one word to count as a typo of another.
const SIMILARITY_MIN: f64 = 0.7;

impl Program {
    const ALL: [Program; 6] = [
        Program::Node,
        Program::Proxy,
        Program::Replay,
        Program::Cli,
        Program::Operator,
        Program::Agent,
    ];

    /// Returns the name of the program's table.
    pub fn table(self) -> &'static str {
        match self {
            Program::Node => "node",
            Program::Proxy => "proxy",
            Program::Replay => "replay",
            Program::Cli => "cli",
            Program::Operator => "operator",
            Program::Agent => "agent",
        }
    }

    /// Whether `-h` shows the flag. A service shows only the flags that a usual deployment needs, and `--help` shows all.
    pub(crate) fn is_in_short_help(self, flag: &str) -> bool {
        let own = match self {
            Program::Cli => return true,
            Program::Node => "listen advertise dir zone retain-seconds retain-bytes",
            Program::Proxy => {
                "listen advertise upstream upstream-user upstream-password-file replay journal aside-dir sentinel \
                               tls-listen tls-cert tls-key peer-listen front"
            }
            Program::Replay => {
                "listen listen-password-file journal redis-server compact-dir replica-user replica-password-file archive"
            }
            Program::Operator => "declaration members bases-dir secrets-dir",
            Program::Agent => "listen advertise dir secrets-dir servers-dir virtual-ip",
        };
        let common =
            "name endpoints metrics cluster-ca cluster-cert cluster-key config check-config print-config";
        own.split(' ').chain(common.split(' ')).any(|shown| shown == flag)
    }

    /// Returns the name of the program's binary.
    pub fn binary(self) -> &'static str {
        match self {
            Program::Node => "redoubt-journal",
            Program::Proxy => "redoubt-proxy",
            Program::Replay => "redoubt-replay",
            Program::Cli => "redoubt",
            Program::Operator => "redoubt-operator",
            Program::Agent => "redoubt-agent",
        }
    }

    /// Returns the key for a flag, if it has one.
    pub(crate) fn key(self, arg: &Arg) -> Option<&str> {
        let long = arg.get_long().filter(|long| !NON_KEY_FLAGS.contains(long))?;
        let is_key = self != Program::Cli || is_shared(long) || CLI_KEYS.contains(&long);
        is_key.then_some(long)
    }

    /// Returns the default name of a key's environment variable.
    fn variable(self, key: &str) -> String {
        let name = match is_shared(key) {
            true => format!("redoubt-{key}"),
            false => format!("redoubt-{}-{key}", self.table()),
        };
        name.to_ascii_uppercase().replace('-', "_")
    }
}

/// Assigns an environment variable to each flag that is a key and has none yet.
pub(crate) fn with_variables(command: Command, program: Program) -> Command {
    let command = command.mut_args(|arg| match program.key(&arg).map(|key| program.variable(key)) {
        Some(variable) if arg.get_env().is_none() => arg.env(variable),
        _ => arg,
    });
    command
        .mut_args(hide_secret_variable)
        .mut_subcommands(|sub| with_variables(sub, program))
}

/// Hides a variable's value from `--help` if the value contains credentials. By default, `--help` shows the value of each variable.
fn hide_secret_variable(arg: Arg) -> Arg {
    let value = arg.get_env().and_then(std::env::var_os).unwrap_or_default();
    let value = value.to_string_lossy();
    if redact(&value) == value {
        arg
    } else {
        arg.hide_env_values(true)
    }
}

/// Treats empty variables as unset. Containers often have such variables.
pub(crate) fn without_empty_variables(command: Command) -> Command {
    let command = command.mut_args(|arg| match arg.get_env().and_then(std::env::var_os) {
        Some(value) if value.is_empty() => arg.env(Resettable::Reset),
        _ => arg,
    });
    command.mut_subcommands(without_empty_variables)
}

/// Returns the flags that are keys, each once, in the order of the help.
pub(crate) fn key_flags(command: &Command, program: Program) -> Vec<&Arg> {
    let direct_flags = command.get_arguments().filter(|arg| program.key(arg).is_some());
    let subcommand_flags = command.get_subcommands().flat_map(|sub| key_flags(sub, program));
    let mut keys: Vec<&Arg> = Vec::new();
    for arg in direct_flags.chain(subcommand_flags) {
        if keys.iter().all(|known| known.get_long() != arg.get_long()) {
            keys.push(arg);
        }
    }
    keys
}

/// Returns the problems in the part of a file that applies to this program. Each program checks only its own table.
pub(crate) fn problems(file: &File, command: &Command, program: Program) -> Vec<String> {
    let keys = key_flags(command, program);
    let find = |key: &str| keys.iter().find(|arg| arg.get_long() == Some(key));
    let mut problems = Vec::new();
    for (table, line) in &file.tables {
        if !Program::ALL.iter().any(|p| p.table() == table) {
            problems.push(unknown_table(table, *line));
        }
    }
    for entry in &file.entries {
        let is_in_own_table = entry.table.as_deref() == Some(program.table());
        if !is_in_own_table && entry.table.is_some() {
            continue;
        }
        problems.extend(match find(&entry.key) {
            Some(arg) if is_in_own_table || is_shared(&entry.key) => check_entry(entry, arg),
            None if !is_in_own_table && is_shared(&entry.key) => None,
            Some(_) => Some(format!(
                "{:?} in line {} applies only to {}: move it below a line [{}]",
                entry.key,
                entry.line,
                program.binary(),
                program.table()
            )),
            None => {
                let known = keys.iter().filter_map(|arg| arg.get_long());
                let known = known
                    .filter(|key| is_in_own_table || is_shared(key))
                    .chain(SHARED.into_iter().filter(|_| !is_in_own_table));
                Some(unknown_key(entry, known))
            }
        });
    }
    problems
}

fn unknown_key<'a>(entry: &Entry, known: impl Iterator<Item = &'a str>) -> String {
    let message = format!("unknown key {:?} in line {}", entry.key, entry.line);
    match nearest(&entry.key, known) {
        Some(suggestion) => format!("{message}: did you mean {suggestion:?}?"),
        None => format!("{message}: --print-config lists all keys"),
    }
}

fn unknown_table(table: &str, line: usize) -> String {
    let matching_program = Program::ALL.iter().find(|p| p.binary().ends_with(table));
    let suggestion = matching_program.map(|p| p.table());
    let suggestion = suggestion.or_else(|| nearest(table, Program::ALL.iter().map(|p| p.table())));
    let message = format!("unknown table [{table}] in line {line}");
    match suggestion {
        Some(suggestion) => format!("{message}: did you mean [{suggestion}]?"),
        None => {
            let tables = Program::ALL.map(|p| format!("[{}]", p.table()));
            format!("{message}: the tables are {}", tables.join(", "))
        }
    }
}

fn nearest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let is_far = |known: &str| strsim::damerau_levenshtein(word, known) > 1;
    known
        .map(|known| (strsim::jaro_winkler(word, known), known))
        .filter(|(similarity, known)| *similarity > SIMILARITY_MIN || !is_far(known))
        // Prefer a key that is one typo away, because Jaro-Winkler overrates long common prefixes and underrates short keys.
        .min_by(|(a, first), (b, other)| is_far(first).cmp(&is_far(other)).then(b.total_cmp(a)))
        .map(|(_, known)| known)
}

/// Returns the reason that a key's value is invalid, if it is.
fn check_entry(entry: &Entry, arg: &Arg) -> Option<String> {
    let (key, line, values) = (&entry.key, entry.line, &entry.values);
    let takes_one_value = !matches!(arg.get_action(), ArgAction::Append);
    if takes_one_value && values.len() > 1 {
        return Some(format!("{key:?} in line {line} takes one value, not a list"));
    }
    values.iter().find_map(|value| {
        let why = check_value(arg, value).or_else(|| check_address(arg, value))?;
        // If `--help` hides this flag's value, the value may be secret. So the message must not show it.
        let value = if arg.is_hide_env_values_set() {
            "this secret value".to_owned()
        } else {
            format!("{value:?}")
        };
        Some(format!("{key:?} in line {line} can't be {value}: {why}"))
    })
}

/// Checks the form of an address. Without this check, the program would notice a malformed address only when it binds or connects. The
/// placeholder that `--help` shows for the flag's value lists the allowed forms, such as `HOST:PORT|none`.
fn check_address(arg: &Arg, value: &str) -> Option<String> {
    let forms = arg.get_value_names()?.first();
    let forms = forms.filter(|name| name.starts_with("HOST:PORT"))?;
    let is_good = |address: &str| {
        address.is_empty()
            || HostPort::parse(address).is_some()
            || (forms.ends_with("|none") && address == "none")
            || (forms.ends_with("|unix:PATH") && address.starts_with("unix:"))
    };
    let addresses = value.split(|c| Some(c) == arg.get_value_delimiter());
    (!addresses.map(str::trim).all(is_good)).then(|| format!("write {}", forms.replace('|', " or ")))
}

/// Checks a value by passing clap a command line with only this flag.
fn check_value(arg: &Arg, value: &str) -> Option<String> {
    if let ArgAction::SetTrue = arg.get_action() {
        return (!["true", "false"].contains(&value)).then(|| "write true or false".to_owned());
    }
    let alone = Arg::new("alone")
        .long("alone")
        .action(arg.get_action().clone())
        .ignore_case(arg.is_ignore_case_set())
        .value_delimiter(arg.get_value_delimiter())
        .value_parser(arg.get_value_parser().clone());
    let line = [format!("--alone={value}")];
    let error = Command::new("alone")
        .no_binary_name(true)
        .arg(alone)
        .try_get_matches_from(line)
        .err()?;
    let possible = error.get(ContextKind::ValidValue);
    Some(match (error.source(), possible) {
        (Some(why), _) => why.to_string(),
        (None, Some(ContextValue::Strings(possible))) if !possible.is_empty() => {
            format!("write {}", possible.join(" or "))
        }
        (None, _) => error.kind().to_string(),
    })
}
