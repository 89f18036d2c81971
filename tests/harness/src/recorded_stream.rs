//! Keeps a copy of the whole stream from its first byte, so that a test can replay it independently of Redoubt.

use crate::{REDIS_SERVER, ensure, exec};
use bytes::BytesMut;
use redoubt_client::{Client, TailEvent};
use redoubt_rdb::empty_rdb;
use redoubt_resp::psync::MasterHandshake;
use redoubt_types::{Offset, WallTime};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// How long a server may take to apply the stream.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
struct Recording {
    bytes: Vec<u8>,
    /// The end offset and capture time of each transaction.
    transactions: Vec<(u64, WallTime)>,
}

/// A copy of a journal's stream from its first byte. The recording must start before the journal is trimmed.
pub struct RecordedStream {
    recording: Arc<Mutex<Recording>>,
    task: JoinHandle<()>,
}

impl RecordedStream {
    /// Starts to follow the journal.
    pub fn start(journal: &Client) -> RecordedStream {
        let recording = Arc::new(Mutex::new(Recording::default()));
        let mut tail = journal.tail(Offset::ZERO, true);
        let task_recording = recording.clone();
        let task = tokio::spawn(async move {
            let mut scanner = redoubt_resp::stream::StreamScanner::default();
            loop {
                let event = tail
                    .next()
                    .await
                    .expect("the journal can be followed from its first byte");
                if let TailEvent::Entry(entry) = event {
                    let mut recording = task_recording.lock().unwrap();
                    assert_eq!(
                        entry.start.get(),
                        recording.bytes.len() as u64,
                        "nothing is left out"
                    );
                    let start = recording.bytes.len() as u64;
                    let scanned = scanner.scan(&entry.bytes, |transaction| {
                        recording
                            .transactions
                            .push((start + transaction.end as u64, entry.captured));
                    });
                    scanned.expect("the journal holds a stream");
                    recording.bytes.extend_from_slice(&entry.bytes);
                }
            }
        });
        RecordedStream { recording, task }
    }

    /// Returns the number of bytes copied so far.
    pub fn len(&self) -> u64 {
        self.recording.lock().unwrap().bytes.len() as u64
    }

    /// Whether the copy is still empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the end offset and capture time of each copied transaction.
    pub fn transactions(&self) -> Vec<(u64, WallTime)> {
        self.recording.lock().unwrap().transactions.clone()
    }

    /// Waits until the copy reaches `offset`.
    pub async fn wait_for_offset(&self, offset: u64) {
        crate::eventually("the whole stream aside", Duration::from_secs(60), || {
            let len = self.len();
            std::future::ready(ensure(len >= offset, format!("{len} of {offset}")))
        })
        .await;
    }

    /// Like [`RecordedStream::replay_into_new_server`], with the default server.
    pub async fn replay_until(&self, until: u64) -> ReplayedServer {
        self.replay_into_new_server(Path::new(REDIS_SERVER), until).await
    }

    /// Starts an empty server from `program` and feeds it the stream up to `until`, as a stock master would. The bytes come from Redoubt's
    /// journal, but this harness sends them, so Redoubt's replay service is not involved. Afterwards the server remains a replica, and
    /// receives nothing more.
    pub async fn replay_into_new_server(&self, program: &Path, until: u64) -> ReplayedServer {
        self.wait_for_offset(until).await;
        let bytes = self.recording.lock().unwrap().bytes[..until as usize].to_vec();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let master = tokio::spawn(async move {
            loop {
                let (conn, _) = listener.accept().await.unwrap();
                // A stock replica connects once. Other connections don't matter.
                let _ended = feed(conn, &bytes).await;
            }
        });
        // This master sends no PING. After a timeout, a second full sync would flush the server while a test reads it.
        let server = crate::Server::start_debuggable(program, &["--repl-timeout", "1000000"]).await;
        let mut conn = server.connect().await;
        exec(&mut conn, ("REPLICAOF", "127.0.0.1", port)).await;
        crate::eventually("a replay from the first byte", REPLAY_TIMEOUT, || async {
            let mut conn = conn.clone();
            let link_status = crate::info_field(&mut conn, "replication", "master_link_status").await;
            let replica_offset = crate::info_field(&mut conn, "replication", "slave_repl_offset").await;
            ensure(
                link_status == "up" && replica_offset == until.to_string(),
                format!("{link_status} at {replica_offset} of {until}"),
            )
        })
        .await;
        ReplayedServer { server, master }
    }
}

impl Drop for RecordedStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A server that has applied the copied stream, and the task that acts as its master.
pub struct ReplayedServer {
    /// The server.
    pub server: crate::Server,
    master: JoinHandle<()>,
}

impl Drop for ReplayedServer {
    fn drop(&mut self) {
        self.master.abort();
    }
}

async fn feed(mut conn: TcpStream, bytes: &[u8]) -> std::io::Result<()> {
    let (mut handshake, mut input, mut out) = (MasterHandshake::new(), BytesMut::new(), BytesMut::new());
    loop {
        let psync_request = handshake
            .feed(&mut input, &mut out)
            .map_err(std::io::Error::other)?;
        conn.write_all(&out).await?;
        out.clear();
        if psync_request.is_some() {
            break;
        }
        if conn.read_buf(&mut input).await? == 0 {
            return Ok(());
        }
    }
    let rdb = empty_rdb();
    let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "5".repeat(40), rdb.len());
    conn.write_all(head.as_bytes()).await?;
    conn.write_all(rdb).await?;
    conn.write_all(bytes).await?;
    // The replica sends an acknowledgement once a second.
    while conn.read_buf(&mut input).await? > 0 {
        input.clear();
    }
    Ok(())
}
