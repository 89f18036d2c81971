//! Keeps a copy of the whole stream from its first byte, so that a test can replay it independently of Redoubt.

use crate::ensure;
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
const FED: Duration = Duration::from_secs(120);

#[derive(Default)]
struct Kept {
    bytes: Vec<u8>,
    /// The end offset and capture time of each transaction.
    groups: Vec<(u64, WallTime)>,
}

/// A copy of a journal's stream from its first byte. It must start before the journal is trimmed.
pub struct Aside {
    kept: Arc<Mutex<Kept>>,
    task: JoinHandle<()>,
}

impl Aside {
    /// Starts to follow the journal.
    pub fn start(journal: &Client) -> Aside {
        let kept = Arc::new(Mutex::new(Kept::default()));
        let mut tail = journal.tail(Offset::ZERO, true);
        let into = kept.clone();
        let task = tokio::spawn(async move {
            let mut scanner = redoubt_resp::stream::StreamScanner::default();
            loop {
                let event = tail
                    .next()
                    .await
                    .expect("the journal can be followed from its first byte");
                if let TailEvent::Entry(entry) = event {
                    let mut kept = into.lock().unwrap();
                    assert_eq!(entry.start.get(), kept.bytes.len() as u64, "nothing is left out");
                    let start = kept.bytes.len() as u64;
                    let scanned = scanner.scan(&entry.bytes, |group| {
                        kept.groups.push((start + group.end as u64, entry.captured));
                    });
                    scanned.expect("the journal holds a stream");
                    kept.bytes.extend_from_slice(&entry.bytes);
                }
            }
        });
        Aside { kept, task }
    }

    /// Returns the number of bytes copied so far.
    pub fn len(&self) -> u64 {
        self.kept.lock().unwrap().bytes.len() as u64
    }

    /// Whether the copy is still empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the end offset and capture time of each copied transaction.
    pub fn groups(&self) -> Vec<(u64, WallTime)> {
        self.kept.lock().unwrap().groups.clone()
    }

    /// Waits until the copy reaches `offset`.
    pub async fn reaches(&self, offset: u64) {
        crate::eventually("the whole stream aside", Duration::from_secs(60), || {
            let len = self.len();
            std::future::ready(ensure(len >= offset, format!("{len} of {offset}")))
        })
        .await;
    }

    /// Starts an empty server from `program` and feeds it the stream up to `until`, as a stock master would. Only the bytes come from
    /// Redoubt, not the code that sends them. The server remains a replica, and its master sends nothing more.
    pub async fn replayed(&self, program: &Path, until: u64) -> Replayed {
        self.reaches(until).await;
        let bytes = self.kept.lock().unwrap().bytes[..until as usize].to_vec();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let master = tokio::spawn(async move {
            loop {
                let (conn, _) = listener.accept().await.unwrap();
                // A stock replica connects once. Other connections don't matter.
                let _ended = feed(conn, &bytes).await;
            }
        });
        let server = crate::Server::start_debuggable(program, &[]).await;
        let mut conn = server.connect().await;
        let mut replicaof = redis::cmd("REPLICAOF");
        replicaof.arg("127.0.0.1").arg(port);
        replicaof.exec_async(&mut conn).await.expect("REPLICAOF");
        crate::eventually("a replay from the first byte", FED, || async {
            let mut conn = conn.clone();
            let up = crate::info_field(&mut conn, "replication", "master_link_status").await;
            let at = crate::info_field(&mut conn, "replication", "slave_repl_offset").await;
            ensure(
                up == "up" && at == until.to_string(),
                format!("{up} at {at} of {until}"),
            )
        })
        .await;
        Replayed { server, master }
    }
}

impl Drop for Aside {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A server that has applied the copied stream, and the task that acts as its master.
pub struct Replayed {
    /// The server.
    pub server: crate::Server,
    master: JoinHandle<()>,
}

impl Drop for Replayed {
    fn drop(&mut self) {
        self.master.abort();
    }
}

async fn feed(mut conn: TcpStream, bytes: &[u8]) -> std::io::Result<()> {
    let (mut handshake, mut input, mut out) = (MasterHandshake::new(), BytesMut::new(), BytesMut::new());
    loop {
        let asked = handshake
            .feed(&mut input, &mut out)
            .map_err(std::io::Error::other)?;
        conn.write_all(&out).await?;
        out.clear();
        if asked.is_some() {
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
