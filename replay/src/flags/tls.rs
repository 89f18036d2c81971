//! The flags of replicas that connect over TLS, as stock ones do with `tls-replication yes`.

use clap::Args;
use redoubt_client::refuse_url;
use redoubt_env::net::tls::{ClientFiles, Identity, ServerFiles};
use redoubt_security::ClientRole;
use std::path::PathBuf;

/// The address, certificate files and client checks of the replay's TLS port.
#[derive(Debug, Args)]
#[command(next_help_heading = "Replicas over TLS (tls-replication yes)")]
pub(crate) struct TlsFlags {
    /// Address for replicas that use TLS, which they name in `replicaof`.
    #[arg(long, value_name = "HOST:PORT", requires_all = ["tls_cert", "tls_key"], value_parser = refuse_url)]
    tls_listen: Option<String>,
    /// PEM file with the certificate chain for --tls-listen.
    #[arg(long, value_name = "FILE", requires = "tls_listen")]
    tls_cert: Option<PathBuf>,
    /// PEM file with the private key of --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_listen")]
    tls_key: Option<PathBuf>,
    /// PEM file with the CA that must have signed a replica's certificate. Without it, replicas need no certificate. With it, the
    /// replay also uses TLS when it connects to a replica to check a new base.
    #[arg(long, value_name = "FILE", requires = "tls_listen")]
    tls_client_ca: Option<PathBuf>,
    /// Whether a replica's certificate needs the role `reader`. One that has no role, and that --cluster-ca did not sign, never does.
    #[arg(long, value_enum, default_value = "required")]
    pub(crate) tls_client_role: ClientRole,
}

impl TlsFlags {
    fn identity(&self) -> Option<Identity> {
        let (cert, key) = self.tls_cert.clone().zip(self.tls_key.clone())?;
        Some(Identity { cert, key })
    }

    /// Returns the TLS files for connections from this replay to replicas.
    pub(crate) fn client_files(&self) -> Option<ClientFiles> {
        Some(ClientFiles {
            ca: self.tls_client_ca.clone()?,
            identity: Some(self.identity()?),
        })
    }

    /// Returns the address and certificate files of the TLS port, or `None` if there is no TLS port.
    pub(crate) fn server_files(self) -> Option<(String, ServerFiles)> {
        let (identity, client_ca) = (self.identity()?, self.tls_client_ca);
        Some((self.tls_listen?, ServerFiles { identity, client_ca }))
    }
}
