//! Receives the signals that stop the cluster.

use futures_util::future::select_all;
use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals that request a shutdown: SIGINT (Ctrl-C), SIGTERM, and SIGHUP (the terminal was closed).
pub(crate) struct Signals(Vec<Signal>);

impl Signals {
    /// Installs the handlers. From then on, these signals no longer terminate the process.
    pub(crate) fn listen() -> io::Result<Signals> {
        let kinds = [
            SignalKind::interrupt(),
            SignalKind::terminate(),
            SignalKind::hangup(),
        ];
        io::Result::from_iter(kinds.map(signal)).map(Signals)
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) {
        select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    }
}
