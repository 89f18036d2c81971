//! Passes a service's log lines to a thread that writes them, so that a full pipe or a frozen file system stops only that thread.
//!
//! A caller waits briefly until its line is written. So a working log has each line before the service acts on it, and a kill loses none.
//! The waits have a small budget, and nobody waits for a write that already hangs. If the queue is full, lines are dropped and counted.
#![expect(
    clippy::disallowed_methods,
    reason = "the log starts before any `Env`, and a simulation has its own log"
)]

use redoubt_env::blocking::{Condvar, lock};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

/// The queue drops a line that would take it beyond this size. An empty queue takes any line.
const QUEUED_BYTES_MAX: usize = 256 * 1024;
/// The longest wait for one line, and the largest budget.
const WAIT_MAX: Duration = Duration::from_millis(50);
/// The budget grows by one part in this many of the time that passes.
const WAIT_SHARE: u32 = 20;
/// The longest wait for the last lines before an exit, or after a panic.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

pub(super) struct Queue {
    state: Mutex<State>,
    line_queued: Condvar,
    line_written: Condvar,
}

struct State {
    lines: VecDeque<Line>,
    bytes: usize,
    /// The numbers of lines that have entered the queue, and that the thread has finished.
    queued: u64,
    finished: u64,
    writing_since: Option<Instant>,
    /// How long the callers may still wait, as of `budget_at`.
    budget: Duration,
    budget_at: Instant,
}

struct Line {
    text: Vec<u8>,
    /// The number of lines that were dropped right after this one.
    dropped_after: u64,
}

impl Queue {
    /// Starts the thread that writes to `output`. It runs until the process ends.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Queue>> {
        let queue = Arc::new(Queue {
            state: Mutex::new(State {
                lines: VecDeque::new(),
                bytes: 0,
                queued: 0,
                finished: 0,
                writing_since: None,
                budget: WAIT_MAX,
                budget_at: Instant::now(),
            }),
            line_queued: Condvar::new(),
            line_written: Condvar::new(),
        });
        let (thread, shared) = (std::thread::Builder::new(), Arc::clone(&queue));
        thread
            .name("log".to_owned())
            .spawn(move || shared.write_lines(output))?;
        Ok(queue)
    }

    /// Queues or drops one line, with its line break.
    pub(super) fn push(&self, text: &[u8]) {
        let mut state = lock(&self.state);
        let is_full = state.bytes + text.len() > QUEUED_BYTES_MAX;
        if let Some(last) = state.lines.back_mut().filter(|_| is_full) {
            last.dropped_after += 1;
            return;
        }
        state.lines.push_back(Line {
            text: text.to_vec(),
            dropped_after: 0,
        });
        state.bytes += text.len();
        state.queued += 1;
        let now = Instant::now();
        let budget = WAIT_MAX.min(state.budget + now.duration_since(state.budget_at) / WAIT_SHARE);
        (state.budget, state.budget_at) = (budget, now);
        drop(state);
        self.line_queued.notify_one();
        self.wait_for_queued_lines(budget);
        let mut state = lock(&self.state);
        state.budget = state.budget.saturating_sub(now.elapsed());
    }

    /// Waits until a working log has all queued lines.
    pub(super) fn flush(&self) {
        self.wait_for_queued_lines(FLUSH_WAIT_MAX);
    }

    /// The time that the current write has already taken counts towards `at_most`.
    fn wait_for_queued_lines(&self, at_most: Duration) {
        let state = lock(&self.state);
        let (queued, taken) = (state.queued, state.writing_since.map(|since| since.elapsed()));
        drop(state);
        let left = at_most.saturating_sub(taken.unwrap_or_default());
        drop(
            self.line_written
                .wait_while(&self.state, left, |state| state.finished < queued),
        );
    }

    fn write_lines(&self, mut output: impl Write) {
        let mut lost = 0;
        loop {
            let Some(line) = self.take_line() else { continue };
            lost += u64::from(output.write_all(&line.text).is_err()) + line.dropped_after;
            if lost > 0 && output.write_all(loss_notice(lost).as_bytes()).is_ok() {
                lost = 0;
            }
            let mut state = lock(&self.state);
            state.finished += 1;
            state.writing_since = None;
            drop(state);
            self.line_written.notify_all();
        }
    }

    /// Waits for the next line. Returns `None` after an hour without one.
    fn take_line(&self) -> Option<Line> {
        let hour = Duration::from_secs(3600);
        let (mut state, _) = self
            .line_queued
            .wait_while(&self.state, hour, |state| state.lines.is_empty());
        let line = state.lines.pop_front()?;
        state.bytes -= line.text.len();
        state.writing_since = Some(Instant::now());
        Some(line)
    }
}

/// The thread can't use `tracing` for this line, because the queue may still be full.
fn loss_notice(lines: u64) -> String {
    format!(
        "{}  WARN redoubt_config::log: the log has lost {lines} lines, because standard error did not take them. Check the \
         program or the disk that receives this log\n",
        humantime::format_rfc3339_micros(SystemTime::now())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log that hangs while a test holds its lock, and fails while it is `None`.
    #[derive(Clone)]
    struct Output {
        text: Arc<Mutex<Option<Vec<u8>>>>,
        write_time: Duration,
    }

    impl Write for Output {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            std::thread::sleep(self.write_time);
            let mut text = lock(&self.text);
            text.as_mut().ok_or(io::ErrorKind::StorageFull)?.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn start(write_time: Duration) -> (Arc<Queue>, Output) {
        let text = Arc::new(Mutex::new(Some(Vec::new())));
        let output = Output { text, write_time };
        (Queue::start(output.clone()).unwrap(), output)
    }

    fn wait_until_idle(queue: &Queue) {
        let is_busy = |state: &mut State| state.finished < state.queued;
        let (_state, is_late) = queue
            .line_written
            .wait_while(&queue.state, Duration::from_secs(60), is_busy);
        assert!(!is_late);
    }

    fn text_of(output: &Output) -> String {
        String::from_utf8(lock(&output.text).clone().unwrap()).unwrap()
    }

    #[test]
    fn a_blocked_log_drops_lines_and_says_how_many() {
        let (queue, output) = start(Duration::ZERO);
        let blocked = lock(&output.text);
        for number in 0..1000 {
            queue.push(format!("{number:1023}\n").as_bytes());
            while lock(&queue.state).writing_since.is_none() {
                std::thread::yield_now();
            }
        }
        queue.flush();
        assert!(lock(&queue.state).bytes <= QUEUED_BYTES_MAX);
        drop(blocked);
        wait_until_idle(&queue);
        let text = text_of(&output);
        let (kept, notice) = text.trim_end().rsplit_once('\n').unwrap();
        let kept = Vec::from_iter(kept.lines().map(|line| line.trim().parse::<usize>().unwrap()));
        assert_eq!(kept, Vec::from_iter(0..kept.len()));
        assert!(
            notice.contains(&format!("lost {} lines", 1000 - kept.len())),
            "{notice}"
        );
    }

    #[test]
    fn a_line_that_the_log_refuses_counts_as_lost() {
        let (queue, output) = start(Duration::ZERO);
        *lock(&output.text) = None;
        queue.push(b"first\n");
        queue.push(b"second\n");
        wait_until_idle(&queue);
        *lock(&output.text) = Some(Vec::new());
        queue.push(b"third\n");
        wait_until_idle(&queue);
        let text = text_of(&output);
        assert!(
            text.starts_with("third\n") && text.contains("lost 2 lines"),
            "{text}"
        );
    }

    #[test]
    fn a_slow_log_does_not_set_the_pace_of_its_service() {
        let (queue, _output) = start(WAIT_MAX / 2);
        (0..20_000).for_each(|_| queue.push(b"\n"));
        let State { queued, finished, .. } = *lock(&queue.state);
        assert!(finished < queued / 5, "{finished} of {queued}");
    }

    #[test]
    fn a_flush_waits_for_a_line_that_its_caller_has_left() {
        let (queue, output) = start(2 * WAIT_MAX);
        let began = Instant::now();
        queue.push(b"last\n");
        queue.flush();
        // A flush gives up on a thread that has stalled.
        assert!(began.elapsed() >= FLUSH_WAIT_MAX || text_of(&output) == "last\n");
    }
}
