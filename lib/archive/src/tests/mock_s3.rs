//! A mock store on loopback that implements enough of S3 to write and read an object. A test can make it slow or faulty.

use super::{DEADLINE, PutPolicy, cluster, entries, gathered, in_time, seed};
use crate::format::Extras;
use crate::timeouts::TimeoutConnector;
use crate::url::store_at;
use crate::{Archive, ArchiveError, JournalArchive, format};
use ConditionalPut::{Honoured, Ignored, Refused};
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::ObjectStoreScheme;
use redoubt_env::planted::assert_catches;
use redoubt_types::{BaseName, JournalName, Offset};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

/// The behaviour of the mock store.
#[derive(Clone, Copy, Debug)]
struct StoreBehaviour {
    /// The upload and download rate, in bytes per second.
    rate: usize,
    /// The store stops reading an upload after this many bytes.
    upload_bytes_max: usize,
    condition: ConditionalPut,
    /// The store refuses each upload because of another operation on the object.
    has_conflict: bool,
    /// The store refuses this many of its first requests, with this status and error code.
    refusals: (usize, &'static str, &'static str),
    /// The store refuses an upload without a checksum header, as Amazon does with Object Lock.
    needs_checksum: bool,
}

/// How the store treats `If-None-Match`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConditionalPut {
    Honoured,
    Ignored,
    Refused,
}

const GOOD: StoreBehaviour = StoreBehaviour {
    rate: usize::MAX,
    upload_bytes_max: usize::MAX,
    condition: Honoured,
    has_conflict: false,
    refusals: (0, "", ""),
    needs_checksum: false,
};

/// The bytes that the store reads or writes at a time.
const CHUNK: usize = 64 * 1024;

type Objects = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

/// Starts a mock store, and returns the variables that lead to it.
fn start(behaviour: StoreBehaviour) -> Vec<(String, String)> {
    let socket = TcpSocket::new_v4().unwrap();
    // With a large receive buffer, the operating system would accept many bytes before the store reads them.
    socket.set_recv_buffer_size(CHUNK as u32).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(16).unwrap();
    let port = listener.local_addr().unwrap().port();
    let (objects, requests) = (Objects::default(), Arc::<AtomicUsize>::default());
    tokio::spawn(async move {
        while let Ok((conn, _)) = listener.accept().await {
            tokio::spawn(serve(conn, objects.clone(), requests.clone(), behaviour));
        }
    });
    variables(port)
}

fn variables(port: u16) -> Vec<(String, String)> {
    let variables = [
        ("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}")),
        ("AWS_ALLOW_HTTP", "true".to_owned()),
        ("AWS_ACCESS_KEY_ID", "anybody".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "anything".to_owned()),
        ("AWS_REGION", "us-east-1".to_owned()),
    ];
    variables.map(|(name, value)| (name.to_owned(), value)).into()
}

/// Starts a mock store and returns an archive in it. The client times out if the store is silent for `timeout`. It expects a rate of at
/// least `bytes_per_second_min`.
fn store(behaviour: StoreBehaviour, timeout: Duration, bytes_per_second_min: usize) -> JournalArchive {
    connect(start(behaviour), timeout, bytes_per_second_min)
}

/// The client repeats no request.
fn connect(
    variables: Vec<(String, String)>,
    timeout: Duration,
    bytes_per_second_min: usize,
) -> JournalArchive {
    let connector = TimeoutConnector {
        retries_max: 0,
        silence_max: timeout,
        upload_grace: timeout,
        bytes_per_second_min,
    };
    let url = "s3://bucket".parse().unwrap();
    let store = store_at(&url, &ObjectStoreScheme::AmazonS3, variables, connector).unwrap();
    Archive::in_store(store).journal_archive(cluster(), &JournalName::default())
}

async fn throttle(behaviour: StoreBehaviour, bytes: usize) {
    let due = Duration::from_secs_f64(bytes as f64 / behaviour.rate as f64);
    if due > Duration::from_millis(1) {
        tokio::time::sleep(due).await;
    }
}

/// Answers requests in order until the connection closes.
async fn serve(
    conn: TcpStream,
    objects: Objects,
    requests: Arc<AtomicUsize>,
    behaviour: StoreBehaviour,
) -> Option<()> {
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
            let mut lines = head.lines().filter_map(|line| line.split_once(": "));
            let found = lines.find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.to_owned())
        };
        let len: usize = header("content-length").and_then(|n| n.parse().ok()).unwrap_or(0);
        let mut body = Vec::with_capacity(len);
        while body.len() < len {
            if body.len() > behaviour.upload_bytes_max {
                std::future::pending::<()>().await;
            }
            let mut chunk = vec![0; CHUNK.min(len - body.len())];
            conn.read_exact(&mut chunk).await.ok()?;
            throttle(behaviour, chunk.len()).await;
            body.extend(chunk);
        }
        let condition = header("if-none-match").map(|_| behaviour.condition);
        let (count, status, code) = behaviour.refusals;
        let empty = |status| (status, String::new(), Vec::new());
        let (status, extra_headers, body) = {
            let mut objects = objects.lock().unwrap();
            match (method, objects.get(&name)) {
                _ if requests.fetch_add(1, Ordering::Relaxed) < count => (
                    status,
                    String::new(),
                    format!("<Error><Code>{code}</Code></Error>").into_bytes(),
                ),
                ("PUT", _) if behaviour.needs_checksum && header("x-amz-checksum-sha256").is_none() => {
                    empty("400 Bad Request")
                }
                ("PUT", _) if behaviour.has_conflict => empty("409 Conflict"),
                ("PUT", _) if condition == Some(Refused) => empty("400 Bad Request"),
                ("PUT", Some(_)) if condition == Some(Honoured) => empty("412 Precondition Failed"),
                ("PUT", _) => {
                    objects.insert(name, body);
                    empty("200 OK")
                }
                (_, Some(object)) => {
                    let range = header("range").unwrap();
                    let (from, to) = range.strip_prefix("bytes=")?.split_once('-')?;
                    let (from, size) = (from.parse::<usize>().ok()?, object.len());
                    let to = to.parse::<usize>().ok()?.min(size - 1);
                    let extra_headers = format!("Content-Range: bytes {from}-{to}/{size}\r\n");
                    ("206 Partial Content", extra_headers, object[from..=to].to_vec())
                }
                _ => empty("404 Not Found"),
            }
        };
        let head = format!(
            "HTTP/1.1 {status}\r\nETag: \"x\"\r\nLast-Modified: Sat, 19 Dec 2026 00:00:00 GMT\r\n{extra_headers}Content-Length: {}\r\n\r\n",
            body.len()
        );
        conn.write_all(head.as_bytes()).await.ok()?;
        for chunk in body.chunks(CHUNK) {
            conn.write_all(chunk).await.ok()?;
            throttle(behaviour, chunk.len()).await;
        }
    }
}

/// Creates the archive's first object. Returns `false` if that object already exists.
async fn create(archive: &JournalArchive, object: &[Bytes]) -> Result<bool, ArchiveError> {
    archive
        .put_span(Offset::ZERO, object, PutPolicy::CreateOnly)
        .await
}

/// Returns a large object with invalid content.
fn large() -> [Bytes; 2] {
    [vec![7; 9 << 20].into(), vec![8; 9 << 20].into()]
}

#[tokio::test]
async fn a_request_may_take_as_long_as_a_slow_connection_needs() {
    let (timeout, began) = (Duration::from_secs(2), Instant::now());
    let behaviour = StoreBehaviour {
        rate: 6 << 20,
        ..GOOD
    };
    let archive = store(behaviour, timeout, 1 << 20);
    assert!(create(&archive, &large()).await.unwrap());
    assert!(began.elapsed() > timeout, "it was too quick to show anything");
    let began = Instant::now();
    // The object is invalid. The reader finds that out only after it has read all of it, in several requests.
    let read = in_time(archive.read_chunk(Offset::ZERO, Offset::ZERO)).await;
    assert!(matches!(read, Err(e) if e.is_damage()));
    assert!(began.elapsed() > timeout, "it was too quick to show anything");
}

#[tokio::test]
async fn a_stalled_upload_times_out() {
    let behaviour = StoreBehaviour {
        upload_bytes_max: 1 << 20,
        ..GOOD
    };
    let archive = store(behaviour, Duration::from_millis(500), 64 << 20);
    // The product's own limits are longer than `DEADLINE`.
    let created = tokio::time::timeout(DEADLINE, create(&archive, &large())).await;
    let error = created.unwrap().unwrap_err().to_string();
    assert!(
        error.contains("the store is slow") && error.contains("did not accept"),
        "{error}"
    );
}

#[tokio::test]
async fn support_for_conditional_writes_is_detected() {
    for condition in [Honoured, Ignored, Refused] {
        let archive = store(StoreBehaviour { condition, ..GOOD }, DEADLINE, 1 << 20);
        for _ in 0..2 {
            let is_supported = archive.can_put_once().await.unwrap();
            assert_eq!(is_supported, condition == Honoured, "{condition:?}");
        }
    }
}

#[tokio::test]
async fn an_upload_that_a_conflict_prevents_is_a_failure() {
    let behaviour = StoreBehaviour {
        has_conflict: true,
        ..GOOD
    };
    let archive = store(behaviour, DEADLINE, 1 << 20);
    let piece = archive
        .put_piece(Offset::ZERO, 1, (Offset::ZERO, Bytes::new()))
        .await;
    assert!(matches!(piece, Err(error) if format!("{error:?}").contains("409")));
}

#[tokio::test]
async fn a_written_object_can_be_read_back() {
    let archive = store(GOOD, DEADLINE, 1 << 20);
    let (span, sealed) = gathered(&entries(&seed(30)));
    let object = format::seal_span(&span, &Extras::default(), sealed);
    assert!(create(&archive, &object).await.unwrap());
    assert!(!create(&archive, &object).await.unwrap());
    assert_eq!(archive.span(Offset::ZERO).await.unwrap(), span);
    let chunk = archive.read_chunk(Offset::ZERO, span.end.at).await.unwrap();
    assert_eq!(chunk.end(), span.end.at);
    let missing = BaseName {
        at: Offset::ZERO,
        checksum: 1,
    };
    let read = archive.rdb(&missing, 0).await;
    let read = match read {
        Ok(chunks) => chunks.try_collect::<Vec<_>>().await.map(drop),
        Err(e) => Err(e),
    };
    assert!(matches!(read, Err(e) if e.is_not_found()));
}

#[test]
fn catches_a_failure_that_counts_as_a_lack_of_conditional_writes() {
    assert_catches(
        "an_outage_is_not_taken_for_a_lack_of_conditional_writes",
        "outage_means_no_conditional_writes",
    );
}

#[tokio::test]
async fn an_outage_is_not_taken_for_a_lack_of_conditional_writes() {
    for refusals in [
        (1, "503 Service Unavailable", "XMinioServerNotInitialized"),
        (1, "403 Forbidden", "AccessDenied"),
    ] {
        let archive = store(StoreBehaviour { refusals, ..GOOD }, DEADLINE, 1 << 20);
        assert!(archive.can_put_once().await.unwrap_or(true), "{refusals:?}");
        assert!(archive.can_put_once().await.unwrap());
    }
}

#[test]
fn catches_uploads_without_a_checksum() {
    assert_catches(
        "a_bucket_with_object_lock_gets_checksums",
        "uploads_lack_checksums",
    );
}

#[tokio::test]
async fn a_bucket_with_object_lock_gets_checksums() {
    let variables = start(StoreBehaviour {
        needs_checksum: true,
        ..GOOD
    });
    let place = Archive::at_with("s3://bucket", &variables).unwrap();
    let archive = place.journal_archive(cluster(), &JournalName::default());
    assert!(archive.can_put_once().await.unwrap());
    assert!(create(&archive, &[Bytes::from_static(b"x")]).await.unwrap());
}

#[tokio::test]
async fn an_error_names_its_kind_and_keeps_the_stores_message() {
    for (status, code, kind) in [
        ("403 Forbidden", "InvalidAccessKeyId", "access is denied"),
        ("400 Bad Request", "ExpiredToken", "access is denied"),
        (
            "507 Insufficient Storage",
            "XMinioStorageFull",
            "the store is full",
        ),
        ("403 Forbidden", "QuotaExceeded", "the store is full"),
        ("503 Service Unavailable", "SlowDown", "the store is slow"),
        (
            "501 Not Implemented",
            "NotImplemented",
            "the request is unsupported",
        ),
        ("502 Bad Gateway", "BadGateway", "the store is unreachable"),
        ("404 Not Found", "NoSuchBucket", "the store is unreachable"),
    ] {
        let refusals = (usize::MAX, status, code);
        let archive = store(StoreBehaviour { refusals, ..GOOD }, DEADLINE, 1 << 20);
        for error in [
            archive.try_write().await.unwrap_err(),
            archive.spans(None).await.unwrap_err(),
        ] {
            let text = error.to_string();
            assert!(
                text.contains(kind) && text.contains(code) && !error.is_damage(),
                "{text}"
            );
        }
    }
    // This port is taken, and nothing listens at it.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let archive = connect(variables(closed.local_addr().unwrap().port()), DEADLINE, 1 << 20);
    let text = archive.try_write().await.unwrap_err().to_string();
    assert!(
        text.contains("the store is unreachable (Connection refused"),
        "{text}"
    );
}
