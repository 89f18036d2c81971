//! The flags with which a command logs in to a server that is in use.

use crate::failure::Failure;
use redoubt_env::Env;
use redoubt_env::files::read_password;
use redoubt_env::net::Net;
use redoubt_env::net::tls::{ClientFiles, Identity};
use redoubt_replay::client_mode::Endpoint;
use std::path::PathBuf;
use std::sync::Arc;

/// The files for a connection to the server in --into.
#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
#[group(skip)]
pub(crate) struct Login {
    /// A file whose only line is the password, which then need not be in the URL.
    #[arg(long, value_name = "FILE", requires = "into")]
    password_file: Option<PathBuf>,
    /// PEM file with the CA certificates that verify the server's certificate, for rediss://.
    #[arg(long, value_name = "FILE", requires = "into")]
    into_ca: Option<PathBuf>,
    /// PEM file with a client certificate for the server, and the certificates of its issuers.
    #[arg(long, value_name = "FILE", requires_all = ["into_key", "into_ca"])]
    into_cert: Option<PathBuf>,
    /// PEM file with the key of --into-cert.
    #[arg(long, value_name = "FILE", requires = "into_cert")]
    into_key: Option<PathBuf>,
}

impl Login {
    /// Reads the files. Returns the network that reaches `into`, and `into` with its password.
    pub(crate) fn apply(&self, env: &Env, mut into: Endpoint) -> Result<(Arc<dyn Net>, Endpoint), Failure> {
        if let Some(file) = &self.password_file {
            let password = read_password(env.files().as_ref(), file);
            into = into.with_password(password.map_err(Failure::at("read", file))?);
        }
        let identity = self.into_cert.clone().zip(self.into_key.clone());
        let identity = identity.map(|(cert, key)| Identity { cert, key });
        let net = into.net(env, self.into_ca.clone().map(|ca| ClientFiles { ca, identity }));
        Ok((net.map_err(|e| Failure::failed(format!("--into: {e}")))?, into))
    }
}
