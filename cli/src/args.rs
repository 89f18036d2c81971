//! The command line.

mod adopt;
mod archive;
mod certs;
mod common;
mod dev;
mod health;
mod journal;
mod login;
mod member;
mod mirror;
mod recover;
mod repair;
mod restore;
mod settings;
mod setup;
mod shard_data;
mod shards;
mod tail;
mod ui;

pub(crate) use adopt::*;
pub(crate) use archive::*;
pub(crate) use certs::Certs;
pub(crate) use common::{Journal, Running, Scratch, Source};
pub(crate) use dev::{ComponentKind, DevCommand, RestartPolicy, Up};
pub(crate) use health::Health;
pub(crate) use journal::{Deletion, JournalCommand, Limits};
pub(crate) use member::MemberCommand;
pub(crate) use mirror::{Loss, MirrorCommand, MirrorNodes};
pub(crate) use recover::Recover;
pub(crate) use repair::{RepairKeys, Skipping};
pub(crate) use restore::*;
pub(crate) use settings::{SettingKind, SettingsCommand};
pub(crate) use setup::*;
pub(crate) use shard_data::{ClusterAdoption, DataCommand, DatasetSource, NewDataset};
pub(crate) use shards::{Consent, DatasetNodes, Moving, Placement, ShardsCommand};
pub(crate) use tail::*;
pub(crate) use ui::Ui;

use crate::duration;
use crate::output::Output;
use clap::{Parser, Subcommand};
use common::server;
use redoubt_client::parse_address;
use redoubt_security::ClusterTls;
use redoubt_types::{ClusterId, JournalName};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// Redoubt makes a stock Redis durable and highly available.
#[derive(Debug, Parser)]
#[command(
    name = "redoubt",
    version,
    after_help = "Exit codes: 0 done; 1 refused or failed; 2 the command line is invalid, or verify could not check; 3 no answer in \
         time; 130 interrupted by Ctrl-C."
)]
pub(crate) struct Args {
    /// The command to run.
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) tls: ClusterTls,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Turn three host names into a whole deployment, and start it on each host.
    ///
    /// The first form writes a folder for each host, with its settings, certificates and passwords. It connects to nothing. Copy each
    /// folder to its host, and run `redoubt setup --install FOLDER` there as root. The last host forms the cluster.
    ///
    /// Run the first form again to add or replace a host, or to renew the certificates. It keeps the authority and the passwords.
    Setup(Setup),
    /// Show the verdict on a journal, and its nodes, leader, tail, writer and replicas.
    Status {
        #[command(flatten)]
        journal: Journal,
        /// The output format.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Say whether each journal is well, degraded or down, and how to mend each problem.
    ///
    /// The exit code is 0 if all journals are well, 1 if one is degraded, and 2 if one is down.
    Health {
        #[command(flatten)]
        journals: Health,
        /// The output format.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Serve a web page that shows the verdicts, nodes, cells, replicas and events, live. The page only reads.
    Ui(Ui),
    /// Print the journal, one command a line: txid, offset, time, name and arguments.
    ///
    /// With --output json each line is an object: txid, offset, time, epoch, db, args, cut_off. An argument is a string. If its bytes are
    /// not UTF-8, it is an object with one field, base64.
    Tail(Tail),
    /// Load the journal, up to its tail, into a redis-server that has no keys or functions.
    Rebuild {
        #[command(flatten)]
        source: Source,
        /// The server.
        #[arg(long, value_name = "HOST:PORT", value_parser = server)]
        into: String,
        #[command(flatten)]
        skipping: Skipping,
        #[command(flatten)]
        old_data: OldData,
    },
    /// Restore the dataset of a past moment to an RDB file, an empty server, or a cluster that is in use.
    ///
    /// Only whole transactions are restored. A time selects the last transaction stamped at or before it, and an offset the last
    /// transaction that ends at or before it. The journal nodes' --retain-seconds and --retain-bytes limit how far back you can go. An RDB
    /// file includes keys that have expired since then, with their expiry times. A server drops those keys when it loads the file as a
    /// master, and so does a server that you restore into.
    ///
    /// After an accidental FLUSHALL, --into redis://PROXY:PORT restores the keys through the proxy while it keeps serving.
    Restore(Box<Restore>),
    /// Export the dataset for a plain Redis, as an RDB file or a directory of append-only files.
    Export(Export),
    /// Start a new journal from the dataset of a running Redis, which keeps serving.
    ///
    /// The command reads the server as a replica would. The server's clients notice nothing, and their writes are not durable yet. Once the
    /// journal has caught up, a proxy in front of the server (redoubt-proxy --upstream HOST:PORT) takes over, and this command exits. If
    /// the command is interrupted, run it again to resume.
    Adopt(Adopt),
    /// Check the data of journal nodes: the directory of a stopped node, or all nodes of a running cluster.
    ///
    /// Checking a directory changes nothing in it. A running node reads all its data, repairs any damage, and recomputes the journal's
    /// chain. All nodes must compute the same chain.
    ///
    /// Exit codes: 0 intact; 1 damaged; 2 some data could not be checked.
    Verify {
        /// The directory, as the node's --dir. All journals in it are checked.
        #[arg(required_unless_present = "endpoints", conflicts_with = "endpoints")]
        path: Option<PathBuf>,
        /// The nodes of the running cluster.
        #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_address)]
        endpoints: Vec<String>,
        /// The journal.
        #[arg(long, default_value = "default", value_parser = JournalName::parse)]
        journal: JournalName,
        /// Refuse any running cluster except this one.
        #[arg(long, value_name = "CLUSTER-ID")]
        cluster: Option<ClusterId>,
        /// The output format.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Form a cluster from new journal nodes. Safe to run again.
    Bootstrap {
        #[command(flatten)]
        journal: Journal,
        /// How long to wait for all nodes to answer.
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Create, list, limit and delete journals: one set of nodes carries a journal for each master.
    Journal {
        #[command(subcommand)]
        command: JournalCommand,
    },
    /// Create, list, grow and shrink sharded datasets, which cluster clients see as one Redis Cluster.
    Shards {
        #[command(subcommand)]
        command: ShardsCommand,
    },
    /// Manage the users (ACL SETUSER) and parameters (CONFIG SET) that the journal keeps for its servers.
    Settings {
        #[command(subcommand)]
        command: SettingsCommand,
    },
    /// Copy a journal to a second region, and move the writes there: in a switch that loses nothing, or after a disaster.
    Mirror {
        #[command(subcommand)]
        command: MirrorCommand,
        /// Act on all shards of this sharded dataset, instead of one journal.
        #[arg(long, global = true, value_name = "NAME", value_parser = redoubt_types::JournalName::parse)]
        dataset: Option<redoubt_types::JournalName>,
    },
    /// List or change the members of the cluster.
    Member {
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Recover after most journal nodes are permanently lost: show what a surviving node's directory holds, and make a new cluster from it.
    ///
    /// Without --force-new-cluster nothing is changed. You don't need this command while a majority of the nodes can be started or still
    /// have their disks. Use `redoubt member replace` then, which loses nothing.
    Recover(Recover),
    /// Compact the journal's editlogs into a new base now: one RDB file on every node. The nodes then remove the editlogs that it covers,
    /// as their retention allows.
    Compact {
        #[command(flatten)]
        journal: Journal,
        /// How long to wait for the new base. With 0s the command does not wait.
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
        timeout: Duration,
        /// Make the master's own dataset the base, after a command of the journal has failed on replicas. No write is lost. No second
        /// server checks that base, and every replica reloads.
        #[arg(long, conflicts_with = "skip_failed_commands")]
        from_master: bool,
        /// Make a base without the commands that fail, after their master has gone, and list the suspect keys. The results of those
        /// commands are lost. No second server checks that base, and every replica reloads.
        #[arg(long)]
        skip_failed_commands: bool,
    },
    /// Compare the master with the journal, and write the master's state of each differing key to the journal.
    ///
    /// Each key is read and written in one step, through a proxy, so clients may go on writing. The master forks for each comparison.
    RepairKeys(RepairKeys),
    /// Show which cell served when, why that changed, and the administrators' actions.
    Events(Events),
    /// Hand over to another cell in an orderly way. Commands pause briefly, and some clients must reconnect.
    Failover {
        #[command(flatten)]
        journal: Journal,
        /// The cell, by the name that `redoubt status` shows. For `dev up`, cell-1 means proxy-1 [default: the one that is nearest to the tail].
        #[arg(long, value_name = "CELL")]
        to: Option<String>,
        #[command(flatten)]
        consent: HandoverConsent,
    },
    /// Inspect the archives that `redoubt-replay --archive` writes.
    Archive {
        #[command(subcommand)]
        command: ArchiveCommand,
    },
    /// Create the certificates with which a cluster's programs authenticate each other.
    ///
    /// Each certificate gets its own directory, which also holds the authority's certificate. Copy the directory to its host, and pass
    /// --cluster-ca ca.pem --cluster-cert cert.pem --cluster-key key.pem there. Run the command again to issue more certificates from the
    /// same authority, for new hosts or to replace those that expire soon. ca-key.pem is the signing key; no program needs it.
    Certs(Certs),
    /// Run redoubt-operator: `redoubt operator plan` shows what it would do, and why.
    Operator {
        /// Passed on unchanged. `redoubt operator --help` lists them.
        arguments: Vec<OsString>,
    },
    /// Run a whole cluster on this machine.
    Dev {
        #[command(subcommand)]
        command: DevCommand,
    },
}

impl Command {
    /// Whether the user lets this command build a dataset without the journal's failed commands.
    pub(crate) fn skips_failed_commands(&self) -> bool {
        let skipping = match self {
            Command::Restore(restore) => &restore.skipping,
            Command::Rebuild { skipping, .. }
            | Command::Export(Export { skipping, .. })
            | Command::Mirror {
                command: MirrorCommand::Rejoin { skipping, .. },
                ..
            } => skipping,
            Command::Shards {
                command:
                    ShardsCommand::Data(DataCommand::Export { source, .. } | DataCommand::Restore { source, .. }),
            } => &source.skipping,
            _ => return false,
        };
        skipping.skip_failed_commands
    }
}

// The losses that the administrator accepts in a handover.
#[derive(Debug, clap::Args)]
pub(crate) struct HandoverConsent {
    /// Hand over although the new master lacks a `rename-command` line of the current master.
    #[arg(long)]
    pub(crate) accept_missing_lines: bool,
    /// Hand over although the new master's clock is far ahead, so that it expires keys early.
    #[arg(long)]
    pub(crate) accept_clock_ahead: bool,
    /// Hand over although the data exceeds the new master's lower `maxmemory`, so that it evicts keys or refuses writes.
    #[arg(long)]
    pub(crate) accept_eviction: bool,
    /// Hand over although the new master's release can crash on a few values that the current master has stored.
    #[arg(long)]
    pub(crate) accept_newer_server: bool,
}

/// The flags of `redoubt events`.
#[derive(Debug, clap::Args)]
pub(crate) struct Events {
    #[command(flatten)]
    pub(crate) journal: Journal,
    /// Keep printing new events as they happen.
    #[arg(long)]
    pub(crate) follow: bool,
    /// Include the administrators' actions in JSON too, and fail without the role admin.
    #[arg(long)]
    pub(crate) admin: bool,
    /// The output format.
    #[arg(long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn a_server_address_may_be_a_unix_socket() {
        for good in ["127.0.0.1:6379", "unix:/run/redis.sock", "::1:6379", "[::1]:6379"] {
            assert_eq!(server(good).as_deref(), Ok(good));
        }
        for bad in ["redis://a:6379", "a", "a:0", "/run/redis.sock"] {
            assert!(server(bad).is_err(), "{bad}");
        }
    }
}
