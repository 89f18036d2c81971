//! Acquires the operator's lease, and gives its holder access to the store.

use crate::image::{RESERVED_PREFIX, encode};
use crate::writer::{Commit, Writer};
use crate::{Change, Entries, Reader, StoreError, journal_name};
use redoubt_client::{Client, Grant, WriterError};
use redoubt_env::{Env, Task};
use redoubt_types::{HolderId, Quota};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// How long each step of taking the lease waits for a quorum.
const STEP_DEADLINE: Duration = Duration::from_secs(5);
/// How often a waiting operator asks for the lease.
const CLAIM_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of commits in the queue. Further callers wait until the queue has space.
const QUEUED_MAX: usize = 64;

/// The operator's lease, which gives the right to write to the store. Dropping this value stops the renewals.
///
/// A lease that expires is not lost at once. If no other operator has taken the lease, the next renewal makes it valid again. So the lease
/// survives an election among the nodes.
///
/// Before the holder sends a request to another system, it must check [`Lease::is_valid`], unless that system itself rejects requests with
/// an outdated epoch.
pub struct Lease {
    writer: Arc<Writer>,
    commits: mpsc::Sender<Commit>,
    epoch: u64,
    _tasks: [Task<()>; 2],
}

impl Lease {
    /// Takes the lease and loads the entries. It first creates the journal if necessary, and waits for as long as another operator holds
    /// the lease. `nodes` may be a client of any journal on the nodes, and `env` must reach the nodes in the same way as that client.
    ///
    /// # Errors
    /// When there is no quorum for some seconds, or the journal holds data that is not this store's. The call is safe to repeat.
    pub async fn acquire(
        env: &Env,
        nodes: &Client,
        name: &str,
        duration: Duration,
    ) -> Result<Lease, StoreError> {
        #[expect(clippy::expect_used, reason = "the number is not zero")]
        let holder = HolderId::new(env.random_nonzero()).expect("a holder id");
        let mut reader = Reader::new(env, nodes);
        let (client, grant) = claim(env, nodes, &mut reader, holder, name, duration).await?;
        let writer = Arc::new(Writer::new(env, client, holder, &grant, duration));
        let renewal_task = env.spawn(Arc::clone(&writer).keep_lease());
        // Read again, because the previous holder may have committed between the last read and the grant.
        if let Err(error) = reader.refresh(STEP_DEADLINE).await {
            writer.release().await;
            return Err(error);
        }
        let image = reader.into_image();
        let (epoch, first) = image.next_epoch(env.wall());
        *writer.image() = image;
        let (commits, queue) = mpsc::channel(QUEUED_MAX);
        let write_task = env.spawn(Arc::clone(&writer).write(queue));
        let lease = Lease {
            writer,
            commits,
            epoch,
            _tasks: [renewal_task, write_task],
        };
        lease.append(&first).await?;
        Ok(lease)
    }

    /// Returns the holder's epoch, which is higher than the epoch of every earlier holder. It is at least the Unix time in milliseconds at
    /// which the lease was taken, so it rises even if the journal was deleted or recovered.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Whether the lease is certainly still valid, by this machine's clock.
    pub fn is_valid(&self) -> bool {
        !self.writer.remaining().is_zero()
    }

    /// The committed entries whose keys begin with `prefix`.
    pub fn entries(&self, prefix: &str) -> Entries {
        let image = self.writer.image();
        let from = image.entries.range(prefix.to_owned()..);
        from.take_while(|(key, _)| key.starts_with(prefix))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    /// Commits the changes atomically and durably. Concurrent calls are allowed. If the future is dropped, the changes may or may not be
    /// committed. They are never committed after the changes of a later call. The call waits while the nodes have no space.
    ///
    /// # Errors
    /// When the lease is lost. The changes may still have been committed.
    ///
    /// # Panics
    /// When a key begins with `redoubt-store:`.
    pub async fn commit(&self, changes: Vec<Change>) -> Result<(), StoreError> {
        for (key, _) in &changes {
            assert!(!key.starts_with(RESERVED_PREFIX), "the key {key} is reserved");
        }
        self.append(&changes).await
    }

    /// Waits until the lease is permanently lost. That happens when another operator takes it, or when it has expired and 5 s of further
    /// attempts have not renewed it.
    pub async fn lost(&self) -> StoreError {
        self.writer.wait_until_lost().await
    }

    /// Releases the lease, and returns within two seconds. If the nodes don't respond, the lease expires instead.
    pub async fn release(&self) {
        self.writer.release().await;
    }

    async fn append(&self, changes: &[Change]) -> Result<(), StoreError> {
        let (done, committed) = oneshot::channel();
        let commit = Commit {
            transaction: encode(changes),
            done,
        };
        match self.commits.send(commit).await.is_ok() && committed.await.is_ok() {
            true => Ok(()),
            false => Err(self.lost().await),
        }
    }
}

/// Becomes the journal's writer. Before every claim, this function reads the journal to check that it belongs to the store. If the journal
/// belonged to a Redis instance, the claim would stop that instance's master from writing.
async fn claim(
    env: &Env,
    nodes: &Client,
    reader: &mut Reader,
    holder: HolderId,
    name: &str,
    duration: Duration,
) -> Result<(Client, Grant), StoreError> {
    loop {
        match reader.refresh(STEP_DEADLINE).await? {
            None => create(nodes).await?,
            Some(client) => match client.acquire(holder, name, duration, STEP_DEADLINE).await {
                Ok(grant) => return Ok((client, grant)),
                Err(WriterError::LeaseHeld { .. } | WriterError::LeaseRenewed) => {}
                Err(error) => return Err(StoreError::cannot("take the lease of", error)),
            },
        }
        env.sleep(CLAIM_INTERVAL).await;
    }
}

async fn create(nodes: &Client) -> Result<(), StoreError> {
    let name = journal_name();
    let why = match nodes.create_journal(&name, Quota::default(), STEP_DEADLINE).await {
        Ok(_existed) => return Ok(()),
        Err(WriterError::Unavailable(why)) => format!("most journal nodes may be down: {why}"),
        Err(error) => error.to_string(),
    };
    Err(StoreError::cannot("create", why))
}
