//! The program `redoubt-journal` runs one node of the journal.

use clap::{Parser, value_parser};
use redoubt_archive::Archive;
use redoubt_config::{Program, Service, StopSignals, bytes, duration_shown, seconds, size_shown};
use redoubt_env::net::is_loopback;
use redoubt_env::{Env, raise_open_files};
use redoubt_journal::compaction::{CompactionThresholds, Retention};
use redoubt_journal::config::{MetadataStore, NodeConfig, Placement};
use redoubt_journal::raft::CheckpointEvery;
use redoubt_journal::server::{ConnectionLimits, start, with_causes};
use redoubt_journal::storage::Options;
use redoubt_metrics::MetricsPort;
use redoubt_security::ClusterTls;
use redoubt_security::limits::{CONNECTION_RATE_MAX, PortOptions};
use redoubt_types::{HostPort, Zone};
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The upper limit for the default number of threads.
const DEFAULT_THREADS_MAX: usize = 16;

/// One node of a quorum journal for Redis. It waits to be bootstrapped together with its peers:
/// `redoubt bootstrap --endpoints A,B,C`.
#[derive(Parser)]
#[command(name = "redoubt-journal", version)]
struct Args {
    /// The node's name. It is stored with the node's data and shown by `redoubt status`.
    #[arg(long)]
    name: String,
    /// Address for clients and other nodes.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7101")]
    listen: String,
    /// The address at which clients and other nodes reach this node, if --listen is a wildcard or a router translates it [default: --listen].
    #[arg(long, value_name = "HOST:PORT", value_parser = advertised)]
    advertise: Option<String>,
    /// Listen beyond loopback without TLS. Anyone who reaches the port can then read and write all data.
    #[arg(long)]
    allow_plaintext: bool,
    /// Addresses of the other nodes. Needed only if all of them have moved since this node last ran.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    peers: Vec<String>,
    /// The node's zone. A node with a zone hands its leaderships to a node that is nearer to the serving cell.
    #[arg(long, value_name = "NAME", value_parser = Zone::parse)]
    zone: Option<Zone>,
    /// Whether a node with a zone moves leaders to the serving cell: on or off. Give all nodes the same value.
    #[arg(long, value_name = "on|off", default_value = "on", value_parser = ["on", "off"])]
    leader_placement: String,
    /// Threads that run the named journals and shards. Each stays on one thread. [default: the number of cores, up to 16]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=64))]
    threads: Option<u16>,
    /// Address that serves GET /metrics in the Prometheus text format.
    #[arg(long, value_name = "HOST:PORT", env = "REDOUBT_METRICS")]
    metrics: Option<String>,
    /// File with one line: the token that GET /metrics requires (Authorization: Bearer TOKEN).
    #[arg(long, value_name = "FILE")]
    metrics_token_file: Option<PathBuf>,
    /// Maximum new connections per second from one host, on each port.
    #[arg(long, value_name = "N", default_value_t = CONNECTION_RATE_MAX, value_parser = clap::value_parser!(u32).range(1..))]
    connection_rate_max: u32,
    /// Maximum connections of readers. Nodes, writers and admins are counted separately. [default: 4096, or a third of the limit of
    /// open files if that is less]
    #[arg(long, value_name = "N")]
    readers_max: Option<usize>,
    /// Memory for all readers together. When it runs short, the node closes the connections that have been stalled longest.
    #[arg(long, value_parser = bytes(value_parser!(u64).range(ConnectionLimits::READER_MEMORY_BYTES_MIN..)), default_value = size_shown(ConnectionLimits::READER_MEMORY_BYTES))]
    reader_memory_bytes: u64,
    /// The data directory. The node creates and formats it if it is missing or empty.
    #[arg(long)]
    dir: PathBuf,
    /// Size of one editlog. [default: 64MiB, and less on a volume of less than 2 GiB]
    #[arg(long, value_parser = bytes(value_parser!(u32)))]
    editlog_bytes: Option<u32>,
    /// Size of one editlog of a named journal. Each named journal takes four of them even while it is empty. [default: 4MiB, or
    /// --editlog-bytes if that is less]
    #[arg(long, value_parser = bytes(value_parser!(u32)))]
    named_editlog_bytes: Option<u32>,
    /// Size of the memory cache for the newest records.
    #[arg(long, value_parser = bytes(value_parser!(u64)), default_value = size_shown(Options::default().cache_bytes))]
    cache_bytes: u64,
    /// Disk space reserved so that elections and leases still work on a full disk. [default: 64MiB, and less on a volume of less
    /// than 2 GiB]
    #[arg(long, value_parser = bytes(value_parser!(u64)))]
    reserve_bytes: Option<u64>,
    /// Time between scrubs, in seconds or with a unit. A scrub reads all files to find damage.
    #[arg(long, value_parser = seconds(value_parser!(u64)), default_value = duration_shown(Options::default().scrub_every))]
    scrub_every: u64,
    /// Maximum read rate of a scrub.
    #[arg(long, value_parser = bytes(value_parser!(u64)), default_value = size_shown(Options::default().scrub_bytes_per_second))]
    scrub_bytes_per_second: u64,
    /// Maximum size of a file merged from adjacent editlogs. Files above half this size are not merged. 0 turns merging off.
    /// [default: 64MiB, and less on a volume of less than 2 GiB]
    #[arg(long, value_parser = bytes(value_parser!(u64)))]
    merge_bytes: Option<u64>,
    /// Merge once this many files qualify, or once fewer add up to half of --merge-bytes.
    #[arg(long, default_value_t = Options::default().merge_at_files)]
    merge_at_files: usize,
    /// Time between checks for files to merge, in seconds or with a unit.
    #[arg(long, value_parser = seconds(value_parser!(u64)), default_value = duration_shown(Options::default().merge_every))]
    merge_every: u64,
    /// Maximum read and write rate of a merge.
    #[arg(long, value_parser = bytes(value_parser!(u64)), default_value = size_shown(Options::default().merge_bytes_per_second))]
    merge_bytes_per_second: u64,
    /// Write a checkpoint after this many log entries. This bounds the work at startup and the index in memory.
    #[arg(long, default_value_t = CheckpointEvery::default().entries)]
    checkpoint_every_entries: u64,
    /// Write a checkpoint after this many bytes of log, if that comes first.
    #[arg(long, value_parser = bytes(value_parser!(u64)), default_value = size_shown(CheckpointEvery::default().bytes))]
    checkpoint_every_bytes: u64,
    /// Compact once this many bytes have been written since the last base. [default: once the stream
    /// takes a second to replay, and half as long as the base takes to load]
    #[arg(long, value_parser = bytes(value_parser!(u64)))]
    compact_at_bytes: Option<u64>,
    /// Compact once this many editlogs follow the last base, if that comes first. [default: 1024
    /// with --compact-at-bytes, and otherwise no limit]
    #[arg(long)]
    compact_at_editlogs: Option<u64>,
    /// How far back a restore can go, in seconds or with a unit. Older bases and their editlogs are kept this long.
    #[arg(long, value_parser = seconds(value_parser!(u64)), default_value = duration_shown(Retention::default().age))]
    retain_seconds: u64,
    /// Maximum total size of retained bases and editlogs. The newest base and the editlogs after it are always kept.
    #[arg(long, value_parser = bytes(value_parser!(u64)), default_value = size_shown(Retention::default().bytes))]
    retain_bytes: u64,
    /// Fetch missing bases from this archive instead of from other nodes: a directory, s3://bucket/path, gs://bucket/path or
    /// az://container/path, as given to redoubt-replay.
    #[arg(long, value_name = "URL", value_parser = Archive::at)]
    archive: Option<Archive>,
    /// The journal nodes of the other region, for `redoubt mirror`.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = redoubt_client::parse_listed_address)]
    remote_endpoints: Vec<String>,
    /// PEM file with the other region's CA. [default: --cluster-ca]
    #[arg(long, value_name = "FILE", requires_all = ["remote_cert", "remote_key"])]
    remote_ca: Option<PathBuf>,
    /// PEM file with a certificate from `redoubt certs --mirror` in the other region. [default: --cluster-cert]
    #[arg(long, value_name = "FILE", requires_all = ["remote_ca", "remote_key"])]
    remote_cert: Option<PathBuf>,
    /// PEM file with the key of --remote-cert.
    #[arg(long, value_name = "FILE", requires_all = ["remote_ca", "remote_cert"])]
    remote_key: Option<PathBuf>,
    #[command(flatten)]
    tls: ClusterTls,
}

fn main() -> ExitCode {
    redoubt_config::record_commit!();
    let (args, source) = match redoubt_config::arguments::<Args>(Program::Node) {
        Ok(given) => given,
        Err(exit) => return exit,
    };
    let (service, _log) = (Service::start(source), redoubt_config::LogGuard);
    // The node needs a socket for each peer, tail and append stream, and a file for each editlog that is read.
    let files = raise_open_files().unwrap_or_else(|error| {
        tracing::warn!(%error, "can't raise the limit of open files: the node may accept fewer connections");
        None
    });
    let limits =
        ConnectionLimits::fitting(args.readers_max, files).with_reader_memory(args.reader_memory_bytes);
    match redoubt_config::block_on(run(args, limits, service)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            tracing::error!("{}", with_causes(&*e));
            ExitCode::FAILURE
        }
    }
}

/// Parses `--advertise`. A node that advertises loopback would not notice that its port is open.
fn advertised(text: &str) -> Result<String, String> {
    let address = HostPort::parse(text).filter(|address| address.port() != 0);
    let host = address.ok_or("write HOST:PORT")?.host();
    match is_loopback(host) || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        true => Err(format!(
            "other hosts can't reach {host}: name this host, or use only --listen"
        )),
        false => Ok(text.to_owned()),
    }
}

async fn run(
    args: Args,
    limits: ConnectionLimits,
    service: Service,
) -> Result<(), Box<dyn std::error::Error>> {
    let address = args.advertise.unwrap_or_else(|| args.listen.clone());
    args.tls
        .check_port(&address, args.allow_plaintext, "read and write all data")?;
    let signals = StopSignals::listen()?;
    let (reloads, _reloading) = service.reload_at_hangup(&Env::real())?;
    let ports = PortOptions {
        connection_rate_max: args.connection_rate_max,
        reloads,
    };
    let stop = async move {
        signals.wait().await;
        tracing::info!("stopping");
    };
    let at_least_one = |s: u64| Duration::from_secs(s.max(1));
    // The data directory may not exist yet, so use the volume of its nearest existing ancestor.
    let dir = std::path::absolute(&args.dir)?;
    let volume = dir
        .ancestors()
        .find_map(|dir| Env::real().files().volume(dir).ok());
    let fitting = volume.map_or_else(Options::default, |v| Options::fitting(v.total));
    let storage = Options {
        editlog_bytes: args.editlog_bytes.unwrap_or(fitting.editlog_bytes),
        reserve_bytes: args.reserve_bytes.unwrap_or(fitting.reserve_bytes),
        merge_bytes: args.merge_bytes.unwrap_or(fitting.merge_bytes),
        cache_bytes: args.cache_bytes,
        scrub_every: at_least_one(args.scrub_every),
        scrub_bytes_per_second: args.scrub_bytes_per_second,
        merge_at_files: args.merge_at_files,
        merge_every: at_least_one(args.merge_every),
        merge_bytes_per_second: args.merge_bytes_per_second,
        ..fitting
    };
    let config = NodeConfig {
        name: args.name,
        address,
        listen: Some(args.listen),
        peers: args.peers,
        metrics: args.metrics.map(|address| MetricsPort {
            address,
            token_file: args.metrics_token_file,
            ports: ports.clone(),
        }),
        dir: args.dir,
        storage,
        metadata: MetadataStore::Sled,
        checkpoint_every: CheckpointEvery {
            entries: args.checkpoint_every_entries.max(1),
            bytes: args.checkpoint_every_bytes.max(1),
        },
        compact_after: CompactionThresholds {
            bytes: args.compact_at_bytes.unwrap_or(u64::MAX),
            editlogs: args.compact_at_editlogs.unwrap_or(match args.compact_at_bytes {
                Some(_) => CompactionThresholds::default().editlogs,
                None => u64::MAX,
            }),
        },
        retention: Retention {
            age: Duration::from_secs(args.retain_seconds),
            bytes: args.retain_bytes,
        },
        archive: args.archive,
        tls: args.tls,
        ports,
        limits,
        compacts_by_cost: args.compact_at_bytes.is_none(),
        threads: args
            .threads
            .map_or(Env::real().cores().min(DEFAULT_THREADS_MAX), usize::from),
        named_editlog_bytes: args.named_editlog_bytes,
        remote_endpoints: args.remote_endpoints,
        remote_tls: ClusterTls {
            cluster_ca: args.remote_ca,
            cluster_cert: args.remote_cert,
            cluster_key: args.remote_key,
        },
        placement: Placement {
            zone: args.zone,
            is_off: args.leader_placement == "off",
        },
    };
    Ok(start(Env::real(), config, Box::pin(stop)).await?)
}
