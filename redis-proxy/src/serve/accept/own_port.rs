//! A client port inside the process. The stale-reads port of a serving cell sends its reads there, so that their replies are held like any
//! others.

use redoubt_env::net::{BoxFuture, Conn, Listener};
use redoubt_types::limits::{ARRIVALS_MAX, CLIENT_OUTBOUND_BYTES_MAX};
use std::io;
use tokio::sync::mpsc;

type Arrival = (Box<dyn Conn>, String);

/// Connects to the port.
pub(crate) struct OwnPort(mpsc::Sender<Arrival>);

struct OwnListener(mpsc::Receiver<Arrival>);

impl OwnPort {
    pub(crate) fn open() -> (OwnPort, Box<dyn Listener>) {
        let (sender, arrivals) = mpsc::channel(ARRIVALS_MAX);
        (OwnPort(sender), Box::new(OwnListener(arrivals)))
    }

    /// Connects on behalf of the client at `peer`. Returns `None` once the proxy stops.
    pub(crate) async fn connect(&self, peer: &str) -> Option<Box<dyn Conn>> {
        let (own_end, ports_end) = tokio::io::duplex(CLIENT_OUTBOUND_BYTES_MAX);
        self.0.send((Box::new(ports_end), peer.to_owned())).await.ok()?;
        Some(Box::new(own_end))
    }
}

impl Listener for OwnListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Arrival>> {
        Box::pin(async {
            match self.0.recv().await {
                Some(arrival) => Ok(arrival),
                None => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> String {
        String::new()
    }
}
