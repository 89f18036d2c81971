//! Defines why an adoption fails.

use redoubt_client::{ClientError, NoMajority, WriterError};
use std::io;

/// Why a server was not adopted. The server keeps serving in every case.
#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    /// The server does not reply, or its reply is unexpected.
    #[error("the adoption failed: {0}")]
    Server(String),
    /// The server can't be adopted in its current state.
    #[error("the server can't be adopted: {0}")]
    Unfit(String),
    /// The journal holds another history.
    #[error("the journal already holds other data: only an empty journal can adopt a server")]
    Taken,
    /// An interrupted adoption can't be resumed.
    #[error(
        "the journal holds an unfinished adoption of another server, or this server has restarted since: bootstrap the \
         journal anew and adopt again. No client relies on that journal yet, but a new bootstrap also deletes all named \
         journals of these nodes"
    )]
    Cut,
    /// No quorum responds.
    #[error("can't learn from the journal nodes where the journal ends: {0}")]
    Journal(#[from] ClientError),
    /// The journal refused a request.
    #[error("the adoption failed: {0}")]
    Refused(#[from] WriterError),
    /// Another process became the writer.
    #[error("another writer took over the journal during the adoption: {0}")]
    Fenced(String),
    /// The server's dataset did not arrive.
    #[error("can't receive the server's dataset: {0}")]
    Snapshot(String),
    /// No majority of the nodes accepted the base.
    #[error(transparent)]
    NoMajority(#[from] NoMajority),
    /// A working file can't be written, for example because it exists or the disk is full.
    #[error("can't write the server's data to a temporary file: {0}")]
    Spool(io::Error),
    /// The stream can't be resumed where it was cut.
    #[error(
        "the server's replication stream broke and can't be resumed: {0}; bootstrap the journal anew and adopt again. \
         No client relies on that journal yet, but a new bootstrap also deletes all named \
         journals of these nodes"
    )]
    Lost(String),
}
