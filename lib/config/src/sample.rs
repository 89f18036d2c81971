//! Generates a configuration file with every key, its meaning and its default. The file is valid as it is, and also with every key
//! uncommented.

use crate::file::is_shared;
use crate::keys::{self, Program};
use clap::{Arg, ArgAction, Command};

/// The maximum number of characters in a comment line.
const WIDTH: usize = 100;

/// Returns a file that shows the defaults of `program`.
pub(crate) fn sample(command: &Command, program: Program) -> String {
    let introduction = format!(
        "Settings of {}. Every key is a flag too (--KEY), and an environment variable: a flag wins over a variable, and a variable \
         over this file. A line `#KEY = …` shows the default.",
        program.binary()
    );
    let (shared, program_keys): (Vec<_>, Vec<_>) = keys::key_flags(command, program)
        .into_iter()
        .partition(|arg| arg.get_long().is_some_and(is_shared));
    let mut text = comment(&introduction);
    if !shared.is_empty() {
        text += "\n# For all programs of a host. Settings under a [program] apply only to it.\n";
        text.extend(shared.into_iter().map(key));
    }
    text += &format!("\n[{}]\n", program.table());
    let mut heading = None;
    for arg in program_keys {
        if arg.get_help_heading() != heading {
            heading = arg.get_help_heading();
            let heading = heading.unwrap_or("More");
            text += &format!("\n## {heading}\n");
        }
        text += &key(arg);
    }
    text
}

fn key(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut description = help.map(ToString::to_string).unwrap_or_default();
    if !description.ends_with(['.', ']']) {
        description.push('.');
    }
    if arg.is_required_set() {
        description += " Required.";
    }
    if let Some(variable) = arg.get_env() {
        description += &format!("\nVariable {}.", variable.to_string_lossy());
    }
    let name = arg.get_long().unwrap_or_default();
    format!("\n{}#{name} = {}\n", comment(&description), default(arg))
}

/// Returns the default as TOML. A key without a default gets an empty value.
fn default(arg: &Arg) -> String {
    let defaults = arg.get_default_values().iter();
    let values: Vec<String> = defaults.map(|v| value(&v.to_string_lossy())).collect();
    match arg.get_action() {
        ArgAction::SetTrue => "false".to_owned(),
        ArgAction::Append => format!("[{}]", values.join(", ")),
        _ => values.into_iter().next().unwrap_or_else(|| "\"\"".to_owned()),
    }
}

fn value(text: &str) -> String {
    let is_bare = text.parse::<bool>().is_ok() || text.parse::<u64>().is_ok();
    if is_bare {
        return text.to_owned();
    }
    format!("{text:?}")
}

/// Wraps text into comment lines.
fn comment(text: &str) -> String {
    let mut lines = String::new();
    for paragraph in text.lines() {
        let mut line = String::from("#");
        for word in paragraph.split_whitespace() {
            if line.chars().count() + 1 + word.chars().count() > WIDTH {
                lines += &line;
                lines.push('\n');
                line = String::from("#");
            }
            line.push(' ');
            line += word;
        }
        lines += &line;
        lines.push('\n');
    }
    lines
}
