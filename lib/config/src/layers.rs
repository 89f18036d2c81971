//! Merges the sources of settings. The precedence is: flag, environment variable, file, default.
//!
//! clap handles all sources except the file. This module appends the file's keys to the command line as flags. It omits a key if a flag or
//! a variable already sets that key or conflicts with that key. For example:
//!
//! ```text
//! the file        [replay] listen = "0.0.0.0:7301", name = "west", archive = "/backup"
//! the variable    REDOUBT_REPLAY_NAME=east
//! the command     redoubt-replay --from-archive /backup
//! what clap sees  redoubt-replay --from-archive /backup --listen=0.0.0.0:7301
//! ```
//!
//! `--archive` conflicts with `--from-archive`, so the key `archive` is omitted. A user can therefore pass any flag without editing the
//! file first.

use crate::FILE_VARIABLE;
use crate::file::{Entry, File};
use crate::keys::Program;
use crate::log::{LOG_LEVEL, Level};
use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, Id, ValueEnum};
use std::ffi::OsString;
use std::path::PathBuf;

/// The settings from flags and environment variables.
pub(crate) struct ExplicitSettings {
    /// The part of the command line that could be parsed.
    matches: ArgMatches,
    command: Command,
    /// Names of the subcommands.
    path: Vec<String>,
}

impl ExplicitSettings {
    /// Parses a command line and ignores missing or invalid arguments. The file may supply them, and [`Self::merge_file`] reports the
    /// remaining errors.
    ///
    /// # Errors
    /// When the command line asks for the help or the version.
    pub(crate) fn parse(command: &Command, line: &[OsString]) -> Result<ExplicitSettings, clap::Error> {
        let mut command = command.clone().ignore_errors(true);
        let mut matches = command.try_get_matches_from_mut(line)?;
        let mut path = Vec::new();
        while let Some((name, sub_matches)) = matches.remove_subcommand() {
            command = command.find_subcommand(&name).cloned().unwrap_or(command);
            matches = sub_matches;
            path.push(name);
        }
        Ok(ExplicitSettings {
            matches,
            command,
            path,
        })
    }

    /// Whether a switch is on. In an invalid command line, clap may stop before it reaches the switch.
    pub(crate) fn is_on(&self, switch: &str) -> bool {
        self.matches.get_one(switch).copied().unwrap_or(false)
    }

    /// Returns the value of a flag, if the command line has it.
    pub(crate) fn value<T: Clone + Send + Sync + 'static>(&self, flag: &str) -> Option<&T> {
        self.matches.try_get_one(flag).ok()?
    }

    /// Returns the log level, if a flag or its variable sets one.
    pub(crate) fn log_level(&self) -> Option<Level> {
        let mut args = self.command.get_arguments();
        let arg = args.find(|arg| arg.get_id() == LOG_LEVEL)?;
        if self.is_on_command_line(arg) {
            return self.matches.get_one(LOG_LEVEL).copied();
        }
        Level::from_str(variable(arg)?.to_str()?, true).ok()
    }

    /// Returns the path of the configuration file, if one is named.
    pub(crate) fn file(&self) -> Option<PathBuf> {
        let from_variable = || std::env::var_os(FILE_VARIABLE).filter(|path| !path.is_empty());
        self.matches
            .get_one("config")
            .cloned()
            .or_else(|| from_variable().map(PathBuf::from))
    }

    /// Parses the command line again, with the flags that the file adds.
    ///
    /// # Errors
    /// When the combined settings are invalid.
    pub(crate) fn merge_file(
        &self,
        mut command: Command,
        mut line: Vec<OsString>,
        program: Program,
        file: &File,
    ) -> Result<ArgMatches, clap::Error> {
        let command_args = || self.command.get_arguments();
        let mut explicit: Vec<&Arg> = command_args()
            .filter(|arg| self.is_on_command_line(arg))
            .collect();
        let (without_effect, variables): (Vec<_>, Vec<_>) = command_args()
            .filter(|arg| !self.is_on_command_line(arg) && variable(arg).is_some())
            .partition(|arg| is_off(arg) || self.conflicts_with_any(arg, &explicit));
        for arg in &without_effect {
            command = without_variable(command, &self.path, arg.get_id());
        }
        let mut added = Vec::new();
        // clap also checks a global flag's environment variable at the parent command. The flag may require other flags or keys of the
        // file. clap does not see those at the parent command, so it would report them as missing. To avoid that error, pass the variable's
        // value as a flag instead.
        let is_inherited =
            |arg: &&&Arg| !self.path.is_empty() && arg.is_global_set() && arg.get_action().takes_values();
        for arg in variables.iter().filter(is_inherited) {
            if let (Some(long), Some(value)) = (arg.get_long(), variable(arg)) {
                command = without_variable(command, &self.path, arg.get_id());
                added.push(OsString::from_iter([format!("--{long}=").into(), value]));
            }
        }
        explicit.extend(variables);
        for arg in command_args() {
            let Some(entry) = program.key(arg).and_then(|_| entry_for(arg, program, file)) else {
                continue;
            };
            let mut given = explicit.iter().chain(&without_effect);
            let is_given = given.any(|other| other.get_id() == arg.get_id());
            if !is_given && !self.conflicts_with_any(arg, &explicit) {
                added.extend(flags(arg, entry));
            }
        }
        // Words after `--` are not flags, so insert the new flags before `--`.
        let end = line.iter().position(|word| word == "--").unwrap_or(line.len());
        line.splice(end..end, added);
        command.try_get_matches_from(line)
    }

    /// Whether `arg` is on the command line.
    fn is_on_command_line(&self, arg: &Arg) -> bool {
        self.matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
    }

    fn conflicts_with_any(&self, arg: &Arg, others: &[&Arg]) -> bool {
        let excludes = |first: &Arg, other: &Arg| {
            let excluded = self.command.get_arg_conflicts_with(first);
            excluded.iter().any(|arg| arg.get_id() == other.get_id())
        };
        others
            .iter()
            .any(|other| excludes(arg, other) || excludes(other, arg))
    }
}

/// Reads a flag's environment variable directly. clap can't supply the value, because clap ignores all variables after the first invalid
/// one.
fn variable(arg: &Arg) -> Option<OsString> {
    arg.get_env().and_then(std::env::var_os)
}

/// Whether a variable sets a switch to `false`. The switch must then count as absent, but clap would treat it as present.
fn is_off(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::SetTrue) && variable(arg).is_some_and(|value| value == "false")
}

/// Returns the file's entry for a flag. The program's own table overrides the shared keys.
pub(crate) fn entry_for<'a>(arg: &Arg, program: Program, file: &'a File) -> Option<&'a Entry> {
    let find_in_table = |table: Option<&str>| {
        file.entries
            .iter()
            .find(|entry| arg.get_long() == Some(&entry.key) && entry.table.as_deref() == table)
    };
    find_in_table(Some(program.table())).or_else(|| find_in_table(None))
}

/// Converts an entry to flags. An entry that has the default value yields no flag. Such an entry therefore requires no other flag, and
/// conflicts with none.
fn flags(arg: &Arg, entry: &Entry) -> Vec<OsString> {
    let defaults = arg.get_default_values();
    let values = entry.values.iter().map(|value| Some(value.as_str()));
    if !defaults.is_empty() && values.eq(defaults.iter().map(|default| default.to_str())) {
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

/// Makes the flag `id` ignore its environment variable. The flag belongs to the subcommand at `path`. A global flag may belong to a parent
/// of that subcommand.
fn without_variable(command: Command, path: &[String], id: &Id) -> Command {
    let has_flag = command.get_arguments().any(|arg| arg.get_id() == id);
    match path {
        _ if has_flag => command.mut_arg(id, |arg| arg.env(Resettable::Reset)),
        [] => command,
        [name, rest @ ..] => command.mut_subcommand(name, |sub| without_variable(sub, rest, id)),
    }
}
