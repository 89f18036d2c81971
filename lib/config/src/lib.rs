//! Reads a program's settings. Flags have the highest precedence. Then come environment variables, the configuration file and the defaults,
//! in that order. All programs of a host share one configuration file.
//!
//! ```toml
//! endpoints = ["10.0.0.1:7101", "10.0.0.2:7101", "10.0.0.3:7101"]   # for every program
//!
//! [proxy]                                                           # for redoubt-proxy
//! listen = "0.0.0.0:7000"
//! lease-ms = "2s"
//! ```
//!
//! A key is the long name of a flag. The keys, their types and their defaults come from the program's own [`clap::Command`], so a new flag
//! is automatically a key and a variable. This crate reads the file and passes each key to clap as an extra flag, unless a flag or a
//! variable overrides that key. Each value is therefore parsed and checked in only one place.

pub mod cell;
mod file;
mod keys;
mod layers;
mod log;
mod manual;
mod sample;
mod service;
mod source;
mod units;

#[cfg(test)]
mod tests;

pub use keys::Program;
pub use log::{LogGuard, write_to_log};
pub use service::{Service, StopSignals, block_on};
pub use source::Source;
pub use units::{bytes, duration, duration_shown, milliseconds, seconds, size_shown};
#[doc(hidden)]
pub use {git_version::git_version, redoubt_types::version::set_commit};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command, Parser};
use file::File;
use log::Level;
use redoubt_security::{ClusterTls, redact};
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The variable that names the file if `--config` is absent.
pub const FILE_VARIABLE: &str = "REDOUBT_CONFIG";
/// The file in which the CLI looks for the journal's nodes if no flag, variable or other file names them.
const HOST_FILE: &str = "/etc/redoubt/redoubt.toml";

/// Records the commit that this program is built from. A program's `main` does so first. If the source has no `.git`, the variable
/// `REDOUBT_COMMIT` gives the commit at build time.
#[macro_export]
macro_rules! record_commit {
    () => {
        $crate::set_commit(match option_env!("REDOUBT_COMMIT") {
            Some(commit) if !commit.is_empty() => commit,
            _ => $crate::git_version!(
                args = ["--always", "--abbrev=8", "--exclude=*"],
                fallback = "unknown"
            ),
        })
    };
}

/// Parses this process's arguments, and merges in the variables and the configuration file. Also returns the source of the settings.
///
/// Every program calls this first, so it also sets the umask: other users get no access to the files that the process creates.
///
/// # Errors
/// When the program should exit now, with the returned code. The requested text or the error has already been printed.
pub fn arguments<T: Parser>(program: Program) -> Result<(T, Source), ExitCode> {
    redoubt_env::close_new_files_to_others();
    match read_or_use::<T>(program, std::env::args_os().collect(), Path::new(HOST_FILE)) {
        Ok(RequestedAction::Run(args, source)) => Ok((args, source)),
        Ok(RequestedAction::Print(text)) => {
            // The reader may have closed the pipe, as in `--print-config | head`.
            let _ = io::stdout().write_all(text.as_bytes());
            Err(ExitCode::SUCCESS)
        }
        Err(SettingsError::Arguments(error, file)) => {
            print_without_secrets(&error);
            if let Some(file) = file.filter(|_| error.use_stderr()) {
                let _ = writeln!(
                    io::stderr(),
                    "If you did not pass a flag named above, it may be set in {}.",
                    file.display()
                );
            }
            Err(ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2)))
        }
        Err(SettingsError::File(problems)) => {
            for problem in problems {
                let _ = writeln!(io::stderr(), "error: {problem}");
            }
            Err(ExitCode::from(2))
        }
    }
}

/// Returns the path that the host's file gives the CLI, or else the node, for `key`.
pub fn host_path(key: &str) -> Option<PathBuf> {
    let file = File::read(Path::new(HOST_FILE)).ok()?;
    let tables = [Some(Program::Cli.table()), None, Some(Program::Node.table())];
    let entry = tables.into_iter().find_map(|table| {
        let mut entries = file.entries.iter();
        entries.find(|entry| entry.key == key && entry.table.as_deref() == table)
    });
    entry?.values.first().map(PathBuf::from)
}

/// Returns the TLS settings with which the CLI, or else the node, reaches the journal's nodes according to the host's file. Returns `None`
/// if that file is unreadable or has none.
pub fn host_tls() -> Option<ClusterTls> {
    Some(ClusterTls {
        cluster_ca: Some(host_path("cluster-ca")?),
        cluster_cert: Some(host_path("cluster-cert")?),
        cluster_key: Some(host_path("cluster-key")?),
    })
}

/// Prints an error without credentials. clap quotes a value that it rejects, and that value may be a URL with a password.
fn print_without_secrets(error: &clap::Error) {
    let text = error.to_string();
    let redacted = redact_refusal(&text);
    // If the pipe is closed, the error can't be reported.
    let _ = if error.use_stderr() && redacted != text {
        io::stderr().write_all(redacted.as_bytes())
    } else {
        error.print()
    };
}

/// Hides credentials in an error about a rejected value. If a password contains `/`, a URL parser mistakes the text before the `/` for the
/// host. The error may quote that text, so it is hidden too.
fn redact_refusal(text: &str) -> String {
    let misparsed_host = || {
        let (login, _) = text.split_once("://")?.1.rsplit_once('@')?;
        let (authority, _) = login.split_once(['/', '?', '#'])?;
        authority.rsplit('@').next().filter(|host| !host.is_empty())
    };
    let redacted = redact(text);
    match misparsed_host() {
        Some(host) => redacted.replace(host, "HOST"),
        None => redacted,
    }
}

/// The action that a command line requests.
#[expect(clippy::large_enum_variant, reason = "there is one, at the start")]
enum RequestedAction<T> {
    /// Run with these settings.
    Run(T, Source),
    /// Print this text and exit.
    Print(String),
}

/// The reason that the program can't run.
enum SettingsError {
    /// clap's error, and the file that may have contributed to it. clap also returns the help and the version as errors.
    Arguments(clap::Error, Option<PathBuf>),
    /// A sentence for each problem in the file.
    File(Vec<String>),
}

impl From<clap::Error> for SettingsError {
    fn from(error: clap::Error) -> SettingsError {
        SettingsError::Arguments(error, None)
    }
}

/// Reads the settings. If a CLI command lacks the nodes and names no file, reads them again with `host_file`. So that file never affects a
/// command that works without it.
fn read_or_use<T: Parser>(
    program: Program,
    mut line: Vec<OsString>,
    host_file: &Path,
) -> Result<RequestedAction<T>, SettingsError> {
    match read(program, line.clone()) {
        Err(SettingsError::Arguments(error, None))
            if program == Program::Cli && lacks_endpoints(&error) && host_file.is_file() =>
        {
            line.splice(1..1, ["--config".into(), host_file.into()]);
            read(program, line)
        }
        other => other,
    }
}

fn lacks_endpoints(error: &clap::Error) -> bool {
    let Some(ContextValue::Strings(missing)) = error.get(ContextKind::InvalidArg) else {
        return false;
    };
    error.kind() == ErrorKind::MissingRequiredArgument
        && missing.iter().any(|flag| flag.contains("--endpoints"))
}

fn read<T: Parser>(program: Program, line: Vec<OsString>) -> Result<RequestedAction<T>, SettingsError> {
    let with_all_variables = command::<T>(program);
    let mut command = keys::without_empty_variables(with_all_variables.clone());
    let explicit = layers::ExplicitSettings::parse(&command, &line)?;
    if explicit.is_on("print-config") {
        let sample = sample::sample(&with_all_variables, program);
        return Ok(RequestedAction::Print(sample));
    }
    if let Some(shell) = explicit.value(manual::COMPLETIONS) {
        let script = manual::completions(with_all_variables, program.binary(), *shell);
        return Ok(RequestedAction::Print(script));
    }
    if let Some(dir) = explicit.value::<PathBuf>(manual::PAGES) {
        let failed =
            |error| SettingsError::File(vec![format!("can't write into {}: {error}", dir.display())]);
        clap_mangen::generate_to(with_all_variables, dir).map_err(failed)?;
        return Ok(RequestedAction::Print(String::new()));
    }
    let is_check = explicit.is_on("check-config");
    let path = explicit.file();
    let file = match &path {
        Some(path) => read_file(path, &command, program).map_err(SettingsError::File)?,
        None if is_check => {
            let why = format!("name the file to check: --config FILE, or the variable {FILE_VARIABLE}");
            return Err(command.error(ErrorKind::MissingRequiredArgument, why).into());
        }
        None => File::default(),
    };
    // For the CLI, `--check-config` checks the file but not the flags, because the CLI's required flags depend on the subcommand.
    if !(is_check && program == Program::Cli) {
        let args = explicit
            .merge_file(command.clone(), line, program, &file)
            .and_then(|matches| T::from_arg_matches(&matches).map_err(|e| e.format(&mut T::command())))
            .map_err(|error| SettingsError::Arguments(error, path.clone()))?;
        if !is_check {
            let source = Source {
                path,
                program,
                file,
                command,
                fixed_filter: explicit.log_level().map(Level::directives).or_else(log::rust_log),
            };
            return Ok(RequestedAction::Run(args, source));
        }
    }
    let path = path.map(|path| path.display().to_string()).unwrap_or_default();
    let verdict = format!("{path} is valid for {}\n", program.binary());
    Ok(RequestedAction::Print(verdict))
}

fn read_file(path: &Path, command: &Command, program: Program) -> Result<File, Vec<String>> {
    let file = File::read(path).and_then(|file| match keys::problems(&file, command, program) {
        none if none.is_empty() => Ok(file),
        problems => Err(problems),
    });
    let named = |problem: String| format!("{}: {}", path.display(), redact_refusal(&problem));
    file.map_err(|problems| problems.into_iter().map(named).collect())
}

/// Returns the program's clap command, with a variable for each key and with this crate's own flags.
fn command<T: Parser>(program: Program) -> Command {
    let config = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .env(FILE_VARIABLE)
        .value_parser(clap::value_parser!(PathBuf))
        .help("A configuration file (TOML): it can set every flag. Flags and variables override it");
    let flag = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
    };
    let config_flags = [
        config,
        flag("check-config", "Check the configuration and exit"),
        flag(
            "print-config",
            "Print a configuration file with every key, its meaning and its default, and exit",
        ),
    ];
    let config_flags = config_flags.map(|arg| {
        arg.global(true)
            .help_heading("Configuration (docs/setup/configuration.md)")
    });
    let log_level = (program != Program::Cli).then(Level::flag);
    let command = keys::with_variables(T::command().args(log_level), program);
    command
        .version(redoubt_types::version::full())
        .args(config_flags)
        .args(manual::flags())
        .mut_args(|arg| {
            let is_shown = arg.get_long().is_none_or(|flag| program.is_in_short_help(flag));
            arg.hide_short_help(!is_shown)
        })
}
