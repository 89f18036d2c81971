#![allow(unused, missing_docs)] // SKELETON
use redoubt_client::Client;
use redoubt_env::Env;
use std::collections::BTreeMap;
use std::time::Duration;

/// The name of the journal that holds the store.
pub const JOURNAL: &str = "operator";
pub type Entries = BTreeMap<String, String>;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(String);

/// Reads the store without the lease. `nodes` is a client of any journal of the nodes.
pub struct Reader {}
impl Reader {
    pub fn new(env: &Env, nodes: &Client) -> Self {
        todo!()
    }
    /// Everything that was committed before the call. Reads only what is new since the last call. Empty if the journal does not exist. Cancel-safe.
    pub async fn read(&mut self, deadline: Duration) -> Result<&Entries, StoreError> {
        todo!()
    }
}

/// The lease, and the right to write. Send + Sync. Dropping it stops the renewals.
pub struct Lease {}
impl Lease {
    /// Creates the journal if need be, waits for as long as another holds the lease, takes it, loads the entries. An error (no quorum for some seconds) may be retried.
    pub async fn acquire(
        env: &Env,
        nodes: &Client,
        name: &str,
        duration: Duration,
    ) -> Result<Lease, StoreError> {
        todo!()
    }
    pub fn epoch(&self) -> u64 {
        todo!()
    }
    /// Whether the lease is certainly still valid, by this machine's clock.
    pub fn is_valid(&self) -> bool {
        todo!()
    }
    /// The committed entries whose keys begin with `prefix`.
    pub fn entries(&self, prefix: &str) -> Entries {
        todo!()
    }
    /// Sets (Some) and deletes (None) keys atomically, durably. Concurrent calls are fine. An error means that the lease is lost.
    pub async fn commit(&self, changes: Vec<(String, Option<String>)>) -> Result<(), StoreError> {
        todo!()
    }
    /// Resolves, for good, once the lease has run out unrenewed or another holds it.
    pub async fn lost(&self) -> StoreError {
        todo!()
    }
    /// Gives the lease back, within a second or two.
    pub async fn release(&self) {
        todo!()
    }
}
