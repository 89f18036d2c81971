//! What wins: a flag, then a variable, then the file, then a default.
//!
//! clap knows the first two and the last. The file's keys become flags behind those that were given, and each is left out that a flag or a variable
//! stands for already, or excludes. An example:
//!
//! ```text
//! the file        [replay] listen = "0.0.0.0:7301", name = "west", archive = "/backup"
//! the variable    REDOUBT_REPLAY_NAME=east
//! the command     redoubt-replay --from-archive /backup
//! what clap sees  redoubt-replay --from-archive /backup --listen=0.0.0.0:7301
//! ```
//!
//! `--archive` can't be given with `--from-archive`, so it is left out: what somebody types must not need another file.

use crate::FILE_VARIABLE;
use crate::file::{Entry, File};
use crate::keys::{Program, is_named};
use crate::log::{LOG_LEVEL, Level};
use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, Id, ValueEnum};
use std::ffi::OsString;
use std::path::PathBuf;

/// What flags and variables say.
pub(crate) struct Given {
    /// The command line, as far as it was understood.
    matches: ArgMatches,
    command: Command,
    /// Names of the subcommands.
    path: Vec<String>,
}

impl Given {
    /// Reads a command line without minding what is missing or wrong: the file may complete it, and [`Given::complete`] tells.
    ///
    /// # Errors
    /// When it asks for help or the version.
    pub(crate) fn of(command: &Command, line: &[OsString]) -> Result<Given, clap::Error> {
        let mut command = command.clone().ignore_errors(true);
        let mut matches = command.try_get_matches_from_mut(line)?;
        let mut path = Vec::new();
        while let Some((name, of_sub)) = matches.remove_subcommand() {
            command = command.find_subcommand(&name).cloned().unwrap_or(command);
            matches = of_sub;
            path.push(name);
        }
        Ok(Given {
            matches,
            command,
            path,
        })
    }

    /// Whether a switch is on. Where a line is wrong, clap may not have come to it.
    pub(crate) fn is_on(&self, switch: &str) -> bool {
        self.matches.get_one(switch).copied().unwrap_or(false)
    }

    /// The log level, if a flag or its variable sets one.
    pub(crate) fn log_level(&self) -> Option<Level> {
        let arg = self
            .command
            .get_arguments()
            .find(|arg| arg.get_id() == LOG_LEVEL)?;
        if self.is_flag(arg) {
            return self.matches.get_one(LOG_LEVEL).copied();
        }
        Level::from_str(variable(arg)?.to_str()?, true).ok()
    }

    /// The file that is named.
    pub(crate) fn file(&self) -> Option<PathBuf> {
        let of_variable = || std::env::var_os(FILE_VARIABLE).filter(|path| !path.is_empty());
        self.matches
            .get_one("config")
            .cloned()
            .or_else(|| of_variable().map(PathBuf::from))
    }

    /// Reads the command line again, with what the file adds to it.
    ///
    /// # Errors
    /// What is wrong with the whole.
    pub(crate) fn complete(
        &self,
        mut command: Command,
        mut line: Vec<OsString>,
        program: Program,
        file: &File,
    ) -> Result<ArgMatches, clap::Error> {
        let of_command = || self.command.get_arguments();
        let mut given: Vec<&Arg> = of_command().filter(|arg| self.is_flag(arg)).collect();
        let (without_effect, variables): (Vec<_>, Vec<_>) = of_command()
            .filter(|arg| !self.is_flag(arg) && variable(arg).is_some())
            .partition(|arg| is_off(arg) || self.is_excluded(arg, &given));
        for arg in &without_effect {
            command = without_variable(command, &self.path, arg.get_id());
        }
        let mut added = Vec::new();
        // clap checks a global flag's variable above the subcommand too, where it misses the flags and keys that complete it.
        let is_inherited =
            |arg: &&&Arg| !self.path.is_empty() && arg.is_global_set() && arg.get_action().takes_values();
        for arg in variables.iter().filter(is_inherited) {
            if let (Some(long), Some(value)) = (arg.get_long(), variable(arg)) {
                command = without_variable(command, &self.path, arg.get_id());
                added.push(OsString::from_iter([format!("--{long}=").into(), value]));
            }
        }
        given.extend(variables);
        for arg in self.command.get_arguments() {
            let Some(entry) = program.key(arg).and_then(|_| entry_for(arg, program, file)) else {
                continue;
            };
            let is_given = given
                .iter()
                .chain(&without_effect)
                .any(|other| other.get_id() == arg.get_id());
            if !is_given && !self.is_excluded(arg, &given) {
                added.extend(flags(arg, entry));
            }
        }
        // What follows a `--` is no flag.
        let end = line.iter().position(|word| word == "--").unwrap_or(line.len());
        line.splice(end..end, added);
        command.try_get_matches_from(line)
    }

    /// Whether the command line has it.
    fn is_flag(&self, arg: &Arg) -> bool {
        self.matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
    }

    fn is_excluded(&self, arg: &Arg, by: &[&Arg]) -> bool {
        let excludes = |one: &Arg, other: &Arg| {
            let excluded = self.command.get_arg_conflicts_with(one);
            excluded.iter().any(|arg| arg.get_id() == other.get_id())
        };
        by.iter()
            .any(|other| excludes(arg, other) || excludes(other, arg))
    }
}

/// What the variable of a flag says. Not asked of clap, which forgets all variables behind one that it can't understand.
fn variable(arg: &Arg) -> Option<OsString> {
    arg.get_env().and_then(std::env::var_os)
}

/// Whether a variable sets a switch to `false`, which its absence says as well. clap would take it for one that is there.
fn is_off(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::SetTrue) && variable(arg).is_some_and(|value| value == "false")
}

/// What a file says of a key: the program's own table wins over what all programs share.
pub(crate) fn entry_for<'a>(arg: &Arg, program: Program, file: &'a File) -> Option<&'a Entry> {
    let of = |table: Option<&str>| {
        file.entries
            .iter()
            .find(|entry| is_named(arg, &entry.key) && entry.table.as_deref() == table)
    };
    of(Some(program.table())).or_else(|| of(None))
}

/// A key as it would stand on the command line: not at all where it says the default, so that it needs and excludes nothing.
fn flags(arg: &Arg, entry: &Entry) -> Vec<OsString> {
    let defaults = arg.get_default_values();
    let said = entry.values.iter().map(|value| Some(value.as_str()));
    if !defaults.is_empty() && said.eq(defaults.iter().map(|default| default.to_str())) {
        return Vec::new();
    }
    let is_switch = matches!(arg.get_action(), ArgAction::SetTrue);
    let flag = |value: &String| match is_switch {
        true if value == "true" => Some(format!("--{}", entry.key)),
        true => None,
        false => Some(format!("--{}={value}", entry.key)),
    };
    entry.values.iter().filter_map(flag).map(OsString::from).collect()
}

/// The command, with a flag that no variable stands for. It is one of the subcommand at `path`, or of those above it if it is global.
fn without_variable(command: Command, path: &[String], id: &Id) -> Command {
    let has_it = command.get_arguments().any(|arg| arg.get_id() == id);
    match path {
        _ if has_it => command.mut_arg(id, |arg| arg.env(Resettable::Reset)),
        [] => command,
        [name, rest @ ..] => command.mut_subcommand(name, |sub| without_variable(sub, rest, id)),
    }
}
