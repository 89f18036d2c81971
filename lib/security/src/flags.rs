//! Defines the flags that give a program its cluster certificate.

use crate::{Caller, Reloads, Role};
use redoubt_env::Env;
use redoubt_env::net::tls::{ClientFiles, Identity, ServerFiles, TlsNet, TlsServer};
use redoubt_env::net::{host_of, is_loopback};
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The same flags for every program.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "TLS between Redoubt's programs")]
pub struct ClusterTls {
    /// PEM file with the cluster's CA. It turns on mutual TLS for all connections to journal nodes. `redoubt certs` creates the
    /// files.
    #[arg(long, global = true, value_name = "FILE", requires_all = ["cluster_cert", "cluster_key"], env = "REDOUBT_CLUSTER_CA")]
    pub cluster_ca: Option<PathBuf>,
    /// PEM file with this program's certificate. Its organization is the role: redoubt:node, redoubt:writer, redoubt:reader or
    /// redoubt:admin.
    #[arg(long, global = true, value_name = "FILE", requires_all = ["cluster_ca", "cluster_key"], env = "REDOUBT_CLUSTER_CERT")]
    pub cluster_cert: Option<PathBuf>,
    /// PEM file with the key of --cluster-cert.
    #[arg(long, global = true, value_name = "FILE", requires_all = ["cluster_ca", "cluster_cert"], env = "REDOUBT_CLUSTER_KEY")]
    pub cluster_key: Option<PathBuf>,
}

impl ClusterTls {
    /// The environment variables that correspond to the flags.
    pub const VARIABLES: [&str; 3] = [
        "REDOUBT_CLUSTER_CA",
        "REDOUBT_CLUSTER_CERT",
        "REDOUBT_CLUSTER_KEY",
    ];

    /// Returns the name and the file of each variable that has a value.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        let files = [&self.cluster_ca, &self.cluster_cert, &self.cluster_key];
        let files = Self::VARIABLES.into_iter().zip(files);
        files
            .filter_map(|(name, file)| Some((name, file.as_ref()?.display().to_string())))
            .collect()
    }

    /// Returns the settings as command-line arguments.
    pub fn arguments(&self) -> Vec<OsString> {
        let files = [
            ("--cluster-ca", &self.cluster_ca),
            ("--cluster-cert", &self.cluster_cert),
            ("--cluster-key", &self.cluster_key),
        ];
        let files = files
            .into_iter()
            .filter_map(|(flag, file)| Some([flag.into(), file.clone()?.into()]));
        files.flatten().collect()
    }

    /// Whether TLS is configured.
    pub fn is_set(&self) -> bool {
        self.cluster_ca.is_some()
    }

    /// Whether other machines can use a port at `address` without a certificate.
    pub fn leaves_open(&self, address: &str) -> bool {
        !self.is_set() && !is_loopback(host_of(address))
    }

    /// Checks a port that needs no password. `danger` says what any caller of an open port could do.
    ///
    /// # Errors
    /// When the port is open to other machines, unless `--allow-plaintext` allows that.
    pub fn check_port(&self, address: &str, allows_plaintext: bool, danger: &str) -> Result<(), String> {
        match self.leaves_open(address) && !allows_plaintext {
            true => Err(format!(
                "anyone who reaches {address} could {danger}: set --cluster-ca, --cluster-cert and --cluster-key, or --allow-plaintext"
            )),
            false => Ok(()),
        }
    }

    /// Returns the CA file and this program's identity, or `None` without TLS.
    fn files(&self) -> Option<(PathBuf, Identity)> {
        let identity = Identity {
            cert: self.cluster_cert.clone()?,
            key: self.cluster_key.clone()?,
        };
        Some((self.cluster_ca.clone()?, identity))
    }

    /// Returns a network that presents this program's certificate and trusts the cluster's CA, or `None` without TLS.
    ///
    /// # Errors
    /// When a file is unreadable or invalid. The error names the file.
    pub fn net(&self, env: &Env) -> io::Result<Option<TlsNet>> {
        let Some((ca, identity)) = self.files() else {
            return Ok(None);
        };
        let files = ClientFiles {
            ca,
            identity: Some(identity),
        };
        TlsNet::new(Arc::clone(env.net()), Arc::clone(env.files()), files, None).map(Some)
    }

    /// Returns `env` with TLS for connections to journal nodes, if TLS is configured.
    ///
    /// # Errors
    /// When a file is unreadable or invalid. The error names the file.
    pub fn towards_nodes(&self, env: &Env) -> io::Result<Env> {
        self.reloadable_towards_nodes(env, &Reloads::default())
    }

    /// Works like [`ClusterTls::towards_nodes`], and registers the certificates in `reloads`.
    ///
    /// # Errors
    /// When a file is unreadable or invalid. The error names the file.
    pub fn reloadable_towards_nodes(&self, env: &Env, reloads: &Reloads) -> io::Result<Env> {
        let Some(net) = self.net(env)? else {
            return Ok(env.clone());
        };
        reloads.add_certificates("the cluster certificates", net.certificates());
        // Checking the host name is not enough, because a cell also has a certificate from the cluster's CA that is valid for its host
        // name. Only the role in the certificate proves that the peer is a journal node.
        let net = net.demanding(Arc::new(|peer_certificate| match Caller::of(peer_certificate)? {
            node if node.may(Role::Node) => Ok(()),
            other => Err(io::Error::other(format!(
                "no journal node answers at that address: {other}"
            ))),
        }));
        Ok(env.clone().with_net_to_nodes(Arc::new(net.awaiting_greeting())))
    }

    /// Returns a journal node's TLS server, which presents its certificate and accepts clients of the cluster's CA. Returns `None` without
    /// TLS.
    ///
    /// # Errors
    /// When a file is unreadable or invalid. The error names the file.
    pub fn of_node(&self, env: &Env) -> io::Result<Option<TlsServer>> {
        let Some((ca, identity)) = self.files() else {
            return Ok(None);
        };
        let files = ServerFiles {
            identity,
            client_ca: Some(ca),
        };
        TlsServer::for_grpc(Arc::clone(env.files()), files).map(Some)
    }
}

#[cfg(test)]
mod tests;
