//! Remembers the file that a process was started with, and detects later changes to it.

use crate::file::File;
use crate::keys::{self, Program};
use crate::layers::entry_for;
use crate::log::Level;
use clap::{Arg, Command, ValueEnum};
use std::path::PathBuf;

/// Where a running program's settings came from.
#[derive(Debug)]
pub struct Source {
    pub(crate) path: Option<PathBuf>,
    pub(crate) program: Program,
    /// The file's content at startup.
    pub(crate) file: File,
    pub(crate) command: Command,
    /// The log filter that a flag or an environment variable has set. It overrides the file.
    pub(crate) fixed_filter: Option<String>,
}

impl Source {
    /// Returns the log level that `file` sets. The caller must have validated the file.
    pub(crate) fn level(&self, file: &File) -> Level {
        let value = entry_for(&Level::flag(), self.program, file).and_then(|entry| entry.values.first());
        value
            .and_then(|value| Level::from_str(value, true).ok())
            .unwrap_or_default()
    }

    /// Returns the program's keys whose values in `new_file` differ from those at startup.
    pub(crate) fn changed_keys(&self, new_file: &File) -> Vec<String> {
        let values = |arg: &Arg, file| entry_for(arg, self.program, file).map(|entry| &entry.values);
        keys::key_flags(&self.command, self.program)
            .into_iter()
            .filter(|arg| values(arg, &self.file) != values(arg, new_file))
            .filter_map(|arg| arg.get_long().map(str::to_owned))
            .collect()
    }
}
