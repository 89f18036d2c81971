//! Defines why the proxy can't start.

use std::io;

/// Why the proxy can't run at all.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
    /// A port can't be opened.
    #[error("can't listen on {address}: {source}")]
    Listen {
        /// The port's address.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
}

impl Error {
    pub(crate) fn listen(address: impl ToString, source: io::Error) -> Self {
        let address = address.to_string();
        Error::Listen { address, source }
    }
}
