//! Keeps the lease of the epoch that this cell was granted: starts its renewals, records it for the next process, and releases it.

use super::epoch_file::{EpochRecorder, PreviousEpoch};
use crate::session::append::lease::LeaseTerms;
use crate::session::append::renewal::LeaseKeeper;
use crate::session::context::CellContext;
use crate::session::limits::RELEASE_LEASE_DEADLINE;
use redoubt_client::{Grant, WriterError};
use redoubt_types::{Epoch, WallTime};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

/// The lease of a cell, across all its epochs.
pub(super) struct CellLease {
    context: Arc<CellContext>,
    /// Renews the lease from the grant of an epoch until the session begins.
    pub(super) keeper: Option<LeaseKeeper>,
    /// The file that records the epoch for the next process.
    epoch_file: EpochRecorder,
    /// Whether clients were served under the last epoch.
    served: bool,
    /// The last epoch that was granted.
    epoch: Option<Epoch>,
    /// The epoch of the dead previous process, until the journal has answered its release. Also the time by which it had stopped serving.
    predecessor: Option<(PreviousEpoch, Option<WallTime>)>,
}

impl CellLease {
    pub(super) fn new(context: Arc<CellContext>) -> Self {
        let epoch_file = EpochRecorder::new(&context.env, &context.config.aside_dir, &context.config.journal);
        CellLease {
            context,
            keeper: None,
            epoch_file,
            served: false,
            epoch: None,
            predecessor: None,
        }
    }

    /// Releases the lease, if this cell holds it. The caller must have stopped serving under it.
    pub(super) async fn release(&mut self, deadline: Duration) {
        let context = &self.context;
        let Some(epoch) = self.epoch else { return };
        let ended = self.served.then(|| context.client.common_time());
        let released = context.client.release(epoch, context.holder, ended, deadline);
        match released.await {
            Ok(()) => {
                tracing::info!(%epoch, "released the writer's lease");
                self.epoch = None;
            }
            Err(error) => {
                tracing::info!(%epoch, %error, "can't release the writer's lease: the next writer waits until it expires")
            }
        }
    }

    /// Releases the lease of the previous proxy process on this machine, if that process died while it held a lease.
    pub(super) async fn release_predecessors(&mut self) {
        let previous = self.epoch_file.open().await;
        self.predecessor = previous.map(|previous| {
            (
                previous,
                previous.served.then(|| self.context.client.common_time()),
            )
        });
        self.release_pending_predecessor().await;
    }

    /// Sends that release, unless the journal has answered it. When all processes start together, the first attempt meets no leader. The
    /// new leader then starts the dead process's lease anew.
    pub(super) async fn release_pending_predecessor(&mut self) {
        let Some((previous, ended)) = self.predecessor.take() else {
            return;
        };
        let (client, epoch, holder) = (&self.context.client, previous.epoch, previous.holder);
        let released = client.release(epoch, holder, ended, RELEASE_LEASE_DEADLINE);
        match released.await {
            Ok(()) => tracing::info!(%epoch, "released the lease of the previous proxy process"),
            Err(WriterError::Unavailable(_)) => {
                tracing::info!(%epoch, "the lease of the previous proxy process is released once the journal answers");
                self.predecessor = Some((previous, ended));
            }
            Err(error) => {
                tracing::debug!(%epoch, %error, "the previous proxy process has no lease to release")
            }
        }
    }

    pub(super) fn start_renewing(&mut self, grant: &Grant) {
        let config = &self.context.config;
        let terms = LeaseTerms {
            duration: config.lease(),
            margin: config.lease_margin(),
            renew_every: config.lease_renew_every(),
        };
        (self.epoch, self.predecessor) = (Some(grant.epoch), None);
        self.write_epoch_file(false);
        let (env, client, holder) = (&self.context.env, &self.context.client, self.context.holder);
        let keeper = LeaseKeeper::start(env, client.clone(), grant.epoch, holder, terms, grant.sent_at);
        self.keeper = Some(keeper);
    }

    /// Records the epoch for the next process on this machine. `served` says whether clients were served under that epoch.
    pub(super) fn write_epoch_file(&mut self, served: bool) {
        self.served = served;
        if let Some(epoch) = self.epoch {
            let holder = self.context.holder;
            self.epoch_file.write(PreviousEpoch {
                epoch,
                holder,
                served,
            });
        }
    }

    /// If this cell holds an epoch, waits until that epoch is fenced. Otherwise waits forever.
    pub(super) async fn fenced(&self) -> String {
        match &self.keeper {
            Some(keeper) => keeper.fenced().await,
            None => pending().await,
        }
    }
}
