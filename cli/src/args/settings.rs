//! The arguments of `redoubt settings`.

use super::common::{Journal, Source};
use crate::output::Output;
use clap::{Subcommand, ValueEnum};
use std::path::PathBuf;

/// The commands for a journal's users and parameters.
#[derive(Debug, Subcommand)]
pub(crate) enum SettingsCommand {
    /// Show whether the journal keeps users and parameters, and list them. Passwords appear as hashes.
    List {
        #[command(flatten)]
        source: Source,
        /// The output format.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Print the lines that every server's configuration needs: `databases`, `loadmodule` and `rename-command`, with their secrets.
    Lines {
        #[command(flatten)]
        source: Source,
        /// First take the new names of renamed commands from this configuration file. Use it if a proxy can't read its server's file.
        #[arg(long, value_name = "FILE", conflicts_with = "archive")]
        server_config: Option<PathBuf>,
    },
    /// Keep every later change.
    On {
        #[command(flatten)]
        journal: Journal,
    },
    /// Keep no more changes, and forget all users and parameters. Each server keeps them until it restarts.
    Off {
        #[command(flatten)]
        journal: Journal,
    },
    /// Forget one user or parameter. Each server keeps it until it restarts, and then follows its own configuration.
    Forget {
        #[command(flatten)]
        journal: Journal,
        /// The kind of the name.
        #[arg(value_enum)]
        kind: SettingKind,
        /// The user or parameter.
        name: String,
    },
    /// Write the newest users and parameters to a file for `redoubt settings import`.
    Export {
        #[command(flatten)]
        source: Source,
        /// The file, which must not exist.
        #[arg(value_name = "FILE")]
        path: PathBuf,
    },
    /// Add the users and parameters of an exported file to the journal, and keep every later change.
    Import {
        #[command(flatten)]
        journal: Journal,
        /// The file.
        #[arg(value_name = "FILE")]
        path: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum SettingKind {
    User,
    Parameter,
}
