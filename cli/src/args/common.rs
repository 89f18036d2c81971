//! The flags that several commands share.

use redoubt_client::parse_address;
use redoubt_env::net::UNIX;
use redoubt_types::{ClusterId, HostPort, JournalName, Offset};
use std::net::Ipv6Addr;
use std::path::PathBuf;

/// The flag that names the journal nodes.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(skip)]
pub(crate) struct Endpoints {
    /// The journal's nodes: HOST:PORT,HOST:PORT,…
    #[arg(
        id = "endpoints",
        long = "endpoints",
        env = "REDOUBT_ENDPOINTS",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        required = true,
        value_parser = parse_address
    )]
    pub(crate) list: Vec<String>,
}

impl From<Vec<String>> for Endpoints {
    fn from(list: Vec<String>) -> Self {
        Endpoints { list }
    }
}

/// The flags that select a journal.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Journal {
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
    /// The journal.
    #[arg(long, default_value = "default", value_parser = JournalName::parse)]
    pub(crate) journal: JournalName,
    /// Refuse any cluster except this one.
    #[arg(long, value_name = "CLUSTER-ID")]
    pub(crate) cluster: Option<ClusterId>,
}

impl Journal {
    /// Selects the journal `default` on these nodes.
    pub(crate) fn default_at(endpoints: Endpoints, cluster: Option<ClusterId>) -> Journal {
        Journal {
            endpoints,
            journal: JournalName::default(),
            cluster,
        }
    }
}

/// The source to read: a journal's nodes, or its archive.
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
    /// Read this archive instead of the nodes, which need not be running: a directory, s3://bucket/path, gs://bucket/path or
    /// az://container/path.
    #[arg(long, value_name = "URL")]
    pub(crate) archive: Option<String>,
    /// The journal.
    #[arg(long, default_value = "default", value_parser = JournalName::parse)]
    pub(crate) journal: JournalName,
    /// Refuse any cluster except this one.
    #[arg(long, value_name = "CLUSTER-ID")]
    pub(crate) cluster: Option<ClusterId>,
}

impl Source {
    /// Selects the journal on the nodes.
    pub(crate) fn journal(&self) -> Journal {
        Journal {
            endpoints: self.endpoints.clone().into(),
            journal: self.journal.clone(),
            cluster: self.cluster,
        }
    }
}

/// The server that makes an RDB.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Scratch {
    /// The server program that builds or checks the RDB. It must be the same product as the cluster's servers, and at least as new.
    #[arg(long, value_name = "PATH", default_value_os_t = server_of_host())]
    pub(crate) redis_server: PathBuf,
    /// A module for that server to load (can be repeated).
    #[arg(long, value_name = "PATH")]
    pub(crate) redis_module: Vec<PathBuf>,
}

/// A running server, and how to connect to it.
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
    /// Use TLS, and verify the server's certificate with the CA certificates in this PEM file.
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
}

/// Parses a Redis server's address: `host:port` or `unix:PATH`.
pub(super) fn server(text: &str) -> Result<String, String> {
    let is_bare_ipv6 =
        |address: HostPort<'_>| !text.starts_with('[') && address.host().parse::<Ipv6Addr>().is_ok();
    // A server's IPv6 address may lack the brackets.
    if text.starts_with(UNIX) || HostPort::parse(text).is_some_and(is_bare_ipv6) {
        return Ok(text.to_owned());
    }
    parse_address(text)
}

pub(super) fn offset(text: &str) -> Result<Offset, String> {
    text.parse()
        .map(Offset::new)
        .map_err(|_| format!("{text:?} is not an offset: write a number of bytes"))
}

/// A command that reads an archive needs no endpoints, so it has not read the host's file.
fn server_of_host() -> PathBuf {
    redoubt_config::host_path("redis-server").unwrap_or("redis-server".into())
}
