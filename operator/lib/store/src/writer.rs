//! Runs the store's background work: it renews the lease, appends commits in order, and compacts. All work ends when the lease is lost.

mod compact;

use crate::StoreError;
use crate::image::Image;
use bytes::Bytes;
use redoubt_client::{AppendError, AppendStart, Appender, Client, Grant};
use redoubt_env::{Env, blocking};
use redoubt_types::limits::{ENTRY_PAYLOAD_BYTES_MAX, RPC_DEADLINE};
use redoubt_types::{BootTime, Epoch, HolderId, ReplId, WallTime};
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

const RENEWALS_PER_LEASE: u32 = 4;
/// The holder treats each lease as shorter by `1 / MARGIN_DIVISOR` of its duration, in case the holder's clock is slower than the leader's.
/// For example, the holder relies on a lease of 10 s for only 9 s.
const MARGIN_DIVISOR: u32 = 10;
/// The minimum time that one node gets to answer a renewal.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// How long the holder keeps trying to renew its lease after the lease has expired. This is long enough for a few Raft elections.
const RENEWAL_GRACE: Duration = Duration::from_secs(5);

/// A transaction that waits to be appended. `done` is dropped if the lease is lost first.
pub(crate) struct Commit {
    pub(crate) transaction: Bytes,
    pub(crate) done: oneshot::Sender<()>,
}

/// The holder's state as the journal's writer, for one epoch.
pub(crate) struct Writer {
    env: Env,
    client: Client,
    replid: ReplId,
    epoch: Epoch,
    holder: HolderId,
    duration: Duration,
    /// When the last successful renewal was sent, or why the lease is lost. An error is final.
    last_renewal: watch::Sender<Result<BootTime, StoreError>>,
    image: Mutex<Image>,
}

impl Writer {
    pub(crate) fn new(
        env: &Env,
        client: Client,
        holder: HolderId,
        grant: &Grant,
        duration: Duration,
    ) -> Self {
        Writer {
            env: env.clone(),
            client,
            replid: grant.lineage.last().replid,
            epoch: grant.epoch,
            holder,
            duration,
            last_renewal: watch::Sender::new(Ok(grant.sent_at)),
            image: Mutex::default(),
        }
    }

    /// The committed content.
    pub(crate) fn image(&self) -> MutexGuard<'_, Image> {
        blocking::lock(&self.image)
    }

    /// How much longer the lease is certainly valid.
    pub(crate) fn remaining(&self) -> Duration {
        match *self.last_renewal.borrow() {
            Ok(sent) => sent
                .plus(self.duration - self.duration / MARGIN_DIVISOR)
                .since(self.env.now()),
            Err(_) => Duration::ZERO,
        }
    }

    pub(crate) async fn wait_until_lost(&self) -> StoreError {
        let mut renewed = self.last_renewal.subscribe();
        loop {
            if let Err(error) = &*renewed.borrow_and_update() {
                return error.clone();
            }
            let _never_closed = renewed.changed().await;
        }
    }

    pub(crate) async fn release(&self) {
        // Invalidate the lease locally first, before another operator can take it.
        self.record_renewal(Err(StoreError::Lost("this operator released it".to_owned())));
        if let Err(error) = self
            .client
            .release(self.epoch, self.holder, None, RPC_DEADLINE)
            .await
        {
            tracing::debug!("can't release the operator's lease, so it will expire: {error}");
        }
    }

    pub(crate) async fn keep_lease(self: Arc<Self>) {
        let attempt_timeout = (self.duration / 3).clamp(ATTEMPT_TIMEOUT_MIN, RPC_DEADLINE);
        self.until_lost(async {
            loop {
                let deadline = self.remaining() + RENEWAL_GRACE;
                let renewed = self
                    .client
                    .renew(self.epoch, self.holder, attempt_timeout, deadline)
                    .await?;
                self.record_renewal(Ok(renewed.sent_at));
                self.env
                    .sleep_until(renewed.sent_at.plus(self.duration / RENEWALS_PER_LEASE))
                    .await;
            }
        })
        .await;
    }

    pub(crate) async fn write(self: Arc<Self>, mut queue: mpsc::Receiver<Commit>) {
        // The image is the local copy of the store's content. The nodes refuse the first append unless the image's offset equals the
        // journal's tail.
        let mut appender = {
            let image = self.image();
            self.client.appender(AppendStart {
                epoch: self.epoch,
                replid: self.replid,
                start: image.offset,
                chain: image.chain,
            })
        };
        let appending = self.until_lost(async {
            while let Some(commit) = queue.recv().await {
                let now = self.env.wall();
                append(&mut appender, &commit.transaction, now).await?;
                self.image().apply(&commit.transaction, now)?;
                let _caller_may_be_gone = commit.done.send(());
            }
            Ok(())
        });
        tokio::select! {
            biased;
            () = appending => {}
            () = compact::run(&self) => {}
        }
    }

    /// Runs `work` until the lease is lost. If `work` fails, the lease counts as lost.
    async fn until_lost(&self, work: impl Future<Output = Result<(), Box<dyn Error + Send + Sync>>>) {
        tokio::select! {
            biased;
            _ = self.wait_until_lost() => {}
            Err(error) = work => self.record_renewal(Err(StoreError::Lost(error.to_string()))),
        }
    }

    fn record_renewal(&self, outcome: Result<BootTime, StoreError>) {
        self.last_renewal.send_modify(|renewed| {
            if renewed.is_ok() {
                *renewed = outcome;
            }
        });
    }
}

/// Appends one transaction, in fragments if it is large, and waits until it is committed.
async fn append(appender: &mut Appender, transaction: &Bytes, now: WallTime) -> Result<(), AppendError> {
    for fragment in transaction.chunks(ENTRY_PAYLOAD_BYTES_MAX) {
        while !appender.has_space() {
            appender.next().await?;
        }
        appender.push(transaction.slice_ref(fragment), now);
    }
    while appender.committed() < appender.end() {
        appender.next().await?;
    }
    Ok(())
}
