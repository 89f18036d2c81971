//! The command line.

mod certs;
mod dev;
mod journal;
mod member;
mod recover;

pub(crate) use certs::Certs;
pub(crate) use dev::DevCommand;
pub(crate) use journal::{Deletion, JournalCommand, Limits};
pub(crate) use member::MemberCommand;
pub(crate) use recover::Recover;

use crate::duration;
use crate::output::Output;
use crate::wall;
use clap::builder::NonEmptyStringValueParser;
use clap::{Parser, Subcommand};
use redoubt_client::parse_address;
use redoubt_env::net::UNIX;
use redoubt_replay::Moment;
use redoubt_replay::sink::{Endpoint, EndpointError};
use redoubt_security::ClusterTls;
use redoubt_types::{ClusterId, JournalName, Offset, Txid, WallTime};
use std::ffi::OsString;
use std::net::Ipv6Addr;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

/// Redoubt makes a stock Redis durable and highly available.
#[derive(Debug, Parser)]
#[command(
    name = "redoubt",
    version,
    after_help = "Exit codes: 0 done; 1 refused or failed; 2 the command line can't be understood, or verify could not \
                  check; 3 nobody could answer in time; 130 killed by a second Ctrl-C."
)]
pub(crate) struct Args {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) tls: ClusterTls,
}

/// The commands.
#[derive(Debug, Subcommand)]
#[expect(
    clippy::large_enum_variant,
    reason = "there is one, as long as the program runs"
)]
pub(crate) enum Command {
    /// Show nodes, leader, tail, writer and replicas.
    Status {
        #[command(flatten)]
        journal: Journal,
        /// How to print it.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Print the journal, one command a line: txid, offset, time, name and arguments.
    ///
    /// With --output json each line is an object: txid, offset, time, epoch, db, args, cut_off. An argument is a string, or, where its bytes
    /// are no UTF-8, an object with one field, base64.
    Tail {
        #[command(flatten)]
        source: Source,
        /// Print from this offset on [default: the journal's beginning; with --follow its tail].
        #[arg(long, value_name = "OFFSET", value_parser = offset, conflicts_with = "since")]
        from: Option<Offset>,
        /// Print what was captured at this time in UTC or later, such as 2026-11-23T09:00:00Z.
        #[arg(long, value_name = "TIME", value_parser = wall::parse)]
        since: Option<WallTime>,
        /// Print what was captured at this time or before, and end there.
        #[arg(long, value_name = "TIME", value_parser = wall::parse, conflicts_with = "follow")]
        until: Option<WallTime>,
        /// Go on with what is written later.
        #[arg(long)]
        follow: bool,
        /// How to print it.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Make a redis-server without keys and functions equal to the journal's tail.
    Rebuild {
        #[command(flatten)]
        source: Source,
        /// The server.
        #[arg(long, value_name = "HOST:PORT", value_parser = server)]
        into: String,
    },
    /// Bring back the dataset as of one moment: as an RDB file, as an empty server that becomes equal to it, or into a cluster that is in use.
    ///
    /// A moment is whole: a time means the last transaction that was stamped at or before it, an offset the last that ends at or before
    /// it. How far back is a matter of the journal nodes' --retain-seconds and --retain-bytes. Keys whose time to live has passed since
    /// are in an RDB, with their times: a server that loads it as a master drops them, as does a server that is restored into.
    ///
    /// After a FLUSHALL that nobody meant, --into redis://PROXY:PORT brings the keys back through the proxy, while it serves.
    Restore {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        to: To,
        /// The server. HOST:PORT: one that is empty and nobody's, reachable without a password, which becomes equal to the journal at that
        /// moment. redis://[[user]:password@]HOST[:PORT] (or rediss:// for TLS): one that is in use, a proxy of the running cluster for instance,
        /// which is written to as by any client. It may hold no keys, unless --keep or --replace is said.
        #[arg(long, value_name = "HOST:PORT|URL", value_parser = destination, required_unless_present = "rdb", conflicts_with = "rdb")]
        into: Option<Destination>,
        /// The file, which must not exist.
        #[arg(long, value_name = "FILE")]
        rdb: Option<PathBuf>,
        #[command(flatten)]
        merge: Merge,
        #[command(flatten)]
        scratch: Scratch,
    },
    /// Take the dataset out of Redoubt, as a plain Redis loads it: an RDB file, or a directory for its append-only files.
    Export {
        #[command(flatten)]
        source: Source,
        /// What to make.
        #[arg(long, value_enum, default_value = "rdb")]
        to: Export,
        /// The file or directory, which must not exist.
        #[arg(value_name = "PATH")]
        path: PathBuf,
        #[command(flatten)]
        scratch: Scratch,
    },
    /// Have a new journal begin with the dataset of a running Redis, which serves meanwhile.
    ///
    /// The server is read as its replicas read it; its clients notice nothing, and nothing is promised to them yet. Once the journal is level
    /// with it, a proxy in front of it (redoubt-proxy --upstream HOST:PORT) goes on, and this command ends. Run again after it was cut
    /// short, it goes on as well.
    Adopt {
        #[command(flatten)]
        journal: Journal,
        #[command(flatten)]
        server: Running,
        /// Where what the server sends is kept until the journal has it: room for its RDB, and for what it writes meanwhile.
        #[arg(long, value_name = "DIRECTORY", default_value = ".")]
        dir: PathBuf,
        /// How fast the journal nodes are given the RDB at most, bytes a second.
        #[arg(long, value_name = "N")]
        bytes_per_second: Option<NonZeroU64>,
    },
    /// Check what journal nodes hold: a directory of one that does not run, or all nodes of a running cluster.
    ///
    /// Of a directory nothing is changed. A running node reads all that it holds, repairs what it finds damaged, and
    /// counts the journal's chain anew; all of them must come to the same.
    ///
    /// Exit codes: 0 whole; 1 damaged; 2 not all could be checked.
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
        /// Refuse any other running cluster than this one.
        #[arg(long, value_name = "CLUSTER-ID")]
        cluster: Option<ClusterId>,
        /// How to print it.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Make one cluster of new journal nodes; safe to run again.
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
    /// Change who is a member of the cluster.
    Member {
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Go on when most of the journal's nodes are lost for good: say what the directory of one that is left holds, and make a new cluster of it.
    ///
    /// Without --force-new-cluster nothing is changed. While a majority of the nodes can be started, or has its disks, this is not needed:
    /// `redoubt member replace` loses nothing.
    Recover(Recover),
    /// Make a new base now: what the journal's editlogs come to, as one RDB on every node. The editlogs that it covers go, as the nodes'
    /// retention allows.
    Compact {
        #[command(flatten)]
        journal: Journal,
        /// How long to wait for it; 0s: not at all.
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
        timeout: Duration,
    },
    /// Show which cell served when, why that changed, and the administrators' actions.
    Events {
        #[command(flatten)]
        journal: Journal,
        /// Go on with what happens later.
        #[arg(long)]
        follow: bool,
        /// Include the administrators' actions in JSON too, and fail without the role admin.
        #[arg(long)]
        admin: bool,
        /// How to print it.
        #[arg(long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Have another cell take over, in order: writes stop for a moment, and clients connect again.
    Failover {
        #[command(flatten)]
        journal: Journal,
        /// The cell, by the name that `redoubt status` shows [default: the one that is nearest to the tail].
        #[arg(long, value_name = "CELL")]
        to: Option<String>,
    },
    /// Look into archives, which `redoubt-replay --archive` writes.
    Archive {
        #[command(subcommand)]
        command: ArchiveCommand,
    },
    /// Make the certificates that a cluster's programs show each other.
    ///
    /// Each goes into a directory of its own, with who signed it, to be copied to its host: --cluster-ca ca.pem --cluster-cert cert.pem
    /// --cluster-key key.pem there. Run again, it makes new ones by the same authority: for further hosts, or in the place of those that
    /// end soon. ca-key.pem signs; no program needs it.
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

/// A moment of the past.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct To {
    /// Up to this offset.
    #[arg(long, value_name = "OFFSET", value_parser = offset)]
    to_offset: Option<Offset>,
    /// Up to this transaction, as `redoubt tail` numbers them.
    #[arg(long, value_name = "TXID", value_parser = txid)]
    to_txid: Option<Txid>,
    /// Up to this time in UTC, such as 2026-11-23T09:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = wall::parse)]
    to_time: Option<WallTime>,
}

impl To {
    /// Returns the moment that the flags name.
    pub(crate) fn moment(self) -> Moment {
        match (self.to_offset, self.to_txid, self.to_time) {
            (Some(offset), ..) => Moment::Offset(offset),
            (_, Some(txid), _) => Moment::Txid(txid),
            (.., Some(time)) => Moment::Time(time),
            (None, None, None) => Moment::Tail,
        }
    }
}

/// A server that a dataset is restored into.
#[derive(Clone, Debug)]
pub(crate) enum Destination {
    /// The `host:port` of an empty server, which becomes equal to the journal.
    Empty(String),
    /// A server that is in use.
    InUse(Endpoint),
}

/// How a dataset of the past is restored into a server that is in use.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Into a server that is in use (--into redis://…)")]
pub(crate) struct Merge {
    /// What the server holds stays as it is: only keys that it lacks are restored.
    #[arg(long, requires = "into", conflicts_with = "replace")]
    pub(crate) keep: bool,
    /// A restored key takes the place of one that has its name; all other keys stay.
    #[arg(long, requires = "into")]
    pub(crate) replace: bool,
    /// Restores only what was in this database (can be repeated).
    #[arg(long, value_name = "N", requires = "into")]
    pub(crate) only_db: Vec<u32>,
    /// Restores only keys whose names begin so (can be repeated).
    #[arg(long, value_name = "PREFIX", requires = "into", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) only_prefix: Vec<String>,
    /// A file whose only line is the password, which then need not be in the URL.
    #[arg(long, value_name = "FILE", requires = "into")]
    pub(crate) password_file: Option<PathBuf>,
    /// PEM file with the certificates of who has signed the server's, for rediss://.
    #[arg(long, value_name = "FILE", requires = "into")]
    pub(crate) into_ca: Option<PathBuf>,
    /// PEM file with a certificate to show to the server, and who has signed it.
    #[arg(long, value_name = "FILE", requires_all = ["into_key", "into_ca"])]
    pub(crate) into_cert: Option<PathBuf>,
    /// PEM file with the key of --into-cert.
    #[arg(long, value_name = "FILE", requires = "into_cert")]
    pub(crate) into_key: Option<PathBuf>,
    /// Where the dataset is made before it is sent, which takes room for its RDB [default: the current directory].
    #[arg(long, value_name = "DIRECTORY", requires = "into")]
    pub(crate) dir: Option<PathBuf>,
}

impl Merge {
    /// Whether any flag is set that applies only to a server that is in use.
    pub(crate) fn is_said(&self) -> bool {
        let Merge {
            keep,
            replace,
            only_db,
            only_prefix,
            password_file,
            into_ca,
            into_cert,
            into_key,
            dir,
        } = self;
        let files = [password_file, into_ca, into_cert, into_key, dir];
        *keep
            || *replace
            || !only_db.is_empty()
            || !only_prefix.is_empty()
            || files.into_iter().any(Option::is_some)
    }
}

/// The server that makes an RDB.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Scratch {
    /// The program of the scratch server that makes an RDB: of the same make as the servers of the cluster, and no older.
    #[arg(long, value_name = "PATH", default_value = "redis-server")]
    pub(crate) redis_server: PathBuf,
    /// A module that it loads (can be repeated).
    #[arg(long, value_name = "PATH")]
    pub(crate) redis_module: Vec<PathBuf>,
}

/// A server that runs, and how it is spoken to.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Running {
    /// The server: HOST:PORT, or unix:PATH.
    #[arg(value_name = "HOST:PORT", value_parser = server)]
    pub(crate) server: String,
    /// The user to authenticate as, if the server wants a password.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "default",
        requires = "password_file"
    )]
    pub(crate) user: String,
    /// A file whose only line is that user's password.
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Speak TLS; who must have signed the server's certificate stands in this PEM file.
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
}

/// What a plain Redis loads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Export {
    /// One file.
    Rdb,
    /// A directory, to be its `appenddirname`.
    Aof,
}

/// Which journal is meant.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Journal {
    /// The journal's nodes: HOST:PORT,HOST:PORT,…
    #[arg(
        long,
        env = "REDOUBT_ENDPOINTS",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        required = true,
        value_parser = parse_address
    )]
    pub(crate) endpoints: Vec<String>,
    /// The journal.
    #[arg(long, default_value = "default", value_parser = JournalName::parse)]
    pub(crate) journal: JournalName,
    /// Refuse any other cluster than this one.
    #[arg(long, value_name = "CLUSTER-ID")]
    pub(crate) cluster: Option<ClusterId>,
}

/// What is read: a journal's nodes, or an archive of it.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Source {
    /// The journal's nodes: HOST:PORT,HOST:PORT,…
    #[arg(
        long,
        env = "REDOUBT_ENDPOINTS",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        required_unless_present = "archive",
        value_parser = parse_address
    )]
    pub(crate) endpoints: Vec<String>,
    /// Read this archive instead, for which no node has to be there: a directory, s3://bucket/path, gs://bucket/path or
    /// az://container/path.
    #[arg(long, value_name = "URL")]
    pub(crate) archive: Option<String>,
    /// The journal.
    #[arg(long, default_value = "default", value_parser = JournalName::parse)]
    pub(crate) journal: JournalName,
    /// Refuse any other cluster than this one.
    #[arg(long, value_name = "CLUSTER-ID")]
    pub(crate) cluster: Option<ClusterId>,
}

/// Archives.
#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Show which moments can be restored from an archive.
    List {
        #[command(flatten)]
        of: Archived,
    },
    /// Read all of an archive: each object's checksum, whether the stream goes on from object to object and through each base, and
    /// whether each base's RDB is what its manifest says.
    ///
    /// Exit codes: 0 whole; 1 damaged; 2 not all could be checked.
    Verify {
        #[command(flatten)]
        of: Archived,
    },
}

/// Which archive is meant.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Archived {
    /// Where it is: a directory, s3://bucket/path, gs://bucket/path or az://container/path.
    #[arg(value_name = "URL")]
    pub(crate) url: String,
    /// The journal.
    #[arg(long, default_value = "default", value_parser = JournalName::parse)]
    pub(crate) journal: JournalName,
    /// The cluster, where there are archives of several.
    #[arg(long, value_name = "CLUSTER-ID")]
    pub(crate) cluster: Option<ClusterId>,
    /// How to print it.
    #[arg(long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}

fn offset(text: &str) -> Result<Offset, String> {
    text.parse()
        .map(Offset::new)
        .map_err(|_| format!("{text:?} is no offset; it is a number of bytes"))
}

fn txid(text: &str) -> Result<Txid, String> {
    let number = text.parse().ok().and_then(Txid::new);
    number.ok_or_else(|| format!("{text:?} is no txid; they are numbers from 1 on"))
}

/// Parses a Redis server's address: `host:port` or `unix:PATH`.
fn server(text: &str) -> Result<String, String> {
    let of_ipv6 =
        |(host, port): (&str, &str)| host.parse::<Ipv6Addr>().is_ok() && port.parse::<u16>().is_ok();
    // A server's IPv6 address may lack the brackets.
    if text.starts_with(UNIX) || text.rsplit_once(':').is_some_and(of_ipv6) {
        return Ok(text.to_owned());
    }
    parse_address(text)
}

fn destination(text: &str) -> Result<Destination, String> {
    if text.contains("://") {
        text.parse()
            .map(Destination::InUse)
            .map_err(|e: EndpointError| e.to_string())
    } else {
        server(text).map(Destination::Empty)
    }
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
    fn a_server_may_be_at_a_socket_of_the_machine() {
        for good in ["127.0.0.1:6379", "unix:/run/redis.sock", "::1:6379", "[::1]:6379"] {
            assert_eq!(server(good).as_deref(), Ok(good));
        }
        for bad in ["redis://a:6379", "a", "a:0", "/run/redis.sock"] {
            assert!(server(bad).is_err(), "{bad}");
        }
    }
}
