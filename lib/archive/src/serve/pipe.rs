//! Provides a network in which one address connects to a server inside this process.

use super::ENDPOINT;
use super::service::ArchiveService;
use crate::limits::PIPE_BYTES;
use futures_util::stream::{self, StreamExt};
use redoubt_env::net::{BoxFuture, Conn, Listener, Net};
use redoubt_env::{Env, Task};
use redoubt_proto::v1::journal_server::JournalServer;
use redoubt_proto::v1::reports_server::ReportsServer;
use redoubt_proto::v1::settings_edits_server::SettingsEditsServer;
use redoubt_proto::v1::settings_server::SettingsServer;
use redoubt_proto::v1::shards_server::ShardsServer;
use redoubt_types::limits::{
    GRPC_CONNECTION_WINDOW_BYTES, GRPC_FRAME_BYTES_MAX, GRPC_MESSAGE_BYTES_MAX, GRPC_STREAM_WINDOW_BYTES,
};
use std::io;
use std::sync::Arc;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tonic::transport::Server;

/// The most connections that may wait for the server to accept them.
const CONNECTIONS_AHEAD: usize = 16;

/// A network that connects the archive's address to an in-process server, and passes on all other addresses. Dropping it stops the server.
pub(super) struct Pipe {
    inner: Arc<dyn Net>,
    connections: mpsc::Sender<DuplexStream>,
    _server: Task<()>,
    /// The task that keeps the server's list of objects up to date.
    _refresh_task: Task<()>,
}

impl Pipe {
    pub(super) fn open(env: &Env, service: ArchiveService, refresh_task: Task<()>) -> Self {
        let (connections, mut accepted) = mpsc::channel::<DuplexStream>(CONNECTIONS_AHEAD);
        let incoming = stream::poll_fn(move |cx| accepted.poll_recv(cx)).map(Ok::<_, io::Error>);
        let settings = SettingsServer::new(service.clone());
        let reports = ReportsServer::new(service.clone());
        let edits = SettingsEditsServer::new(service.clone());
        let shards = ShardsServer::new(service.clone());
        let service = JournalServer::new(service).max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let server = env.spawn(async move {
            let serving = Server::builder()
                .initial_stream_window_size(GRPC_STREAM_WINDOW_BYTES)
                .initial_connection_window_size(GRPC_CONNECTION_WINDOW_BYTES)
                .max_frame_size(GRPC_FRAME_BYTES_MAX)
                .add_service(service)
                .add_service(settings)
                .add_service(edits)
                .add_service(shards)
                .add_service(reports)
                .serve_with_incoming(incoming);
            if let Err(e) = serving.await {
                tracing::error!("this program can't read the archive any more, after an internal error: {e}");
            }
        });
        Pipe {
            inner: env.net().clone(),
            connections,
            _server: server,
            _refresh_task: refresh_task,
        }
    }
}

impl Net for Pipe {
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        if addr != ENDPOINT {
            return self.inner.connect(addr);
        }
        Box::pin(async {
            let (client_end, server_end) = tokio::io::duplex(PIPE_BYTES);
            let sent = self.connections.send(server_end).await;
            sent.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
            Ok(Box::new(client_end) as Box<dyn Conn>)
        })
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.inner.listen(addr)
    }
}
