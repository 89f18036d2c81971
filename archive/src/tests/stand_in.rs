//! A mock store on loopback that implements enough of S3 to write and read an object. A test can make it slow or faulty.

use super::{Put, SOON, cluster, entries, gathered, seed};
use crate::locate::store_at;
use crate::patient::Patient;
use crate::{Archive, Shelf, format};
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::ObjectStoreScheme;
use redoubt_types::{BaseName, JournalName, Offset};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

/// The behaviour of the mock store.
#[derive(Clone, Copy, Debug)]
struct Ways {
    /// The upload and download rate, in bytes per second.
    rate: usize,
    /// The store stops reading an upload after this many bytes.
    taken_max: usize,
    condition: Condition,
}

/// How the store treats `If-None-Match`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Kept,
    PassedOver,
    Refused,
}

const GOOD: Ways = Ways {
    rate: usize::MAX,
    taken_max: usize::MAX,
    condition: Condition::Kept,
};

/// The bytes that the store reads or writes at a time.
const CHUNK: usize = 64 * 1024;

type Objects = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

/// Starts a mock store and returns an archive in it. The client times out after `patience` of silence, and expects at least `line_min`
/// bytes per second.
async fn store(ways: Ways, patience: Duration, line_min: usize) -> Shelf {
    let socket = TcpSocket::new_v4().unwrap();
    // A small buffer keeps the operating system from accepting bytes ahead of the store.
    socket.set_recv_buffer_size(CHUNK as u32).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(16).unwrap();
    let port = listener.local_addr().unwrap().port();
    let objects = Objects::default();
    tokio::spawn(async move {
        while let Ok((conn, _)) = listener.accept().await {
            tokio::spawn(serve(conn, objects.clone(), ways));
        }
    });
    let variables = [
        ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}")),
        ("AWS_ALLOW_HTTP", "true".to_owned()),
        ("AWS_ACCESS_KEY_ID", "anybody".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "anything".to_owned()),
        ("AWS_REGION", "us-east-1".to_owned()),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value));
    let patient = Patient {
        answer_max: patience,
        sending_max: patience,
        line_min,
    };
    let url = "s3://bucket".parse().unwrap();
    let store = store_at(&url, &ObjectStoreScheme::AmazonS3, variables.into(), patient).unwrap();
    Archive::within(store).of(cluster(), &JournalName::default())
}

async fn pace(ways: Ways, bytes: usize) {
    let due = Duration::from_secs_f64(bytes as f64 / ways.rate as f64);
    if due > Duration::from_millis(1) {
        tokio::time::sleep(due).await;
    }
}

/// Answers requests in order until the connection closes.
async fn serve(conn: TcpStream, objects: Objects, ways: Ways) -> Option<()> {
    let mut conn = BufReader::new(conn);
    loop {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(conn.read_u8().await.ok()?);
        }
        let head = String::from_utf8(head).ok()?;
        let (method, rest) = head.split_once(' ')?;
        let name = rest.split_once(' ')?.0.to_owned();
        let header = |name: &str| {
            let lines = head.lines().filter_map(|line| line.split_once(": "));
            let found = lines.into_iter().find(|(of, _)| of.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.to_owned())
        };
        let len: usize = header("content-length").and_then(|n| n.parse().ok()).unwrap_or(0);
        let mut body = Vec::with_capacity(len);
        while body.len() < len {
            if body.len() > ways.taken_max {
                std::future::pending::<()>().await;
            }
            let mut chunk = vec![0; CHUNK.min(len - body.len())];
            conn.read_exact(&mut chunk).await.ok()?;
            pace(ways, chunk.len()).await;
            body.extend(chunk);
        }
        let condition = header("if-none-match").map(|_| ways.condition);
        let (status, more, body) = {
            let mut objects = objects.lock().unwrap();
            match (method, objects.get(&name)) {
                ("PUT", _) if condition == Some(Condition::Refused) => {
                    ("400 Bad Request", String::new(), Vec::new())
                }
                ("PUT", Some(_)) if condition == Some(Condition::Kept) => {
                    ("412 Precondition Failed", String::new(), Vec::new())
                }
                ("PUT", _) => {
                    objects.insert(name, body);
                    ("200 OK", String::new(), Vec::new())
                }
                (_, Some(object)) => {
                    let range = header("range").unwrap();
                    let (from, to) = range.strip_prefix("bytes=")?.split_once('-')?;
                    let (from, size) = (from.parse::<usize>().ok()?, object.len());
                    let to = to.parse::<usize>().ok()?.min(size - 1);
                    let more = format!("Content-Range: bytes {from}-{to}/{size}\r\n");
                    ("206 Partial Content", more, object[from..=to].to_vec())
                }
                _ => ("404 Not Found", String::new(), Vec::new()),
            }
        };
        let head = format!(
            "HTTP/1.1 {status}\r\nETag: \"x\"\r\nLast-Modified: Sat, 19 Dec 2026 00:00:00 GMT\r\n{more}Content-Length: {}\r\n\r\n",
            body.len()
        );
        conn.write_all(head.as_bytes()).await.ok()?;
        for chunk in body.chunks(CHUNK) {
            conn.write_all(chunk).await.ok()?;
            pace(ways, chunk.len()).await;
        }
    }
}

/// Returns a large object with invalid content.
fn large() -> [Bytes; 2] {
    [vec![7; 9 << 20].into(), vec![8; 9 << 20].into()]
}

#[tokio::test]
async fn a_request_may_take_as_long_as_its_line_needs() {
    let (patience, begun) = (Duration::from_secs(2), Instant::now());
    let ways = Ways {
        rate: 6 << 20,
        ..GOOD
    };
    let shelf = store(ways, patience, 1 << 20).await;
    assert!(shelf.put_span(Offset::ZERO, &large(), Put::Once).await.unwrap());
    assert!(begun.elapsed() > patience, "it was too quick to show anything");
    let begun = Instant::now();
    // The object is invalid. The reader finds that out only after it has read all of it, in several requests.
    let read = tokio::time::timeout(SOON, shelf.stretch(Offset::ZERO, Offset::ZERO))
        .await
        .unwrap();
    assert!(matches!(read, Err(e) if e.is_damage()));
    assert!(begun.elapsed() > patience, "it was too quick to show anything");
}

#[tokio::test]
async fn a_store_that_takes_nothing_more_is_given_up() {
    let ways = Ways {
        taken_max: 1 << 20,
        ..GOOD
    };
    let shelf = store(ways, Duration::from_millis(500), 64 << 20).await;
    let put = tokio::time::timeout(SOON, shelf.put_span(Offset::ZERO, &large(), Put::Once)).await;
    let error = put.unwrap().unwrap_err();
    assert!(
        format!("{error:?}").contains("were not taken within"),
        "{error:?}"
    );
}

#[tokio::test]
async fn it_is_found_out_whether_a_store_overwrites_what_is_there() {
    for condition in [Condition::Kept, Condition::PassedOver, Condition::Refused] {
        let shelf = store(Ways { condition, ..GOOD }, SOON, 1 << 20).await;
        for _ in 0..2 {
            let can = shelf.can_put_once().await.unwrap();
            assert_eq!(can, condition == Condition::Kept, "{condition:?}");
        }
    }
}

#[tokio::test]
async fn what_was_put_is_read() {
    let shelf = store(GOOD, SOON, 1 << 20).await;
    let (span, sealed) = gathered(&entries(&seed(30)));
    let object = format::seal_span(&span, sealed);
    assert!(shelf.put_span(Offset::ZERO, &object, Put::Once).await.unwrap());
    assert!(!shelf.put_span(Offset::ZERO, &object, Put::Once).await.unwrap());
    assert_eq!(shelf.span(Offset::ZERO).await.unwrap(), span);
    assert_eq!(
        shelf.stretch(Offset::ZERO, span.end.at).await.unwrap().end(),
        span.end.at
    );
    let missing = BaseName {
        at: Offset::ZERO,
        checksum: 1,
    };
    let read = shelf.rdb(&missing, 0).await;
    let read = match read {
        Ok(chunks) => chunks.try_collect::<Vec<_>>().await.map(drop),
        Err(e) => Err(e),
    };
    assert!(matches!(read, Err(e) if e.is_not_found()));
}
