//! Collects the log lines of all processes in one trace, and computes a digest of the run.
//!
//! The selected lines don't affect the run. Only Redoubt's lines from the level `info` on count as [steps](steps) and enter the digest,
//! whether they are printed or not. A line's arguments may read a clock, so those readings are forgotten.

use super::steps::{self, Step};
use super::{clock, process};
use fnv::FnvHasher;
use std::cell::RefCell;
use std::hash::Hasher;
use std::io::{self, Write};
use tracing::span::{Attributes, Id};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Span, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

#[derive(Default)]
struct Trace {
    digest: FnvHasher,
    is_printed: bool,
    /// The number of clock readings before the arguments of the current line or span were computed.
    reads: u64,
}

thread_local! {
    static TRACE: RefCell<Trace> = RefCell::default();
}

/// Begins to collect the lines that `filter` selects.
pub(crate) fn begin(filter: Targets, is_printed: bool) {
    TRACE.with_borrow_mut(|trace| trace.is_printed = is_printed);
    let selected = filter.clone();
    let writer = (|| LineWriter).with_filter(move |line| selected.would_enable(line.target(), line.level()));
    let lines = tracing_subscriber::fmt::layer().without_time().with_target(false);
    let lines = lines.with_ansi(false).with_writer(writer);
    tracing_subscriber::registry()
        .with(lines)
        .with(Observer(filter))
        .init();
}

fn is_step(line: &Metadata<'_>) -> bool {
    *line.level() <= Level::INFO && line.target().starts_with("redoubt")
}

/// Sees each line and span before its arguments are computed, and after it is printed.
struct Observer(Targets);

impl Observer {
    fn wants(&self, line: &Metadata<'_>) -> bool {
        is_step(line) || self.0.would_enable(line.target(), line.level())
    }
}

impl<S: Subscriber> Layer<S> for Observer {
    fn register_callsite(&self, line: &'static Metadata<'static>) -> Interest {
        match self.wants(line) {
            true => Interest::sometimes(),
            false => Interest::never(),
        }
    }

    fn enabled(&self, line: &Metadata<'_>, _: Context<'_, S>) -> bool {
        TRACE.with_borrow_mut(|trace| trace.reads = clock::reads());
        self.wants(line)
    }

    fn on_new_span(&self, _: &Attributes<'_>, _: &Id, _: Context<'_, S>) {
        clock::forget_reads_after(TRACE.with_borrow(|trace| trace.reads));
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        clock::forget_reads_after(TRACE.with_borrow(|trace| trace.reads));
        if is_step(event.metadata()) {
            steps::note(Step::LogLine);
            TRACE.with_borrow_mut(|Trace { digest, .. }| {
                digest.write_u64(clock::now().as_nanos() as u64);
                digest.write_u32(process::current().0);
                digest.write(event.metadata().name().as_bytes());
            });
        }
    }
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
        if TRACE.with_borrow(|trace| trace.is_printed) {
            let (time, name) = (clock::now().as_secs_f64(), process::current_name());
            let full_line = format!("{time:10.6} {name:<12} {}", String::from_utf8_lossy(line));
            // The reader of the trace, such as `head`, may have closed the pipe.
            if io::stdout().write_all(full_line.as_bytes()).is_err() {
                super::exit(1);
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
