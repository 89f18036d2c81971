//! Collects the log lines of all processes in one trace, and computes a digest of the trace and of the network's traffic.

use super::steps::{self, Step};
use super::{clock, process};
use fnv::FnvHasher;
use std::cell::RefCell;
use std::hash::Hasher;
use std::io::{self, Write};
use tracing::Span;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

#[derive(Default)]
struct Trace {
    digest: FnvHasher,
    is_printed: bool,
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

/// Adds the arrival time, the socket and the size of a data packet to the digest.
pub(super) fn note_delivery(socket: usize, data: &[u8]) {
    TRACE.with_borrow_mut(|Trace { digest, .. }| {
        digest.write_u64(clock::now().as_nanos() as u64);
        digest.write_usize(socket);
        digest.write_usize(data.len());
    });
}

/// Exits the caller's spans, calls `run`, and enters the spans again. `run` switches to another simulated thread, and all simulated threads
/// share the spans of one real thread.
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
        steps::note(Step::LogLine);
        let name = process::current_name();
        let (time, text) = (clock::now().as_secs_f64(), String::from_utf8_lossy(line));
        let full_line = format!("{time:10.6} {name:<12} {text}");
        TRACE.with_borrow_mut(|trace| {
            trace.digest.write(full_line.as_bytes());
            // The reader of the trace, such as `head`, may have closed the pipe.
            if trace.is_printed && io::stdout().write_all(full_line.as_bytes()).is_err() {
                super::exit(1);
            }
        });
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
