//! The arguments of `redoubt mirror`.

use super::common::{Journal, Scratch};
use super::repair::Skipping;
use crate::duration;
use clap::Subcommand;
use redoubt_client::parse_address;
use std::path::PathBuf;
use std::time::Duration;

/// A journal's copy in a second region. Each command can be interrupted and repeated.
#[derive(Debug, Subcommand)]
pub(crate) enum MirrorCommand {
    /// Make a new journal of the same name in another region the mirror of this journal, and wait until it has caught up.
    ///
    /// The nodes of each region need the other region's nodes in --remote-endpoints. Start the mirror's proxies after this command.
    Add {
        #[command(flatten)]
        journal: Journal,
        #[command(flatten)]
        to: MirrorNodes,
        /// How long to wait for the mirror to catch up. With 0s the command does not wait.
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// End the pair. Run it with the source's --endpoints. The mirror keeps its data, and takes no writes.
    Remove {
        #[command(flatten)]
        journal: Journal,
        /// If both regions take writes, keep them as independent journals. Run it in both regions.
        #[arg(long)]
        keep_both: bool,
    },
    /// Let the mirror take the writes, and make the source its mirror. Nothing is lost. Run it with the source's --endpoints.
    Switch {
        #[command(flatten)]
        journal: Journal,
        /// Also switch to a newer redis-server. This region can then take over again only after its servers are upgraded.
        #[arg(long)]
        accept_newer_server: bool,
        /// How long to wait until a cell of the other region serves.
        #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Make the mirror the source, because the source is lost. Run it with the mirror's --endpoints.
    ///
    /// The mirror lacks the source's last acknowledged writes. A source that is only cut off keeps acknowledging writes, and the mirror lacks
    /// those too.
    Promote {
        #[command(flatten)]
        journal: Journal,
        #[command(flatten)]
        loss: Loss,
        /// How long to wait until a cell serves.
        #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// After a promotion, save the former source's unmirrored writes, and make it the mirror. Run it with that journal's --endpoints.
    Rejoin {
        #[command(flatten)]
        journal: Journal,
        /// The new file for those writes, in the format of `redoubt tail --output json`. FILE.settings gets the users and parameters. Each
        /// shard gets a FILE.SHARD.
        #[arg(long, value_name = "FILE")]
        save: PathBuf,
        /// Also rejoin a journal that is not fenced, for example if both regions take writes. This journal stops serving, and the other
        /// region's data replaces its own.
        #[arg(long)]
        give_up: bool,
        /// How long to wait for the journal to catch up. With 0s the command does not wait.
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
        timeout: Duration,
        #[command(flatten)]
        scratch: Scratch,
        #[command(flatten)]
        skipping: Skipping,
    },
}

impl MirrorCommand {
    pub(crate) fn journal(&self) -> &Journal {
        match self {
            MirrorCommand::Add { journal, .. }
            | MirrorCommand::Remove { journal, .. }
            | MirrorCommand::Switch { journal, .. }
            | MirrorCommand::Promote { journal, .. }
            | MirrorCommand::Rejoin { journal, .. } => journal,
        }
    }
}

/// The losses that a promotion may cause.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct Loss {
    /// Accept that loss. Without this flag, the command only shows which writes the mirror has.
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// Also promote a mirror that is still catching up, for example after `mirror add` or `mirror rejoin`.
    #[arg(long, requires = "accept_loss")]
    pub(crate) accept_old_data: bool,
}

/// The mirror's nodes, and an administrator's certificate for them.
#[derive(Debug, clap::Args)]
pub(crate) struct MirrorNodes {
    /// The mirror's nodes.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true, value_parser = parse_address)]
    pub(crate) to: Vec<String>,
    /// The folder from `redoubt certs` with an administrator's ca.pem, cert.pem and key.pem for those nodes [default: the files of
    /// --cluster-ca, --cluster-cert and --cluster-key].
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) to_admin: Option<PathBuf>,
}
