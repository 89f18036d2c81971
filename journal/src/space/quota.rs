//! Tracks a journal's use of its quota. The leader enforces the quota alone, by its own disk and clock. The nodes need not agree, because a
//! quota only refuses or delays proposals.

use crate::base::BaseStore;
use crate::raft::ProposeError;
use crate::raft::state_machine::StateMachine;
use crate::storage::Storage;
use crate::workers;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_types::{BootTime, Offset, Quota};
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// The size of a burst, expressed as time at the rate quota. For example, with a quota of 1000 bytes per second, a journal that was idle
/// may append 250 bytes without waiting.
const BURST: Duration = Duration::from_millis(250);
/// The pause between two measurements of the disk use is this many times as long as the last measurement took. A measurement can be slow,
/// because a long log has thousands of files.
const MEASURE_PAUSE_FACTOR: u32 = 50;
/// The longest pause between two measurements of the disk use.
const MEASURE_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A journal's quota, and how much of the quota is used. This type does no I/O.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// The limits.
    pub quota: Quota,
    /// Appends that had to wait for the rate quota.
    pub throttled: u64,
    /// The size of the editlogs on this node, as last measured.
    pub editlogs_bytes: u64,
    /// The size of the editlogs and bases, as last measured.
    measured_bytes: u64,
    /// The offset that the journal's stream had reached at the start of the last measurement. This offset also counts the bytes of an
    /// unfinished transaction.
    measured_end: Option<Offset>,
    tail: Offset,
    measure_at: BootTime,
    /// The time at which all appends proposed so far would be finished, if they ran at exactly the quota's rate.
    rate_due_at: BootTime,
}

impl Usage {
    /// Bytes of editlogs and bases on this node.
    pub fn disk_bytes(&self) -> u64 {
        let added = self.measured_end.and_then(|end| self.tail.since(end));
        self.measured_bytes.saturating_add(added.unwrap_or(0))
    }

    /// Returns the usage that the journal will have when the stream reaches `tail`. With this value, the quota check for an append also
    /// counts the earlier appends that are still in flight.
    pub(crate) fn with_tail(self, tail: Offset) -> Usage {
        Usage { tail, ..self }
    }

    /// Refuses data once the disk quota is reached. Leases and bases are never refused, because the journal needs a new base to free space.
    pub(crate) fn admits_data(&self) -> Result<(), ProposeError> {
        match self.quota.disk_bytes {
            Some(bytes) if self.disk_bytes() >= bytes => Err(ProposeError::OverQuota { bytes }),
            _ => Ok(()),
        }
    }

    /// Whether the journal has used half of the space that the quota leaves after the newest base. For example, with a quota of 100 and a
    /// base of 20, this is true from a total use of 60. The other half is for the writes that arrive during a compaction.
    pub(crate) fn is_short(&self, base_bytes: u64) -> bool {
        self.quota
            .disk_bytes
            .is_some_and(|quota| self.disk_bytes() >= quota.midpoint(base_bytes))
    }

    /// How long the next append must wait.
    fn delay(&self, now: BootTime) -> Duration {
        self.rate_due_at.since(now).saturating_sub(BURST)
    }

    /// Counts an append against the rate.
    pub(crate) fn record_append(&mut self, bytes: u64, now: BootTime) {
        if let Some(rate) = self.quota.bytes_per_second {
            let duration = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / rate.max(1));
            self.rate_due_at = self.rate_due_at.max(now).plus(duration);
        }
    }
}

/// Measures a journal's use of its quota, and delays appends that exceed the rate.
pub(crate) struct QuotaMeter {
    pub(crate) env: Env,
    pub(crate) machine: StateMachine,
    pub(crate) storage: Storage,
    pub(crate) bases: BaseStore,
    pub(crate) usage: Mutex<Usage>,
}

impl QuotaMeter {
    /// Returns the journal's quota, and how much of the quota is used.
    pub(crate) fn usage(&self) -> MutexGuard<'_, Usage> {
        let mut usage = lock(&self.usage);
        usage.tail = self.machine.progress().borrow().tail;
        usage
    }

    /// Waits until the rate quota allows another append.
    pub(crate) async fn throttle(&self) {
        let delay = self.usage().delay(self.env.now());
        if !delay.is_zero() {
            self.usage().throttled += 1;
            self.env.sleep(delay).await;
        }
    }

    /// Measures the journal's disk use, if a measurement is due or writes are waiting for space.
    pub(crate) async fn measure_disk(&self) -> io::Result<()> {
        let (before, began) = (*self.usage(), self.env.now());
        if began < before.measure_at && before.admits_data().is_ok() {
            return Ok(());
        }
        let end = self.machine.state().admission.position().pending_end;
        let editlogs = self.editlogs_bytes().await?;
        let bytes = editlogs + self.bases_bytes();
        let pause = self.env.now().since(began) * MEASURE_PAUSE_FACTOR;
        let mut usage = self.usage();
        (usage.editlogs_bytes, usage.measured_bytes) = (editlogs, bytes);
        usage.measured_end = Some(end);
        usage.measure_at = began.plus(pause.min(MEASURE_PAUSE_MAX));
        match usage.quota.disk_bytes {
            Some(quota) if before.measured_bytes < quota && quota <= bytes => {
                tracing::warn!(
                    bytes,
                    quota,
                    "the disk quota is reached, so writes wait. Check that this journal can compact, or \
                         raise its quota with `redoubt journal quota`"
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// The total size of this node's complete bases.
    pub(crate) fn bases_bytes(&self) -> u64 {
        self.bases.held().borrow().iter().map(|base| base.bytes).sum()
    }

    /// Returns the total size of the log's files, without blocking the runtime.
    ///
    /// # Errors
    /// When the files can't be listed.
    pub(crate) async fn editlogs_bytes(&self) -> io::Result<u64> {
        let storage = self.storage.clone();
        workers::run(&self.env, move || storage.bytes()).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(disk_bytes: Option<u64>, bytes_per_second: Option<u64>) -> Usage {
        Usage {
            quota: Quota {
                disk_bytes,
                bytes_per_second,
            },
            ..Usage::default()
        }
    }

    #[test]
    fn a_writer_gets_its_rate_and_one_burst_however_long_it_was_idle() {
        let mut usage = usage(None, Some(1000));
        let began = BootTime::new(Duration::from_secs(3600));
        let mut now = began;
        for _ in 0..100 {
            usage.record_append(100, now);
            now = now.plus(usage.delay(now));
        }
        assert_eq!(now.since(began), Duration::from_secs(10) - BURST);
    }

    #[test]
    fn space_is_short_before_data_is_refused() {
        let mut usage = Usage {
            measured_end: Some(Offset::ZERO),
            ..usage(Some(100), None)
        };
        for (bytes, is_short, admits) in [
            (59, false, true),
            (1, true, true),
            (39, true, true),
            (1, true, false),
        ] {
            usage = usage.with_tail(usage.tail.advance(bytes));
            assert_eq!(
                (usage.is_short(20), usage.admits_data().is_ok()),
                (is_short, admits)
            );
        }
    }
}
