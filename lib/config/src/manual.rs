//! Defines the flags with which `packaging/build` gets each program's shell completions and man pages.

use clap::{Arg, Command, value_parser};
use clap_complete::Shell;
use std::path::PathBuf;

pub(crate) const COMPLETIONS: &str = "print-completions";
pub(crate) const PAGES: &str = "write-man-pages";

pub(crate) fn flags() -> [Arg; 2] {
    let flag = |name: &'static str| Arg::new(name).long(name).hide(true);
    [
        flag(COMPLETIONS).value_parser(value_parser!(Shell)),
        flag(PAGES).value_parser(value_parser!(PathBuf)),
    ]
}

pub(crate) fn completions(mut command: Command, binary: &str, shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, binary, &mut script);
    String::from_utf8_lossy(&script).into_owned()
}
