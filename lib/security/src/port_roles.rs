//! Decides which client certificates may use the TLS port of a proxy or a replay.
//!
//! Such a port has its own CA file. Besides the cluster's CA, that file may hold the CA that signs the certificates of applications. An
//! application's certificate has no role and needs none. Every other certificate must have the role that the port requires, and that role
//! must apply to the port's journal.

use crate::caller::PREFIX;
use crate::{Caller, ClusterTls, Role};
use redoubt_env::Env;
use redoubt_env::files::{decode_text, read_small};
use redoubt_types::limits::PEM_BYTES_MAX;
use std::io;
use std::path::Path;
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Whether a certificate of the cluster's CA needs the port's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[expect(missing_docs, reason = "clap would show the comments in every program's help")]
pub enum ClientRole {
    Required,
    Optional,
}

/// The rule for one port's client certificates. The default value has no list of cluster CAs.
#[derive(Clone, Debug, Default)]
pub struct PortRoles {
    /// The names of the CAs whose certificates need a role, in DER.
    issuers: Vec<Vec<u8>>,
    /// If set, a certificate needs no particular role. It is refused only if it is limited to other journals.
    is_optional: bool,
}

impl PortRoles {
    /// Reads the names of the cluster's CAs. These are the CAs in the cluster's CA file, and the issuers in this program's own certificate
    /// chain.
    ///
    /// # Errors
    /// When a file can't be read.
    pub fn new(env: &Env, tls: &ClusterTls, role: ClientRole) -> io::Result<PortRoles> {
        let mut issuers = Vec::new();
        if let (Some(ca), Some(own_cert), ClientRole::Required) = (&tls.cluster_ca, &tls.cluster_cert, role) {
            issuers = read_names(env, ca, |cert| cert.subject().as_raw().to_vec())?;
            issuers.extend(read_names(env, own_cert, |cert| cert.issuer().as_raw().to_vec())?);
        }
        let is_optional = role == ClientRole::Optional;
        Ok(PortRoles { issuers, is_optional })
    }

    /// Checks the certificate that a client has shown, if any. TLS has verified its chain already.
    ///
    /// # Errors
    /// When the certificate can't be read, or when it must have a role but does not have the role `needed` for `journal`.
    pub fn check(&self, certificate: Option<&[u8]>, needed: Role, journal: &str) -> io::Result<()> {
        if self.is_optional {
            return Caller::check_limit(certificate, journal);
        }
        let Some(der) = certificate else { return Ok(()) };
        let (_, parsed) = X509Certificate::from_der(der).map_err(io::Error::other)?;
        let organizations = parsed.subject().iter_organization();
        let mut organizations = organizations.filter_map(|name| name.as_str().ok());
        let needs_role = organizations.any(|name| name.starts_with(PREFIX))
            || self.issuers.iter().any(|name| name == parsed.issuer().as_raw());
        if !needs_role {
            return Ok(());
        }
        match Caller::of(der)? {
            caller if caller.may_in(needed, journal) => Ok(()),
            caller => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("{caller}; this port of journal {journal} requires the role {needed}"),
            )),
        }
    }
}

/// Applies `name` to each certificate of a PEM file, and returns the results.
fn read_names(env: &Env, file: &Path, name: fn(&X509Certificate<'_>) -> Vec<u8>) -> io::Result<Vec<Vec<u8>>> {
    let text = read_small(&**env.files(), file, PEM_BYTES_MAX)?;
    let text = decode_text(&text);
    let blocks = Pem::iter_from_buffer(text.as_bytes()).map_while(Result::ok);
    Ok(blocks
        .filter_map(|pem| Some(name(&pem.parse_x509().ok()?)))
        .collect())
}
