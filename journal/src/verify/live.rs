//! Checks the data of a running node. The check first rereads every file. It then reads the journal as a reader would, up to an offset that
//! the caller gives, and recomputes the journal's *chain*, the running checksum of the stream.

use crate::copy::JournalCopy;
use crate::tail::{Cursor, TailEvent};
use crate::workers::{self, TimeSlice};
use redoubt_types::{BootTime, Chain, Offset, payload_crc};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long the check waits for the node to reach the offset that the caller gave.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// After a failed read, the check waits this long for the node's state to show that the log was trimmed. The next constant says how often
/// the check polls that state.
const TRIM_TIMEOUT: Duration = Duration::from_secs(5);
const TRIM_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between progress reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A report from a check. `Read` comes repeatedly, and `Damage` and `Unchecked` come once for each finding. `Chain` comes last, unless the
/// journal could not be read up to the offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The progress of the check.
    Read {
        /// The bytes read so far.
        bytes: u64,
        /// The estimated total.
        of: u64,
    },
    /// A sentence that describes damage. The node repairs it automatically.
    Damage(String),
    /// A sentence that says what could not be checked.
    Unchecked(String),
    /// The journal's chain up to the offset, computed from this node's disk.
    Chain(Chain),
}

/// Checks `copy` up to journal offset `until`, and sends reports to `found`. Stops if that channel closes.
pub async fn live(copy: Arc<JournalCopy>, until: Offset, found: mpsc::Sender<Found>) {
    let measured = copy.clone();
    let log_bytes = workers::run(copy.env(), move || measured.log_bytes().unwrap_or_default()).await;
    let mut check = LiveCheck {
        reported_at: copy.env().now(),
        bytes: 0,
        total_bytes: log_bytes.unwrap_or_default() + until.get(),
        copy,
        reports: found,
    };
    if let Err(e) = check.check_files().await {
        check.send_report(Found::Unchecked(e)).await;
    }
    let chain_result = match check.compute_chain(until).await {
        Ok(chain) => Found::Chain(chain),
        Err(found) => found,
    };
    let (bytes, of) = (check.bytes, check.total_bytes);
    check.send_report(Found::Read { bytes, of }).await;
    check.send_report(chain_result).await;
}

struct LiveCheck {
    copy: Arc<JournalCopy>,
    reports: mpsc::Sender<Found>,
    bytes: u64,
    total_bytes: u64,
    reported_at: BootTime,
}

impl LiveCheck {
    /// Sends a report. If the receiver is gone, the report is dropped and the next step ends the check.
    async fn send_report(&self, found: Found) {
        let _ = self.reports.send(found).await;
    }

    async fn add_progress(&mut self, bytes: u64) {
        self.bytes += bytes;
        let now = self.copy.env().now();
        if now.since(self.reported_at) >= REPORT_INTERVAL {
            self.reported_at = now;
            let (bytes, of) = (self.bytes, self.total_bytes);
            self.send_report(Found::Read { bytes, of }).await;
        }
    }

    /// Reads every file, on a worker.
    async fn check_files(&mut self) -> Result<(), String> {
        let (read, mut reads) = mpsc::channel(16);
        let copy = self.copy.clone();
        let check = move || copy.check(&mut |bytes| redoubt_env::blocking::send(&read, bytes));
        let done = workers::run(self.copy.env(), check);
        while let Some(bytes) = reads.recv().await {
            self.add_progress(bytes).await;
            if self.reports.is_closed() {
                return Ok(());
            }
        }
        let checked = done.await.map_err(|e| format!("the files can't be read: {e}"))?;
        for rot in checked.rot {
            let path = rot.path.display();
            self.send_report(Found::Damage(format!("{path} is damaged at byte {}", rot.offset)))
                .await;
        }
        for name in checked.mended {
            let message =
                format!("one of the two copies in {name} was damaged, and was restored from the other");
            self.send_report(Found::Damage(message)).await;
        }
        for why in checked.unchecked {
            self.send_report(Found::Unchecked(why)).await;
        }
        Ok(())
    }

    /// Reads the journal up to `until` as an ordinary reader does, and computes the journal's chain.
    async fn compute_chain(&mut self, until: Offset) -> Result<Chain, Found> {
        let mut progress = self.copy.progress();
        let reached = async { progress.wait_for(|p| p.tail >= until).await.is_ok() };
        if !matches!(self.copy.env().timeout(CATCH_UP_TIMEOUT, reached).await, Ok(true)) {
            let tail = self.copy.progress().borrow().tail;
            return Err(Found::Unchecked(format!(
                "the node has reached only offset {tail}, so its copy can't be checked up to offset {until}"
            )));
        }
        // Start at the log's beginning. The trimmed part can't be read, so trust the base that covers it.
        loop {
            let (from, chain) = self.copy.begins_at();
            if from > until {
                return Err(Found::Unchecked(format!(
                    "the editlogs up to offset {until} were trimmed during the check: run it again"
                )));
            }
            match self.extend_chain(from, chain, until).await {
                Err(Found::Unchecked(_)) if self.is_trimmed_beyond(from).await => {}
                chain_result => return chain_result,
            }
        }
    }

    /// Whether the log was trimmed beyond `from`, which would explain a failed read. A trim removes records before the node's state shows
    /// the log's new beginning, so this function waits up to `TRIM_TIMEOUT` for the state to change.
    async fn is_trimmed_beyond(&self, from: Offset) -> bool {
        let env = self.copy.env();
        let trimmed = async {
            while self.copy.begins_at().0 <= from {
                env.sleep(TRIM_POLL_INTERVAL).await;
            }
        };
        !self.reports.is_closed() && env.timeout(TRIM_TIMEOUT, trimmed).await.is_ok()
    }

    /// Extends `chain` over the journal from `at` to `until`.
    async fn extend_chain(
        &mut self,
        mut at: Offset,
        mut chain: Chain,
        until: Offset,
    ) -> Result<Chain, Found> {
        let opened = Cursor::open(self.copy.clone(), at, true).await;
        let (mut cursor, ..) = opened.map_err(|e| Found::Unchecked(e.to_string()))?;
        let mut slice = TimeSlice::new(self.copy.env());
        while at < until {
            slice.yield_if_used_up().await;
            let entry = match cursor.next().await {
                Ok(TailEvent::Entry(_, entry)) => entry,
                Ok(_) => continue,
                Err(e) if e.is_damage() => return Err(Found::Damage(e.to_string())),
                Err(e) => return Err(Found::Unchecked(e.to_string())),
            };
            if (entry.start, entry.chain) != (at, chain) || payload_crc(&entry.payload) != entry.payload_crc {
                return Err(Found::Damage(format!(
                    "the journal's entry at offset {at} has a wrong offset or checksum"
                )));
            }
            chain = entry.chain.extend(&entry.payload);
            at = entry.end();
            self.add_progress(entry.payload.len() as u64).await;
            if self.reports.is_closed() {
                return Err(Found::Unchecked(
                    "the check was cancelled, because its caller disconnected".to_owned(),
                ));
            }
        }
        if at != until {
            return Err(Found::Damage(format!(
                "a journal entry ends at offset {at}, but should end at offset {until}"
            )));
        }
        Ok(chain)
    }
}
