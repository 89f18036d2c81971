//! Limits and counts the connected clients.

use super::budget::{Budget, Charge};
use super::presence::{Presence, Present};
use super::seats::Seat;
use redoubt_types::limits::REPLY_BYTES_MAX;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One client's slot under the limit. It moves with the client from task to task, until the client leaves.
#[derive(Debug)]
pub(super) struct Permit {
    _place: OwnedSemaphorePermit,
    _seat: Seat,
    /// Counts the client in the session that serves it, if any.
    present: Option<Present>,
    /// The memory that the client's replies use.
    pub(super) charge: Charge,
}

impl Permit {
    /// Counts the client in the session that owns `presence`.
    pub(super) fn enter(&mut self, presence: &Presence) {
        self.present.get_or_insert_with(|| presence.enter());
    }
}

/// The limit on connected clients: each client takes one slot. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Places {
    free: Arc<Semaphore>,
    all: u32,
    budget: Arc<Budget>,
}

impl Places {
    /// Creates a limit of `clients_max` clients.
    pub fn new(clients_max: usize) -> Self {
        let all = u32::try_from(clients_max).unwrap_or(u32::MAX);
        Places {
            free: Arc::new(Semaphore::new(all as usize)),
            all,
            budget: Budget::new(REPLY_BYTES_MAX),
        }
    }

    /// Sets the memory budget for the replies of all clients.
    #[must_use]
    pub fn with_reply_bytes_max(self, bytes_max: usize) -> Self {
        let budget = Budget::new(bytes_max);
        Places { budget, ..self }
    }

    /// Returns the bytes of replies that count against the memory budget.
    pub fn reply_bytes(&self) -> u64 {
        self.budget.used() as u64
    }

    /// Returns the number of connected clients.
    pub fn taken(&self) -> u64 {
        u64::from(self.all).saturating_sub(self.free.available_permits() as u64)
    }

    /// Takes a slot, if one is free.
    pub(super) fn take(&self, seat: Seat) -> Option<Permit> {
        let place = self.free.clone().try_acquire_owned().ok()?;
        Some(Permit {
            _place: place,
            _seat: seat,
            present: None,
            charge: Charge::new(Arc::clone(&self.budget)),
        })
    }

    /// Waits until every client is gone.
    pub(super) async fn all_left(&self) {
        let _all = self.free.acquire_many(self.all).await;
    }
}
