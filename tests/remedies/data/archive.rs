//! An archive that can't be written, or is late.

use super::{send_to_master, write_file};
use crate::deployment::{Deployment, Mode, Problem, SOON};
use redoubt_tests::sharded::CellOptions;
use redoubt_tests::{ensure, eventually};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const FAILS: &str = "archive_fails";
const ACCESS_KEY: &str = "the-right-key";

/// Waits for the directory of the only journal in the archive `root`.
async fn journal_dir(root: &Path, journal: &str) -> PathBuf {
    eventually("an archive", SOON, || async {
        let cluster = std::fs::read_dir(root)
            .ok()
            .and_then(|mut clusters| clusters.next()?.ok());
        let dir = cluster.ok_or("it is empty")?.path().join(journal);
        ensure(dir.join("once").exists(), "it was not tried").map(|()| dir)
    })
    .await
}

async fn archive_elsewhere(deployment: &mut Deployment, problem: &Problem, place: &Path) {
    let replay = &mut deployment.cells[0].replay;
    replay.set_flag(&format!("--{}", problem.quoted("archive")), place.display());
    replay.restart().await;
}

#[tokio::test]
#[ignore = "waits for the replay's trials"]
async fn a_directory_that_takes_no_writes_or_no_settings_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let mut deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    // Not even root can write below a file.
    let root = write_file(&dir, "archive", "");
    let replay = &mut deployment.cells[0].replay;
    replay.set_flag("--archive", &root);
    replay.restart().await;
    let started = Instant::now();
    let problem = deployment.wait_for(FAILS, "the archive can't be written").await;
    println!("the directory was named after {:?}", started.elapsed());
    problem.advises("write that directory");
    std::fs::remove_file(&root).unwrap();
    deployment.wait_until_well().await;

    let settings = journal_dir(Path::new(&root), &deployment.journal)
        .await
        .join("settings");
    let _unless_missing = std::fs::remove_dir_all(&settings);
    std::fs::write(&settings, "").unwrap();
    send_to_master(&deployment, "", "ACL SETUSER reader on >secret +get").await;
    let problem = deployment
        .wait_for(FAILS, "users and parameters are not archived")
        .await;
    let other = dir.path().join("other");
    archive_elsewhere(&mut deployment, &problem, &other).await;
    deployment.wait_until_well().await;

    // No upload is due, so only the trial can notice this.
    journal_dir(&other, &deployment.journal).await;
    std::fs::rename(&other, dir.path().join("gone")).unwrap();
    std::fs::write(&other, "").unwrap();
    let started = Instant::now();
    deployment.wait_for(FAILS, "the archive can't be written").await;
    println!("the lost directory was named after {:?}", started.elapsed());
}

/// Answers one request as an empty S3 bucket that accepts only [`ACCESS_KEY`]. An upload of the stream gets no answer.
async fn answer(conn: TcpStream, has_probe: Arc<AtomicBool>) -> std::io::Result<()> {
    let (mut conn, mut head) = (BufReader::new(conn), String::new());
    while !head.ends_with("\r\n\r\n") && conn.read_line(&mut head).await? > 0 {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    conn.read_exact(&mut vec![0; length.unwrap_or(0)]).await?;
    let request = head.lines().next().unwrap_or_default();
    let (status, body) = match () {
        () if !head.contains(ACCESS_KEY) => ("403 Forbidden", "InvalidAccessKeyId"),
        () if request.starts_with("GET") => ("200 OK", "<ListBucketResult></ListBucketResult>"),
        () if request.contains("/stream/") => return conn.read_to_end(&mut Vec::new()).await.map(drop),
        () if request.contains("/once") && has_probe.swap(true, Ordering::Relaxed) => {
            ("412 Precondition Failed", "")
        }
        () => ("200 OK", ""),
    };
    let length = body.len();
    let reply = format!(
        "HTTP/1.1 {status}\r\nETag: \"1\"\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    conn.write_all(reply.as_bytes()).await
}

#[tokio::test]
#[ignore = "an archive is late only after a minute"]
async fn wrong_credentials_and_a_hanging_upload_are_named() {
    let store = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", store.local_addr().unwrap());
    tokio::spawn(async move {
        let has_probe = Arc::default();
        while let Ok((conn, _)) = store.accept().await {
            tokio::spawn(answer(conn, Arc::clone(&has_probe)));
        }
    });
    let mut deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    let replay = &mut deployment.cells[0].replay;
    let variables = [
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        // A hanging upload would otherwise fail before the archive is late.
        ("AWS_READ_TIMEOUT", "10m"),
        ("AWS_REGION", "us-east-1"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ACCESS_KEY_ID", "a-wrong-key"),
    ];
    replay
        .env
        .extend(variables.map(|(name, value)| (name, value.to_owned())));
    replay.set_flag("--archive", "s3://backups/redis");
    replay.set_flag("--archive-every", "1s");
    replay.restart().await;
    let started = Instant::now();
    let problem = deployment.wait_for(FAILS, "403").await;
    println!("the credentials were named after {:?}", started.elapsed());
    let replay = &mut deployment.cells[0].replay;
    let (name, key) = replay.env.last_mut().unwrap();
    problem.advises(name);
    ACCESS_KEY.clone_into(key);
    replay.restart().await;
    deployment.wait_until_well().await;

    send_to_master(&deployment, "", "SET k v").await;
    let problem = deployment
        .wait_within(Duration::from_secs(120), "archive_late", "lacks writes")
        .await;
    let dir = tempfile::tempdir().unwrap();
    archive_elsewhere(&mut deployment, &problem, dir.path()).await;
    let stream = journal_dir(dir.path(), &deployment.journal).await.join("stream");
    eventually("an upload", SOON, || async { ensure(stream.exists(), "none") }).await;
    deployment.wait_until_well().await;
}
