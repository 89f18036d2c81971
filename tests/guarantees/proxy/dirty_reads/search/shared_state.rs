//! Holds the state that all clients share during a *hunt*, a randomized search for dirty reads. Checks each read against that state.
//!
//! A *register* is a key, or several keys that are always written together. Only one client writes a register, and the register's states
//! are numbered: version 1, 2, 3, … The *floor* is the latest version that was acknowledged or read. A register's history is linearizable
//! if, and only if, every read returns a version within two bounds. The lower bound is the floor at the time when the read began. The upper
//! bound is the last version that was sent.
//!
//! A writer that loses its connection does not know the outcome of its last writes, which may still be executed later. So the writer
//! abandons its registers and continues with new ones. Readers sometimes still read an abandoned register. Its version may increase, but
//! must never decrease.

use super::shapes::{Claim, Shape};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use tokio::sync::Notify;

/// One register.
#[derive(Debug)]
pub struct Register {
    /// The register's number, which appears in its key names.
    pub id: usize,
    /// The register's data type and write pattern.
    pub shape: Shape,
    /// The register's own databases, if it has any: see [`Shape::databases`].
    pub dbs: [u64; 2],
    issued: AtomicU64,
    acked: AtomicU64,
    floor: AtomicU64,
}

impl Register {
    /// Returns the name of the register's key `part`.
    pub fn key(&self, part: &str) -> String {
        format!("hunt:{}:{part}", self.id)
    }

    /// Records that all versions up to `n` are about to be sent.
    pub fn issue(&self, n: u64) {
        self.issued.fetch_max(n, Ordering::SeqCst);
    }

    /// Records that version `n` was acknowledged.
    pub fn ack(&self, n: u64) {
        self.acked.fetch_max(n, Ordering::SeqCst);
        self.floor.fetch_max(n, Ordering::SeqCst);
    }

    /// Returns the latest version that any client knows to be durable.
    pub fn floor(&self) -> u64 {
        self.floor.load(Ordering::SeqCst)
    }

    /// Returns the latest version that was acknowledged to its writer.
    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::SeqCst)
    }

    /// Returns the latest version that was sent.
    pub fn issued(&self) -> u64 {
        self.issued.load(Ordering::SeqCst)
    }

    /// Checks one read. `claim` is what the reply says about the register, such as its version or its length. `floor_before` is the floor
    /// at the time when the read began. Raises the floor to the earliest version that fits the claim, and returns that version.
    ///
    /// # Errors
    /// When no version from `floor_before` up to the last sent version fits the claim.
    pub fn check_read(&self, claim: Claim, floor_before: u64) -> Result<u64, String> {
        let issued = self.issued();
        let found = match claim {
            Claim::Is(n) if n > issued => {
                return Err(format!(
                    "version {n} was seen before it was written ({issued} is the last)"
                ));
            }
            Claim::Is(n) if n < floor_before => None,
            Claim::Is(n) => Some(n).filter(|n| !self.shape.is_absent(*n)),
            other => (floor_before..=issued.min(floor_before + super::shapes::PERIOD_MAX))
                .find(|n| self.shape.fits(other, *n)),
        };
        let n = found.ok_or_else(|| {
            format!("it shows {claim:?}, although version {floor_before} was known before (and {issued} is the last that was sent)")
        })?;
        self.floor.fetch_max(n, Ordering::SeqCst);
        Ok(n)
    }
}

/// The state that all clients share.
#[derive(Debug, Default)]
pub struct SharedState {
    registers: RwLock<Vec<Arc<Register>>>,
    /// The numbers of the registers that are currently written.
    current: RwLock<Vec<usize>>,
    databases: AtomicU64,
    /// The numbers of the registers that were written last: index 0 by a calm writer, and index 1 by a busy writer. A calm writer pauses
    /// between its writes, and a busy writer does not.
    last_written: [AtomicU64; 2],
    written: [Notify; 2],
    stop: AtomicBool,
    failure: Mutex<Option<String>>,
    /// Locked while the master is at `maxmemory`. A writer shares the lock while a refusal could leave half of its writes.
    pub memory: tokio::sync::RwLock<()>,
    /// The number of read commands that got a reply.
    pub reads: AtomicU64,
    /// The number of register versions that those replies showed.
    pub versions_shown: AtomicU64,
    /// The number of messages and notifications received.
    pub messages: AtomicU64,
    /// The number of acknowledged versions.
    pub writes: AtomicU64,
    /// The number of closed connections.
    pub closed: AtomicU64,
    /// The register number and version of each key whose expiry was announced to a client.
    pub ended: Mutex<std::collections::BTreeSet<(usize, u64)>>,
}

impl SharedState {
    /// Returns the state before any register exists.
    pub fn new() -> SharedState {
        SharedState {
            // Databases 0 and 1 are shared.
            databases: AtomicU64::new(2),
            ..SharedState::default()
        }
    }

    /// Creates a register. If `old` is given, the new register replaces it among the current registers.
    pub fn open_register(&self, shape: Shape, old: Option<&Register>) -> Arc<Register> {
        let count = shape.databases();
        let db = self.databases.fetch_add(count, Ordering::SeqCst);
        assert!(db + count <= super::DATABASES, "no databases are left");
        let mut registers = self.registers.write().unwrap();
        let id = registers.len();
        let register = Arc::new(Register {
            id,
            shape,
            dbs: [db, db + count.saturating_sub(1)],
            issued: AtomicU64::new(0),
            acked: AtomicU64::new(0),
            floor: AtomicU64::new(0),
        });
        registers.push(Arc::clone(&register));
        let mut current = self.current.write().unwrap();
        let place = old.and_then(|old| current.iter().position(|id| *id == old.id));
        match place {
            Some(place) => current[place] = id,
            None => current.push(id),
        }
        register
    }

    /// Returns the register with this number, if it exists.
    pub fn register(&self, id: usize) -> Option<Arc<Register>> {
        self.registers.read().unwrap().get(id).cloned()
    }

    /// Returns all registers, including abandoned ones.
    pub fn all(&self) -> Vec<Arc<Register>> {
        self.registers.read().unwrap().clone()
    }

    /// Returns the registers that are currently written.
    pub fn current(&self) -> Vec<Arc<Register>> {
        let registers = self.registers.read().unwrap();
        self.current
            .read()
            .unwrap()
            .iter()
            .map(|id| Arc::clone(&registers[*id]))
            .collect()
    }

    /// Announces that a write to `register` is in flight. `is_busy_writer` says whether a busy writer sent it.
    pub fn announce_write(&self, register: &Register, is_busy_writer: bool) {
        self.last_written[usize::from(is_busy_writer)].store(register.id as u64, Ordering::SeqCst);
        self.written[usize::from(is_busy_writer)].notify_waiters();
    }

    /// Waits until a write is announced, and returns the register of that write. If `is_busy_writer` is true, only the writes of busy
    /// writers count. Otherwise only the writes of the other writers count. This function is cancel-safe.
    pub async fn next_write(&self, is_busy_writer: bool) -> Option<Arc<Register>> {
        self.written[usize::from(is_busy_writer)].notified().await;
        self.register(self.last_written[usize::from(is_busy_writer)].load(Ordering::SeqCst) as usize)
    }

    /// Records a failure and stops all clients. Only the first failure is kept.
    pub fn fail(&self, reason: String) {
        self.failure.lock().unwrap().get_or_insert(reason);
        self.stop_clients();
    }

    /// Returns the first failure, if there was one.
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().unwrap().clone()
    }

    /// Asks all clients to stop.
    pub fn stop_clients(&self) {
        self.stop.store(true, Ordering::SeqCst);
        // Wake the clients that wait for a write.
        self.written.iter().for_each(Notify::notify_waiters);
    }

    /// Whether the clients must stop.
    pub fn ended(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }
}

/// Increments a counter.
pub fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

#[test]
fn a_read_older_than_the_floor_or_newer_than_sent_is_rejected() {
    let state = SharedState::new();
    let register = state.open_register(Shape::List, None);
    register.issue(20);
    register.ack(9);
    assert_eq!(register.check_read(Claim::Is(12), register.floor()), Ok(12));
    assert_eq!(register.floor(), 12);
    for wrong in [Claim::Is(11), Claim::Is(21), Claim::Is(16)] {
        assert!(register.check_read(wrong, 12).is_err(), "{wrong:?}");
    }
    // After version 12, the list has seven elements at 15, is empty at 16, and has two elements at 18. It next has seven at 23.
    assert_eq!(register.check_read(Claim::Len(7), 12), Ok(15));
    assert_eq!(register.check_read(Claim::Absent, 12), Ok(16));
    assert_eq!(register.check_read(Claim::Len(2), 16), Ok(18));
    assert!(register.check_read(Claim::Len(7), 18).is_err());
    assert!(register.check_read(Claim::Absent, 18).is_err());
}
