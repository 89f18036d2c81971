//! `redoubt operator ARGS` executes `redoubt-operator ARGS`.
//!
//! This happens before the command line is parsed, so the operator handles `--help` and reads its own table of the configuration file.

use crate::args::Args;
use crate::failure::Failure;
use clap::CommandFactory;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;

const PROGRAM: &str = "redoubt-operator";

/// If the command is `operator`, returns all arguments except that word. Global flags may precede the command, as in `--config FILE
/// operator plan`.
pub(crate) fn arguments(mut words: Vec<OsString>) -> Option<Vec<OsString>> {
    let mut at = 0;
    while words.get(at)? != "operator" {
        at += match words[at].to_string_lossy().strip_prefix("--")? {
            "check-config" | "print-config" => 1,
            flag if flag.contains('=') => 1,
            flag if takes_value(flag) => 2,
            _ => return None,
        };
    }
    words.remove(at);
    Some(words)
}

fn takes_value(flag: &str) -> bool {
    let is_value_flag = |arg: &clap::Arg| arg.get_long() == Some(flag) && arg.get_action().takes_values();
    flag == "config" || Args::command().get_arguments().any(is_value_flag)
}

/// Replaces this process with `redoubt-operator`. Looks for the operator first in this program's directory, and then on the PATH. Returns
/// only if the operator can't be executed.
pub(crate) fn execute(arguments: &[OsString]) -> Failure {
    let sibling = std::env::current_exe()
        .map(|exe| exe.with_file_name(PROGRAM))
        .ok();
    let program = sibling.filter(|path| path.is_file()).unwrap_or(PROGRAM.into());
    let error = std::process::Command::new(&program).args(arguments).exec();
    match error.kind() {
        std::io::ErrorKind::NotFound => Failure::failed(format!(
            "{PROGRAM} is neither beside this program nor on the PATH: install it (docs/setup/install.md)"
        )),
        _ => Failure::io(format_args!("run {}", program.display()), &error),
    }
}
