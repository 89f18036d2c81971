//! Holds the lines of a configuration that must match on all servers of a journal: `databases`, `rename-command` and `loadmodule`.
//!
//! A master writes a command into its stream under the name that the client has used. So a server can replay `FLUSHDB_x7` only if it has
//! the line `rename-command FLUSHDB FLUSHDB_x7` too. No server tells the new name, which is often a secret.

mod difference;
mod renames;

pub use difference::Difference;
pub use renames::{NewName, Renames};

use crate::request::split_line;
use redoubt_types::{Setting, SettingName, Settings};
use std::fmt;

/// The number of databases of a stock server.
const STOCK_DATABASES: u64 = 16;
/// Begins the line of a renamed command whose new name is unknown. A server takes that line for a comment.
const UNKNOWN_NAME: &str = "# The new name of this command is unknown: ";

/// Stands for the lines that give a server its password. A server takes it for a comment.
const NEEDS_LOGIN: &str = "# The server demands a login.";

/// The lines that must match. A stock server has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lines {
    /// The number of databases, unless it is the default.
    databases: Option<u64>,
    /// The renamed and the disabled commands.
    pub renames: Renames,
    /// The path and the arguments of each module.
    pub modules: Vec<Vec<String>>,
    /// Whether a new connection must log in. Only the journal's setting has this fact.
    pub needs_login: bool,
}

impl Lines {
    /// Takes the lines that must match from the text of a configuration file, and ignores all others.
    ///
    /// # Errors
    /// When such a line is invalid. The error does not quote the line, which may hold a secret.
    pub fn parse(text: &str) -> Result<Lines, String> {
        let mut lines = Lines::default();
        for line in text.lines().map(str::trim) {
            if let Some(command) = line.strip_prefix(UNKNOWN_NAME) {
                lines.renames.add(command, NewName::Unknown);
            }
            let (directive, words) = Lines::split(line);
            let invalid = |wanted: &str| Err(format!("a `{directive}` line needs {wanted}"));
            match (directive.as_str(), words.as_slice()) {
                ("databases", words) => match words.concat().parse() {
                    Ok(count @ 1..) if words.len() == 1 => lines.set_databases(count),
                    _ => return invalid("one positive number"),
                },
                ("rename-command", [command, name]) if name.is_empty() => {
                    lines.renames.add(command, NewName::Disabled);
                }
                ("rename-command", [command, name]) => {
                    lines.renames.add(command, NewName::Known(name.clone()))
                }
                ("rename-command", _) => return invalid("a command, and its new name or \"\""),
                ("loadmodule", []) => return invalid("a path"),
                ("loadmodule", words) => lines.modules.push(words.to_vec()),
                _ => {}
            }
        }
        Ok(lines)
    }

    /// Returns a line's directive in lower case, and its arguments. A line with unmatched quotes has no arguments.
    pub fn split(line: &str) -> (String, Vec<String>) {
        let text = |word: Vec<u8>| String::from_utf8_lossy(&word).into_owned();
        let first_word = || Vec::from_iter(line.split_whitespace().next().map(Vec::from));
        let words = split_line(line.as_bytes()).unwrap_or_else(first_word);
        let mut words = words.into_iter().map(text);
        (
            words.next().unwrap_or_default().to_ascii_lowercase(),
            words.collect(),
        )
    }

    /// Returns the number of databases.
    pub fn databases(&self) -> u64 {
        self.databases.unwrap_or(STOCK_DATABASES)
    }

    /// Sets the number of databases.
    pub fn set_databases(&mut self, count: u64) {
        self.databases = Some(count).filter(|count| *count != STOCK_DATABASES);
    }

    /// Returns the path of each module.
    pub fn module_paths(&self) -> Vec<String> {
        Vec::from_iter(self.modules.iter().filter_map(|words| words.first().cloned()))
    }

    /// Whether a stock server matches.
    pub fn is_empty(&self) -> bool {
        *self == Lines::default()
    }

    /// Returns why Redoubt can't work with a server that has these lines.
    pub fn unusable(&self) -> Option<String> {
        self.renames.unusable()
    }

    /// Returns the lines without the new names of commands and the arguments of modules, which may be secrets.
    pub fn redacted(&self) -> Vec<String> {
        let databases = self.databases.map(|count| format!("databases {count}"));
        let renames = self
            .renames
            .iter()
            .map(|(command, name)| name.redacted_line(command));
        let modules = self.module_paths().into_iter();
        let modules = modules.map(|path| format!("loadmodule {}", quoted(&path)));
        Vec::from_iter(databases.into_iter().chain(modules).chain(renames))
    }

    /// Returns the name of the journal's setting whose value is the text of these lines.
    ///
    /// A proxy of version 0.1.1 sends every setting to its server, and ignores the refusal only if the parameter is immutable. So the
    /// setting has the name of such a parameter.
    pub fn setting_name() -> SettingName {
        SettingName::Parameter("databases".into())
    }

    /// Returns the journal's setting for these lines.
    pub fn to_setting(&self) -> Setting {
        Setting {
            name: Lines::setting_name(),
            value: Some(format!("{self}{}", if self.needs_login { NEEDS_LOGIN } else { "" }).into()),
            is_created: false,
        }
    }

    /// Reads the journal's setting.
    pub fn from_setting(setting: Option<&Setting>) -> Lines {
        let text = setting.and_then(|setting| setting.value.as_deref());
        let text = String::from_utf8_lossy(text.unwrap_or_default());
        Lines {
            needs_login: text.ends_with(NEEDS_LOGIN),
            ..Lines::parse(&text).unwrap_or_default()
        }
    }

    /// Removes the lines from a journal's settings, and returns those that a configuration file can have. Only users and
    /// parameters remain.
    pub fn take_from(settings: &mut Settings) -> Lines {
        Lines {
            needs_login: false,
            ..Lines::from_setting(settings.forget(&Lines::setting_name()).as_ref())
        }
    }
}

/// Writes the lines as a configuration file has them, with their secrets.
impl fmt::Display for Lines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(count) = self.databases {
            writeln!(f, "databases {count}")?;
        }
        for words in &self.modules {
            let words = Vec::from_iter(words.iter().map(|word| quoted(word)));
            writeln!(f, "loadmodule {}", words.join(" "))?;
        }
        for (command, name) in self.renames.iter() {
            match name.argument() {
                Some(name) => writeln!(f, "rename-command {} {}", quoted(command), quoted(name))?,
                None => writeln!(f, "{UNKNOWN_NAME}{command}")?,
            }
        }
        Ok(())
    }
}

/// Makes `word` one argument of a line.
fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    let escaped = |byte: u8| match is_plain(byte) || byte == b' ' {
        true => char::from(byte).to_string(),
        false => format!("\\x{byte:02x}"),
    };
    format!("\"{}\"", String::from_iter(word.bytes().map(escaped)))
}

#[cfg(test)]
mod tests;
