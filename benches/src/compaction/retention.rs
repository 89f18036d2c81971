//! Measures the time from the deletion of a value until no file of any node contains it.

use super::report::Report;
use crate::bases::poll_until;
use futures_util::future::try_join_all;
use redoubt_env::Env;
use redoubt_tests::{Cell, NodeSet, connect, exec};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(super) const COLUMNS: &str = "journal | other writes | gone after, s | limit, s | reached";
const NAMED_JOURNAL: &str = "shop";
const SEARCH_EVERY: Duration = Duration::from_secs(1);
const TRICKLE_EVERY: Duration = Duration::from_millis(100);

/// A random value. A server can't compress it, so an RDB contains it unchanged.
type Marker = [u8; 32];
/// A file that contains the marker, and the marker's position in it.
type Location = (PathBuf, u64);

pub(super) async fn run(retain_seconds: u32, report: &mut Report) -> Result<(), String> {
    let flags = format!("--retain-seconds {retain_seconds}");
    let (quiet, busy) = tokio::join!(NodeSet::start(&flags), NodeSet::start(&flags));
    let mut cases = Vec::new();
    for (nodes, has_trickle) in [(&quiet, false), (&busy, true)] {
        nodes.create(&[NAMED_JOURNAL]).await;
        cases.extend(["default", NAMED_JOURNAL].map(|journal| (nodes, journal, has_trickle)));
    }
    let limit = Duration::from_secs(retain_seconds.into()) * 2;
    let timeout = limit * 2;
    let report = &std::cell::RefCell::new(report);
    let rows = cases.into_iter().map(|(nodes, journal, has_trickle)| async move {
        let gone = measure(nodes, journal, has_trickle, timeout).await?;
        let cells = vec![
            journal.to_owned(),
            String::from(if has_trickle { "10 a second" } else { "none" }),
            gone.map_or(format!("> {}", timeout.as_secs()), |gone| {
                format!("{:.1}", gone.as_secs_f64())
            }),
            limit.as_secs().to_string(),
        ];
        report
            .borrow_mut()
            .add(cells, gone.is_some_and(|gone| gone <= limit));
        Ok::<(), String>(())
    });
    try_join_all(rows).await.map(drop)
}

/// Writes and deletes a marker. Returns the time until it is gone, or `None` after `timeout`.
async fn measure(
    nodes: &NodeSet,
    journal: &str,
    has_trickle: bool,
    timeout: Duration,
) -> Result<Option<Duration>, String> {
    let cell = Cell::start(nodes, journal).await;
    cell.wait_until_serving().await;
    let mut conn = connect(cell.port).await;
    let marker: Marker = Env::real().random_bytes();
    exec(&mut conn, ("SET", "secret", &marker[..])).await;
    for node in 0..3 {
        let find = async || search(nodes.data_dir(node), marker).await.ok().flatten();
        poll_until("the value on a node's disk", find).await?;
    }
    exec(&mut conn, ("DEL", "secret")).await;
    let deleted = Instant::now();
    let trickle = async {
        loop {
            exec(&mut conn, ("INCR", "counter")).await;
            tokio::time::sleep(TRICKLE_EVERY).await;
        }
    };
    tokio::select! {
        biased;
        () = wait_until_gone(nodes.dir(), marker) => Ok(Some(deleted.elapsed())),
        () = tokio::time::sleep(timeout) => Ok(None),
        () = trickle, if has_trickle => Ok(None),
    }
}

/// Waits until no file below `dir` contains `marker`. Searches all files only when the marker has left its last known location.
async fn wait_until_gone(dir: &Path, marker: Marker) {
    let mut known: Option<Location> = None;
    loop {
        if !known.as_ref().is_some_and(|location| holds(location, marker)) {
            match search(dir.to_owned(), marker).await {
                Ok(None) => return,
                // A node may rename or remove a file during the search. That search fails, and the next round repeats it.
                found => known = found.ok().flatten(),
            }
        }
        tokio::time::sleep(SEARCH_EVERY).await;
    }
}

fn holds((path, at): &Location, marker: Marker) -> bool {
    let mut found = Marker::default();
    let read = std::fs::File::open(path).and_then(|file| file.read_exact_at(&mut found, *at));
    read.is_ok() && found == marker
}

async fn search(dir: PathBuf, marker: Marker) -> io::Result<Option<Location>> {
    let searched = tokio::task::spawn_blocking(move || search_files(&dir, &marker));
    searched.await.expect("the search ends")
}

fn search_files(path: &Path, marker: &[u8]) -> io::Result<Option<Location>> {
    if !path.is_dir() {
        let at = memchr::memmem::find(&std::fs::read(path)?, marker);
        return Ok(at.map(|at| (path.to_owned(), at as u64)));
    }
    for entry in std::fs::read_dir(path)? {
        if let Some(location) = search_files(&entry?.path(), marker)? {
            return Ok(Some(location));
        }
    }
    Ok(None)
}
