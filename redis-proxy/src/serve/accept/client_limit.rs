//! Limits and counts the connected clients.

use super::thread_choice::ThreadSlot;
use crate::serve::forward::reply_budget::{Budget, BudgetShare};
use crate::serve::keep::ending::Visit;
use crate::session::Session;
use crate::session::upstream::client_list::Listing;
use redoubt_env::blocking::lock;
use redoubt_types::limits::REPLY_BYTES_MAX;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// The part of a client's permit that its twins share.
#[derive(Debug)]
struct Slot {
    _slot: OwnedSemaphorePermit,
    _thread_slot: ThreadSlot,
    budget: Arc<Budget>,
    visit: Mutex<Visit>,
}

/// One client's slot under the limit. It moves with the client from task to task, until the client leaves.
#[derive(Debug)]
pub(crate) struct ClientPermit {
    slot: Arc<Slot>,
    /// Keeps the client included in the client count of the session that serves it. `None` if no session serves the client.
    session_guard: Option<watch::Receiver<()>>,
    /// The memory that the client's replies use.
    pub(crate) charge: BudgetShare,
    /// Keeps the client in `CLIENT LIST`, while a session serves it.
    pub(crate) listing: Option<Listing>,
}

impl ClientPermit {
    fn new(slot: Arc<Slot>) -> Self {
        ClientPermit {
            charge: BudgetShare::new(Arc::clone(&slot.budget)),
            slot,
            session_guard: None,
            listing: None,
        }
    }

    /// Returns a second permit for the same slot. The task that lends out the client's connection holds one, and the borrower the other.
    pub(super) fn twin(&self) -> Self {
        ClientPermit::new(Arc::clone(&self.slot))
    }

    /// Returns the record that the borrower of the client's connection fills in.
    pub(crate) fn visit(&self) -> MutexGuard<'_, Visit> {
        lock(&self.slot.visit)
    }

    pub(super) fn take_visit(&self) -> Visit {
        std::mem::take(&mut self.visit())
    }

    /// Counts the client among the session's clients, unless it is already counted. Returns `false` if a handover has begun, which may no
    /// longer wait for this client. The client must then run no command.
    #[must_use]
    pub(crate) fn enter(&mut self, session: &Arc<Session>) -> bool {
        if self.session_guard.is_none() {
            // A handover closes the session first and counts the clients second. So this order makes one of the two notice the other.
            let guard = session.clients.subscribe();
            self.session_guard = session.is_open().then_some(guard);
            self.visit().session = Some(Arc::clone(session));
        }
        self.session_guard.is_some()
    }

    /// Lets a handover go on without waiting for this client.
    pub(crate) fn leave_session(&mut self) {
        (self.session_guard, self.listing) = (None, None);
    }

    /// Changes the client's entry in the session's list, if it has one.
    pub(crate) fn update_listing(&self, update: impl FnOnce(&Listing)) {
        if let Some(listing) = &self.listing {
            update(listing);
        }
    }

    /// Whether `CLIENT KILL` has named the client.
    pub(crate) fn is_killed(&self) -> bool {
        self.listing.as_ref().is_some_and(Listing::is_killed)
    }
}

/// The limit on connected clients: each client takes one slot. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientLimit {
    free: Arc<Semaphore>,
    clients_total: u32,
    budget: Arc<Budget>,
}

impl ClientLimit {
    /// Creates a limit of `clients_max` clients.
    pub fn new(clients_max: usize) -> Self {
        let clients_total = u32::try_from(clients_max).unwrap_or(u32::MAX);
        ClientLimit {
            free: Arc::new(Semaphore::new(clients_total as usize)),
            clients_total,
            budget: Budget::new(REPLY_BYTES_MAX),
        }
    }

    /// Sets the memory budget for the replies of all clients.
    #[must_use]
    pub fn with_reply_bytes_max(self, bytes_max: usize) -> Self {
        let budget = Budget::new(bytes_max);
        ClientLimit { budget, ..self }
    }

    /// Returns the bytes of replies that count against the memory budget.
    pub(crate) fn reply_bytes(&self) -> u64 {
        self.budget.used() as u64
    }

    /// Returns the number of connected clients.
    pub fn taken(&self) -> u64 {
        u64::from(self.clients_total).saturating_sub(self.free.available_permits() as u64)
    }

    /// Whether the next client would be refused.
    pub(crate) fn is_reached(&self) -> bool {
        self.free.available_permits() == 0
    }

    /// Takes a slot, if one is free.
    pub(crate) fn try_admit(&self, thread_slot: ThreadSlot) -> Option<ClientPermit> {
        let slot = self.free.clone().try_acquire_owned().ok()?;
        Some(ClientPermit::new(Arc::new(Slot {
            _slot: slot,
            _thread_slot: thread_slot,
            budget: Arc::clone(&self.budget),
            visit: Mutex::default(),
        })))
    }

    /// Returns a new client's share of the memory for replies.
    pub(crate) fn share(&self) -> BudgetShare {
        BudgetShare::new(Arc::clone(&self.budget))
    }

    /// Waits until every client is gone.
    pub(crate) async fn wait_until_empty(&self) {
        let _all = self.free.acquire_many(self.clients_total).await;
    }
}
