//! Defines the description of a workload. Agents store it as JSON. In Kubernetes, it is the main part of the custom resource.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The maximum length of a name. Kubernetes appends suffixes to it, and allows 63 characters in all.
const NAME_MAX: usize = 40;

/// Extra flags of a program. The names have no leading dashes.
pub type Settings = BTreeMap<String, String>;

/// A workload is one of two things: the containers that one site runs for an instance, or a single member of a quorum (a journal node or an
/// etcd member).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Workload {
    /// The name of the instance or member, unique on its site.
    pub name: String,
    /// The number of containers, without the [read replicas](Workload::read_replicas). A host runs either one container or one read replica.
    pub containers: u32,
    /// The programs that each container runs.
    #[serde(flatten)]
    pub kind: Kind,
}

impl Workload {
    /// Returns the server of a cell or of a plain instance. A member of a quorum has none.
    pub fn server(&self) -> Option<&Server> {
        match &self.kind {
            Kind::Cell(Cell { server, .. }) | Kind::Plain(server) => Some(server),
            Kind::Node(_) | Kind::Etcd(_) => None,
        }
    }
}

/// The programs that a container runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// A proxy, its server, and its replay (the process that compacts the journal). The journal has the workload's name, and the cell has
    /// the container's name.
    Cell(Cell),
    /// A server without a journal. It keeps an append-only file, and the operator makes it a master or a replica. It MUST always start as a
    /// replica of an address where nothing listens. Otherwise a master that restarts without its data would be a master again at once. It
    /// could take writes, and its replicas would copy its empty dataset.
    Plain(Server),
    /// A journal node.
    Node(Node),
    /// A member of etcd.
    Etcd(Etcd),
}

/// A Redis or Valkey server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Server {
    /// Where clients connect.
    pub port: u16,
    /// Further lines of redis.conf, and the [`crate::Options`].
    #[serde(default)]
    pub config: Vec<String>,
    /// The name of the secret that holds the password: a file on a host, a Secret in Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// The virtual IPs that follow the master. A change needs no restart.
    #[serde(default)]
    pub addresses: Vec<Address>,
    /// The addresses of the journal nodes. For a plain server, only the agent uses these addresses, to read [`master_key`]. So a plain
    /// server needs no restart when they change.
    pub endpoints: Vec<String>,
}

impl Server {
    /// The directives that `config` must not set. A site sets them itself, or relies on their defaults.
    const RESERVED: &str = "port bind protected-mode dir include daemonize supervised pidfile logfile appendonly \
        cluster-enabled requirepass masterauth primaryauth replicaof slaveof replica-read-only slave-read-only \
        replica-announce-ip slave-announce-ip replica-announce-port slave-announce-port";

    /// Checks that each line of `config` is a single directive, and that a description may set it.
    ///
    /// # Errors
    /// When a line is malformed or sets a reserved directive. The message quotes no value, since a value may be secret.
    pub fn check_directives(&self) -> Result<(), String> {
        for (number, line) in (1..).zip(&self.config) {
            let first_word = line.split_whitespace().next().unwrap_or_default();
            // The server ignores a directive's case and removes quotes around it. So compare in lower case, and refuse quotes, which could
            // hide a reserved directive.
            let directive = first_word.to_ascii_lowercase();
            if directive.is_empty() || directive.contains(['"', '\'']) || line.contains(char::is_control) {
                return Err(format!(
                    "config line {number} must be one directive, without control characters"
                ));
            }
            if Self::RESERVED.split(' ').any(|reserved| reserved == directive) {
                return Err(format!(
                    "`config` can't set {directive}, because Redoubt controls that directive"
                ));
            }
        }
        Ok(())
    }

    /// The paths of the modules that `config` loads.
    pub fn modules(&self) -> impl Iterator<Item = &str> {
        self.config.iter().filter_map(|line| {
            let (directive, rest) = line.trim().split_once(' ')?;
            let path = match rest.trim().strip_prefix(['"', '\'']) {
                Some(quoted) => quoted.split(['"', '\'']).next(),
                None => rest.split_whitespace().next(),
            };
            path.filter(|_| directive.eq_ignore_ascii_case("loadmodule"))
        })
    }
}

/// A cell. It uses [`Cell::PORTS`] consecutive ports, one each for the proxy, the server, the replay, the proxy's metrics and the proxy's
/// peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cell {
    /// The server behind the proxy.
    pub server: Server,
    /// Further flags of the proxy.
    #[serde(default)]
    pub proxy: Settings,
    /// Further flags of the replay.
    #[serde(default)]
    pub replay: Settings,
}

impl Cell {
    /// How many ports a cell takes.
    pub const PORTS: u16 = 5;
}

/// A virtual IP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Address {
    /// The address.
    pub ip: IpAddr,
    /// The length of its network's prefix.
    pub prefix: u8,
}

/// A journal node. It has the workload's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    /// Its `host:port`.
    pub listen: String,
    /// Further flags.
    #[serde(default)]
    pub settings: Settings,
}

/// A member of etcd. The site sets `name` and `data-dir`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Etcd {
    /// All other flags.
    pub settings: Settings,
}

/// Returns an instance's key in the operator's store. The key's value is the name of the container that runs the master.
pub fn master_key(instance: &str) -> String {
    format!("master/{instance}")
}

/// Checks the name of a workload, site or secret. Such names become parts of paths, units and Kubernetes objects.
///
/// # Errors
/// When the name is invalid. The message says what a name must look like.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_good = name.len() <= NAME_MAX
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && !name.ends_with('-')
        && name
            .bytes()
            .all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    if is_good {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a valid name: use up to {NAME_MAX} lower-case letters, digits and inner hyphens, and begin with a letter"
    ))
}
