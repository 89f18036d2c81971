//! The arguments of `redoubt dev`.

use crate::duration;
use crate::output::Output;
use clap::Subcommand;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// Whole clusters on one machine.
#[derive(Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Start a cluster and supervise it. Ctrl-C shuts it down cleanly.
    ///
    /// For --port-base B the proxy listens on B, the journal nodes on B+101 …, the master on B+201, the replicas
    /// on B+211 …, the replay on B+301, the web page on B+8; all of them on 127.0.0.1 only.
    Up(Up),
    /// Start a component that was stopped or died.
    Start {
        /// Its name, such as journal-1, master-1, replica-1, proxy-1, replay-1.
        name: String,
        #[command(flatten)]
        dir: Dir,
    },
    /// Stop a component; it stays down until `dev start`.
    Stop {
        /// Its name, such as journal-1, master-1, replica-1, proxy-1, replay-1.
        name: String,
        #[command(flatten)]
        dir: Dir,
    },
    /// Shut everything down cleanly, including processes that a killed `dev up` left running.
    Down {
        #[command(flatten)]
        dir: Dir,
    },
}

/// The location of a cluster.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Dir {
    /// The cluster's directory.
    #[arg(long, default_value = "./.redoubt")]
    pub(crate) dir: PathBuf,
}

/// The flags of `dev up`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Up {
    #[command(flatten)]
    pub(crate) dir: Dir,
    /// The first port [default: what DIR was made with, else 7000].
    #[arg(long, value_name = "N")]
    pub(crate) port_base: Option<u16>,
    /// Journal nodes, an odd number [default: what DIR was made with, else 3].
    #[arg(long, value_name = "N")]
    pub(crate) journals: Option<u16>,
    /// Masters on the same journal nodes, each with its own cells and replicas. Their journals are default, shard-2, shard-3, …
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) masters: u16,
    /// Run the dataset `dev` with this many shards, for cluster clients. A higher number than before adds shards without slots [default: the
    /// highest that DIR has had].
    #[arg(long, value_name = "N")]
    pub(crate) shards: Option<u16>,
    /// Replicas, besides the master [default: 1; with shards 0].
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u16>,
    /// Cells: servers that can take over, each with a proxy and a replay of its own [default: 1; with shards what DIR was made with].
    #[arg(long, value_name = "N")]
    pub(crate) cells: Option<u16>,
    /// Read replicas of each master: further cells that serve current reads, and never take over [default: what DIR last ran with, else 0].
    #[arg(long, value_name = "N")]
    pub(crate) read_replicas: Option<u16>,
    /// With 2, a second region mirrors the first. Its ports are 500 higher [default: what DIR last ran with, else 1].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=2))]
    pub(crate) regions: Option<u16>,
    /// Also run a front for the first master, 5 above the first port. Its clients keep their connections when the master changes.
    #[arg(long, conflicts_with = "shards")]
    pub(crate) front: bool,
    /// Use TLS for all connections to the journal nodes, with certificates generated in DIR/tls.
    #[arg(long)]
    pub(crate) tls: bool,
    /// How long to wait before restarting a component that died: a duration, or never.
    #[arg(long, value_name = "DURATION|never", default_value = "1s", value_parser = restart)]
    pub(crate) restart: RestartPolicy,
    /// How long to wait for all components to become healthy.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration::parse)]
    pub(crate) timeout: Duration,
    /// The redis-server to use [default: the one on the PATH].
    #[arg(long, value_name = "PATH")]
    pub(crate) redis_server: Option<PathBuf>,
    /// An extra argument for all components of a kind, such as `--arg master=--maxmemory --arg master=100mb`.
    #[arg(long, value_name = "KIND=ARG", value_parser = parse_extra_arg)]
    pub(crate) arg: Vec<(ComponentKind, OsString)>,
    /// The output format.
    #[arg(long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}

/// The policy for a component that dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestartPolicy {
    /// It stays dead until `dev start`.
    Never,
    /// It is restarted after this delay.
    After(Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ComponentKind {
    /// A node of the journal.
    Journal,
    /// The redis-server that is to be promoted.
    Master,
    /// A redis-server that stays a replica.
    Replica,
    /// The proxy that clients connect to.
    Proxy,
    /// The replay that feeds the redis-servers.
    Replay,
    /// A proxy without a server.
    Front,
}

impl ComponentKind {
    /// All kinds in shutdown order. While a component stops, it may still need the kinds that come later in this list. The proxy answers its
    /// clients and appends the master's last bytes to the journal, and the replay feeds them to the replicas.
    pub(crate) const SHUTDOWN_ORDER: [ComponentKind; 6] = [
        Self::Front,
        Self::Proxy,
        Self::Master,
        Self::Replica,
        Self::Replay,
        Self::Journal,
    ];

    /// Returns the word for this kind in component names, in cluster.json and on the command line.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Journal => "journal",
            Self::Master => "master",
            Self::Replica => "replica",
            Self::Proxy => "proxy",
            Self::Replay => "replay",
            Self::Front => "front",
        }
    }

    /// Whether it is a stock server.
    pub(crate) fn is_server(self) -> bool {
        matches!(self, Self::Master | Self::Replica)
    }
}

impl std::str::FromStr for ComponentKind {
    type Err = String;
    fn from_str(word: &str) -> Result<Self, String> {
        let known = Self::SHUTDOWN_ORDER.into_iter().find(|k| k.word() == word);
        known.ok_or_else(|| {
            format!(
                "{word:?} is not a kind of component: choose journal, master, replica, proxy, replay or front"
            )
        })
    }
}

fn restart(text: &str) -> Result<RestartPolicy, String> {
    if text == "never" {
        Ok(RestartPolicy::Never)
    } else {
        duration::parse(text).map(RestartPolicy::After)
    }
}

fn parse_extra_arg(text: &str) -> Result<(ComponentKind, OsString), String> {
    let (kind, arg) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?} does not have the form KIND=ARG"))?;
    Ok((kind.parse()?, arg.into()))
}

#[cfg(test)]
mod tests {
    use super::super::{Args, Command};
    use super::*;
    use clap::Parser;

    #[test]
    fn dev_up_parses_its_flags() {
        let line =
            "redoubt dev up --dir D --port-base 8000 --journals 3 --replicas 1 --restart never --output json";
        let Command::Dev {
            command: DevCommand::Up(up),
        } = Args::try_parse_from(line.split(' ')).unwrap().command
        else {
            panic!("not dev up");
        };
        assert_eq!(
            (up.port_base, up.journals, up.replicas),
            (Some(8000), Some(3), Some(1))
        );
        assert_eq!((up.restart, up.output), (RestartPolicy::Never, Output::Json));
    }

    #[test]
    fn a_restart_policy_is_a_duration() {
        assert_eq!(restart("1s"), Ok(RestartPolicy::After(Duration::from_secs(1))));
        assert!(restart("soon").is_err());
    }

    #[test]
    fn arguments_are_passed_on_by_kind() {
        assert_eq!(
            parse_extra_arg("proxy=--lease=1s"),
            Ok((ComponentKind::Proxy, "--lease=1s".into()))
        );
        assert!(parse_extra_arg("sentinel=x").is_err());
        assert!(parse_extra_arg("proxy").is_err());
    }
}
