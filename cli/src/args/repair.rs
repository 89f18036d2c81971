//! The arguments of `redoubt repair-keys`, and the consent to skip failed commands.

use super::common::Journal;
use super::login::Login;
use crate::duration;
use redoubt_replay::client_mode::Endpoint;
use std::time::Duration;

/// The flags of `redoubt repair-keys`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("password_file", |it| it.requires(clap::builder::Resettable::Reset)))]
pub(crate) struct RepairKeys {
    #[command(flatten)]
    pub(crate) journal: Journal,
    /// A proxy of the journal: redis://[[user]:password@]HOST[:PORT], or rediss:// for TLS [default: the serving cell].
    #[arg(long, value_name = "URL")]
    pub(crate) into: Option<Endpoint>,
    #[command(flatten)]
    pub(crate) login: Login,
    /// How long to wait for each comparison.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
    pub(crate) timeout: Duration,
}

/// The consent of a command that builds a dataset from the journal.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Skipping {
    /// Skip the journal's commands that fail when they are replayed, and list the suspect keys. The results of those commands are lost.
    #[arg(long)]
    pub(crate) skip_failed_commands: bool,
}
