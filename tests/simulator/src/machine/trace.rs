//! Collects the log lines of all processes in one trace, and computes a digest of the trace and of the network's traffic.

use super::clock;
use super::process::{self, Pid};
use fnv::FnvHasher;
use std::cell::RefCell;
use std::hash::Hasher;
use std::io::{self, Write};
use tokio::sync::oneshot;
use tracing::Span;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// A task that waits until a process has logged some more lines.
struct Watcher {
    watched: Pid,
    lines_left: u64,
    owner: Pid,
    done: oneshot::Sender<()>,
}

#[derive(Default)]
struct Trace {
    digest: FnvHasher,
    is_printed: bool,
    watchers: Vec<Watcher>,
}

thread_local! {
    static TRACE: RefCell<Trace> = RefCell::default();
}

/// Begins to collect the lines that `filter` selects.
pub(crate) fn begin(filter: Targets, is_printed: bool) {
    TRACE.with_borrow_mut(|trace| trace.is_printed = is_printed);
    let lines = tracing_subscriber::fmt::layer().without_time().with_target(false);
    let lines = lines.with_ansi(false).with_writer(|| LineWriter);
    tracing_subscriber::registry().with(filter).with(lines).init();
}

pub(crate) fn digest() -> u64 {
    TRACE.with_borrow(|trace| trace.digest.finish())
}

/// Adds the time and the size of a segment to the digest.
pub(super) fn note_delivery(socket: usize, data: &[u8]) {
    TRACE.with_borrow_mut(|Trace { digest, .. }| {
        digest.write_u64(clock::now().as_nanos() as u64);
        digest.write_usize(socket);
        digest.write_usize(data.len());
    });
}

/// Returns once the process `watched` has logged `lines` more lines. Most important steps of a program log a line.
pub(crate) async fn wait_for_lines(watched: Pid, lines: u64) {
    let (done, has_logged) = oneshot::channel();
    let watcher = Watcher {
        watched,
        lines_left: lines,
        owner: process::current(),
        done,
    };
    TRACE.with_borrow_mut(|trace| trace.watchers.push(watcher));
    drop(has_logged.await);
}

/// Leaves the caller's spans while `run` switches to another simulated thread. All of them share the spans of one real thread.
pub(super) fn outside_spans<T>(run: impl FnOnce() -> T) -> T {
    let mut spans = Vec::new();
    while let Some(span) = Some(Span::current()).filter(|span| !span.is_none()) {
        span.with_subscriber(|(id, subscriber)| subscriber.exit(id));
        spans.push(span);
    }
    let result = run();
    for span in spans.iter().rev() {
        span.with_subscriber(|(id, subscriber)| subscriber.enter(id));
    }
    result
}

/// Receives whole lines.
struct LineWriter;

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let pid = process::current();
        let name = process::with(pid, |process| process.name.clone());
        let (time, text) = (clock::now().as_secs_f64(), String::from_utf8_lossy(line));
        let full_line = format!("{time:10.6} {name:<12} {text}");
        TRACE.with_borrow_mut(|trace| {
            trace.digest.write(full_line.as_bytes());
            let is_due = |watcher: &mut Watcher| {
                watcher.lines_left -= u64::from(watcher.watched == pid);
                watcher.lines_left == 0
            };
            for watcher in trace.watchers.extract_if(.., is_due) {
                let _has_stopped_waiting = watcher.done.send(());
                process::run_soon(watcher.owner);
            }
            match trace.is_printed {
                true => io::stdout().write_all(full_line.as_bytes()),
                false => Ok(()),
            }
        })?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
