//! Simulates a DNS name or a virtual address that a test can point at any server.

use std::sync::{Arc, Mutex};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// A loopback listener that forwards each new connection to the current target port. An existing connection stays with its server.
pub struct Forward {
    /// The listening port.
    pub port: u16,
    to: Arc<Mutex<u16>>,
    task: JoinHandle<()>,
}

impl Forward {
    /// Starts to forward connections to port `to`.
    pub async fn start(to: u16) -> Forward {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("its address").port();
        let to = Arc::new(Mutex::new(to));
        let wanted = Arc::clone(&to);
        let task = tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let to = *wanted.lock().unwrap();
                tokio::spawn(async move {
                    if let Ok(mut far) = TcpStream::connect(("127.0.0.1", to)).await {
                        // Both connections close, whether the copy succeeds or fails.
                        let _ = copy_bidirectional(&mut near, &mut far).await;
                    }
                });
            }
        });
        Forward { port, to, task }
    }

    /// Forwards new connections to port `to` from now on.
    pub fn lead_to(&self, to: u16) {
        *self.to.lock().unwrap() = to;
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        self.task.abort();
    }
}
