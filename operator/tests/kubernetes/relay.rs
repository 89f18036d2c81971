//! Provides two kinds of TCP relay. The first kind forwards connections to an API server, and a test can close it to make that server
//! unreachable. The second kind replaces kube-proxy.

use super::client::Client;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// The timeout for a silent connection through a Service.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay of each request to a Service. It slows the clients down, so that the clusters get enough CPU time.
const LATENCY: Duration = Duration::from_millis(20);

pub(super) struct Relay {
    pub(super) port: u16,
    task: JoinHandle<()>,
}

impl Relay {
    pub(super) async fn between(from: &str, to: String) -> Relay {
        Relay::listen(from, move |mut client| {
            let to = to.clone();
            async move {
                copy_bidirectional(&mut client, &mut connect(&to).await?)
                    .await
                    .map(drop)
            }
        })
        .await
    }

    /// Opens a port on loopback that forwards connections to the ready endpoints of a Service, in round-robin order.
    pub(super) async fn to_service(api: &Client, service: &'static str) -> Relay {
        let (api, connection_count) = (api.clone(), AtomicUsize::new(0));
        let relay = move |client| {
            let number = connection_count.fetch_add(1, Ordering::Relaxed);
            serve(client, api.clone(), service, number)
        };
        Relay::listen("127.0.0.1:0", relay).await
    }

    /// Closes the port and its connections.
    pub(super) async fn close(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
    }

    async fn listen<F>(address: &str, relay: impl Fn(TcpStream) -> F + Send + 'static) -> Relay
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let listener = TcpListener::bind(address).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.unwrap();
                client.set_nodelay(true).unwrap();
                connections.spawn(relay(client));
            }
        });
        Relay { port, task }
    }
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    let stream = timeout(CLIENT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn serve(
    mut client: TcpStream,
    api: Client,
    service: &str,
    connection_number: usize,
) -> io::Result<()> {
    sleep(LATENCY).await;
    let endpoints = api.endpoints(service).await.unwrap_or_default();
    let endpoint = endpoints.iter().cycle().nth(connection_number);
    let mut server = connect(endpoint.ok_or(io::ErrorKind::ConnectionRefused)?).await?;
    let (mut request, mut reply) = ([0; 4096], [0; 4096]);
    loop {
        let (bytes, to) = tokio::select! {
            biased;
            read = server.read(&mut reply) => (&reply[..read?], &mut client),
            read = timeout(CLIENT_TIMEOUT, client.read(&mut request)) => {
                sleep(LATENCY).await;
                (&request[..read??], &mut server)
            }
        };
        if bytes.is_empty() {
            return Ok(());
        }
        to.write_all(bytes).await?;
    }
}
