//! The arguments of `redoubt certs`.

use redoubt_types::JournalName;
use std::path::PathBuf;

/// The certificates to create or revoke.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Certs {
    /// The directory for the certificates.
    #[arg(value_name = "DIRECTORY")]
    pub(crate) dir: PathBuf,
    /// Create a certificate for a journal node. List all names and addresses that others reach it at, such as journal-1.example,10.0.0.3
    /// (can be repeated).
    #[arg(long, value_name = "HOST,…")]
    pub(crate) node: Vec<String>,
    /// Create a certificate for a cell, whose proxy and replay write the journal (can be repeated).
    #[arg(long, value_name = "HOST,…")]
    pub(crate) cell: Vec<String>,
    /// Create a certificate for a program or person that only reads, such as a replay in client mode (can be repeated).
    #[arg(long, value_name = "NAME")]
    pub(crate) reader: Vec<String>,
    /// Create a certificate with which the nodes of another region read this one: their --remote-cert (can be repeated).
    #[arg(long, value_name = "NAME")]
    pub(crate) mirror: Vec<String>,
    /// Create a certificate for a front, which may only find the serving cell and forward clients to it (can be repeated).
    #[arg(long, value_name = "NAME")]
    pub(crate) front: Vec<String>,
    /// Create a certificate for an administrator, who may do everything (can be repeated) [default: admin, if the authority is new].
    #[arg(long, value_name = "NAME")]
    pub(crate) admin: Vec<String>,
    /// Limit the certificates of --cell, --reader, --mirror, --front and --admin to these journals [default: all journals].
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = JournalName::parse, conflicts_with = "node")]
    pub(crate) journals: Vec<JournalName>,
    /// Revoke the certificate in this file, before any new certificate is signed (can be repeated).
    #[arg(long, value_name = "FILE")]
    pub(crate) revoke: Vec<PathBuf>,
    /// How many days the certificates are valid.
    #[arg(long, value_name = "N", default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=7300))]
    pub(crate) days: u32,
}
