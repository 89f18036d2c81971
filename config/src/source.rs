//! The file that a process was started with, and what has become of it since.

use crate::file::File;
use crate::keys::{self, Program};
use crate::layers::entry_for;
use clap::{Arg, Command};
use std::path::PathBuf;

/// Where a running program's settings came from.
#[derive(Debug)]
pub struct Source {
    path: Option<PathBuf>,
    program: Program,
    /// As it was at the start.
    file: File,
    command: Command,
}

impl Source {
    pub(crate) fn new(path: Option<PathBuf>, program: Program, file: File, command: &Command) -> Source {
        Source {
            path,
            program,
            file,
            command: command.clone(),
        }
    }

    /// What to tell at SIGHUP, which changes no key: those of the file that are others by now count only after a restart. `None` if the program was
    /// started without a file.
    pub fn at_hangup(&self) -> Option<String> {
        let path = self.path.as_ref()?;
        let changed = match File::read(path) {
            Ok(now) => self.changed(&now),
            Err(problems) => {
                return Some(format!(
                    "{} has become bad: {}",
                    path.display(),
                    problems.join("; ")
                ));
            }
        };
        Some(if changed.is_empty() {
            format!("{} says what it said at the start", path.display())
        } else {
            format!(
                "{} has changed, which counts after a restart: {}",
                path.display(),
                changed.join(", ")
            )
        })
    }

    /// The program's keys that `now` sets otherwise.
    pub(crate) fn changed(&self, now: &File) -> Vec<String> {
        let values = |arg: &Arg, file| entry_for(arg, self.program, file).map(|entry| &entry.values);
        keys::all(&self.command, self.program)
            .into_iter()
            .filter(|arg| values(arg, &self.file) != values(arg, now))
            .filter_map(|arg| arg.get_long().map(str::to_owned))
            .collect()
    }
}
