//! Compares the replies to a job queue's clients with the queue's final data. This module is pure.

/// The writes and deliveries of one job queue. Each write pushes its own number.
#[derive(Default)]
pub(crate) struct Ledger {
    /// Whether each write was acknowledged, or `None` if it has no reply.
    writes: Vec<Option<bool>>,
    delivered: Vec<u64>,
}

impl Ledger {
    pub(crate) fn begin_write(&mut self) -> u64 {
        self.writes.push(None);
        self.writes.len() as u64 - 1
    }

    pub(crate) fn end_write(&mut self, number: u64, is_acknowledged: bool) {
        self.writes[number as usize] = Some(is_acknowledged);
    }

    pub(crate) fn note_delivery(&mut self, job: u64) {
        self.delivered.push(job);
    }

    pub(crate) fn has_deliveries(&self) -> bool {
        !self.delivered.is_empty()
    }

    /// Checks that each acknowledged number was delivered or is `stored`, exactly once, and that no other write has left its number.
    pub(crate) fn check(&self, stored: &[u64]) -> Result<(), String> {
        for (number, reply) in (0..).zip(&self.writes) {
            let found = stored.iter().chain(&self.delivered).filter(|it| **it == number);
            let failure = match (reply, found.count()) {
                (Some(true), 1) | (Some(false) | None, 0) => continue,
                (Some(true), 0) => "a planned event loses a job",
                (Some(true), _) => "a write ran twice",
                (Some(false), _) => "a refused write ran",
                (None, _) => "a planned event leaves a write without its reply",
            };
            return Err(format!("{failure}: number {number} of {}", self.writes.len()));
        }
        Ok(())
    }
}
