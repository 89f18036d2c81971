//! Simulates a DNS name or a virtual address that a test can point at any server.

use std::sync::{Arc, Mutex};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// A loopback listener that forwards each new connection to the current target port. An existing connection stays with its server.
pub struct Forward {
    /// The listening port.
    pub port: u16,
    target_port: Arc<Mutex<u16>>,
    task: JoinHandle<()>,
}

impl Forward {
    /// Starts to forward connections to port `target_port`.
    pub async fn start(target_port: u16) -> Forward {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("its address").port();
        let target_port = Arc::new(Mutex::new(target_port));
        let shared_target = Arc::clone(&target_port);
        let task = tokio::spawn(async move {
            while let Ok((mut client_stream, _)) = listener.accept().await {
                let target_port = *shared_target.lock().unwrap();
                tokio::spawn(async move {
                    if let Ok(mut server_stream) = TcpStream::connect(("127.0.0.1", target_port)).await {
                        // Both connections close, whether the copy succeeds or fails.
                        let _ = copy_bidirectional(&mut client_stream, &mut server_stream).await;
                    }
                });
            }
        });
        Forward {
            port,
            target_port,
            task,
        }
    }

    /// Forwards new connections to port `target_port` from now on.
    pub fn set_target(&self, target_port: u16) {
        *self.target_port.lock().unwrap() = target_port;
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        self.task.abort();
    }
}
