//! Runs the life cycle of this node's copy of one journal: it opens the copy, serves, closes it for a repair, and opens it again.

use super::{CopyHandle, CopyState, Host, placeholder};
use crate::config::{CopyConfig, NodeError};
use crate::copy::JournalCopy;
use crate::open_copy::OpenCopy;
use crate::repair::{FULL_DISK_PAUSE, Repair};
use crate::storage::{DiskTally, Gap, OpenError};
use crate::{mirror, workers};
use futures_util::FutureExt;
use redoubt_env::blocking::lock;
use redoubt_env::simulation::{self, Fact};
use redoubt_shards::{SlotRecord, split_shard_name};
use redoubt_types::{JournalName, NodeId, RegionRole};
use std::sync::Arc;
use tokio::sync::watch;

/// Why a copy was closed.
enum CloseReason {
    Stopped,
    ForRepair,
    Reverted,
    /// The copy has joined no Raft group, and the journal has a placeholder with this id for the node.
    ToClaim(NodeId),
}

/// A guard that resets the handle's state when it is dropped. Otherwise the old state would keep the copy's directory locked.
struct StateGuard<'a>(&'a CopyHandle);

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        self.0.state.send_replace(CopyState::Opening);
    }
}

struct Lifecycle<'a> {
    host: &'a Host,
    handle: &'a CopyHandle,
    config: CopyConfig,
    disk_counters: DiskTally,
    /// Whether the next job may block the async runtime. This is allowed only at the start, while nothing else runs yet.
    may_block: bool,
    may_claim: bool,
}

/// Runs a copy until its handle is stopped. The caller must run on the journal's thread.
///
/// # Errors
/// When the copy can't be opened, or fails while it runs. This process must not open the copy again, because a failed disk sync must never
/// be retried.
pub(crate) async fn run(host: &Host, handle: &CopyHandle, config: CopyConfig) -> Result<(), NodeError> {
    let mut lifecycle = Lifecycle {
        host,
        handle,
        may_block: config.named.is_none(),
        may_claim: true,
        config,
        disk_counters: DiskTally::default(),
    };
    while !*host.is_reverted.borrow() {
        let Some(copy) = lifecycle.open().await? else {
            return Ok(());
        };
        match lifecycle.serve(copy).await? {
            CloseReason::Stopped => return Ok(()),
            CloseReason::ToClaim(id) => {
                let (dir, number) = (host.config.dir.clone(), handle.number);
                lifecycle.may_claim = false;
                lifecycle
                    .run_blocking(move |copy| placeholder::claim(&dir, number, copy, id))
                    .await?;
            }
            CloseReason::ForRepair | CloseReason::Reverted => {}
        }
    }
    if handle.name.is_default() {
        simulation::reached("a reverted node stays closed");
        tracing::error!(
            "{}. It does not vote or serve any more. Start a node on an empty directory, and run `redoubt member replace {} HOST:PORT`",
            super::reverted::REASON,
            host.config.name
        );
    }
    let _closed = lifecycle.publish(CopyState::Reverted);
    handle.stopping().await;
    Ok(())
}

impl<'a> Lifecycle<'a> {
    fn publish(&self, state: CopyState) -> StateGuard<'a> {
        self.handle.state.send_replace(state);
        StateGuard(self.handle)
    }

    async fn run_blocking<T: Send + 'static>(
        &mut self,
        job: impl FnOnce(&CopyConfig) -> Result<T, NodeError> + Send + 'static,
    ) -> Result<T, NodeError> {
        if std::mem::take(&mut self.may_block) {
            return job(&self.config);
        }
        let (_permit, config) = (self.host.opening.acquire().await, self.config.clone());
        let done = workers::run(&self.host.env, move || job(&config)).await;
        done.map_err(|e| NodeError::Storage(e.to_string()))?
    }

    /// Opens the copy, after a repair if needed. Returns `None` if the handle was stopped first.
    async fn open(&mut self) -> Result<Option<Arc<JournalCopy>>, NodeError> {
        let mut patched = Vec::new();
        loop {
            match self.run_blocking(CopyConfig::open_directory).await {
                Ok(directory) => {
                    self.disk_counters.ranges_repaired += patched.len() as u64;
                    return JournalCopy::start(self.config.clone(), directory).await.map(Some);
                }
                // Repair each position only once. If the first repair did not help, a second one won't help either.
                Err(NodeError::Open(
                    rot @ OpenError::Rot {
                        segment: editlog,
                        position,
                        ..
                    },
                )) if !patched.contains(&(editlog, position)) => {
                    let Some(gaps) = self.repair(rot).await? else {
                        return Ok(None);
                    };
                    patched.extend(gaps.iter().map(Gap::place));
                }
                Err(e) if e.is_for_want_of_space() => {
                    tracing::error!(
                        "the disk is too full to open the log. Free some space, and the node starts by itself: {e}"
                    );
                    let _waiting = self.publish(CopyState::WaitingForSpace);
                    let stopped = self.host.env.timeout(FULL_DISK_PAUSE, self.handle.stopping());
                    if stopped.await.is_ok() {
                        return Ok(None);
                    }
                }
                Err(e) => return Err(e),
            }
        }
    }

    /// Repairs a log in which the damage `rot` was found, and returns the gaps that the repair filled. Returns `None` if the handle was
    /// stopped first.
    async fn repair(&mut self, rot: OpenError) -> Result<Option<Vec<Gap>>, NodeError> {
        tracing::error!("{rot}");
        simulation::observe(|| Fact::FoundDamage);
        let Some(repair) = self.run_blocking(Repair::open).await? else {
            return Err(rot.into());
        };
        tracing::warn!(
            "fetching the damaged records from the other nodes: this node does not vote or serve until the repair is done"
        );
        self.host.route(repair.cluster(), self.handle);
        let _repairing = self.publish(CopyState::Repairing(Arc::new(repair.service())));
        tokio::select! {
            biased; // an ordered stop is not a failure
            () = self.handle.stopping() => Ok(None),
            repaired = repair.run() => repaired.map(Some),
        }
    }

    /// Serves until the handle is stopped, the copy fails, or its log needs a repair. Then closes the copy.
    async fn serve(&mut self, copy: Arc<JournalCopy>) -> Result<CloseReason, NodeError> {
        let (alive, closed) = watch::channel(());
        let open = Arc::new(OpenCopy::new(
            copy.clone(),
            self.handle.thread,
            self.disk_counters,
            closed,
        ));
        let published = self.publish(CopyState::Open(open.clone()));
        let (host, name) = (self.host, &self.handle.name);
        let other_shards = || other_shards(host, name).boxed();
        let mut is_reverted = host.is_reverted.subscribe();
        let result = tokio::select! {
            biased; // Check for a stop request first. A requested stop is not a failure, even if the copy fails at the same time.
            () = self.handle.stopping() => Ok(CloseReason::Stopped),
            _ = is_reverted.wait_for(|is_reverted| *is_reverted) => Ok(CloseReason::Reverted),
            // One cause of a Raft failure is an unreadable record, which a repair can fix.
            error = copy.failed() => if copy.can_be_repaired() { Ok(CloseReason::ForRepair) } else { Err(error) },
            rot = copy.must_step_aside() => {
                tracing::warn!(path = %rot.path.display(), "closing this node's copy of the journal to repair a damaged file");
                Ok(CloseReason::ForRepair)
            }
            reason = self.follow_catalog(&copy) => reason,
            never = mirror::run(&open, &host.remote, &other_shards) => match never {},
        };
        drop((open, published, alive));
        let is_clean = copy.shutdown().await;
        self.disk_counters = self.disk_counters + copy.disk_counters();
        match result? {
            // Don't reopen the copy if its Raft instance did not stop cleanly. The old instance could still cast a vote that the new
            // instance doesn't know of (H5).
            CloseReason::ForRepair if !is_clean => Err(NodeError::Raft(
                "the shutdown was not clean, so the repair of the damaged log can't begin. Restart the node"
                    .into(),
            )),
            closed => Ok(closed),
        }
    }

    /// Applies each version of the catalog to the copy. For every journal, this sets the copy's quota. For the journal `default`, it then
    /// passes the catalog on to the other copies on this node. For any other journal, it lets the copy join its Raft group.
    async fn follow_catalog(&self, copy: &JournalCopy) -> Result<CloseReason, NodeError> {
        let is_default = self.handle.name.is_default();
        let mut catalogs = if is_default {
            copy.catalog()
        } else {
            self.host.catalog.subscribe()
        };
        let mut invitations = self.handle.invitation.subscribe();
        loop {
            let catalog = catalogs.borrow_and_update().clone();
            copy.usage().quota = catalog.quota(self.handle.number).unwrap_or_default();
            copy.heartbeats.set_catalog(catalog.clone());
            let identity = copy.identity().clone();
            // A recreated copy has a new node id, which is not among the initial voters in the catalog. Such a copy must wait for an
            // invitation before it joins the Raft group (H6).
            let entry = catalog.journals().get(&self.handle.number);
            let first = entry.and_then(|entry| entry.seed.as_ref());
            let lists =
                |id: NodeId| first.is_some_and(|seed| seed.members.iter().any(|member| member.node == id));
            let placeholder = lock(&self.host.placeholder)
                .filter(|id| self.may_claim && lists(*id) && *id != identity.node);
            let seed = first.filter(|_| lists(identity.node)).cloned();
            let seed = seed.or(invitations.borrow_and_update().clone());
            if is_default {
                *lock(&self.host.placeholder) = identity
                    .cluster
                    .map(|own| placeholder::id_for(own.cluster, identity.node));
                self.host.catalog.send_replace(catalog);
            } else if let Some(stored_seed) = identity.cluster {
                self.host.route(stored_seed.cluster, self.handle);
            } else if let Some(id) = placeholder {
                return Ok(CloseReason::ToClaim(id));
            } else if let Some(seed) = seed {
                self.host.route(seed.cluster, self.handle);
                if let Err(why) = copy.join_cluster(seed).await {
                    return Err(NodeError::Raft(why));
                }
                tracing::info!(id = %identity.node, "this node has created its own copy of the journal");
            }
            // Wait for a new catalog or a new invitation. `changed` cannot fail here, because both senders outlive this loop.
            tokio::select! {
                biased; // The order of the branches does not matter, because both only repeat the loop.
                _ = catalogs.changed() => {}
                _ = invitations.changed() => {}
            }
        }
    }
}

/// Returns this node's records of the dataset's other shards. An outdated record is good enough, because no shard gives up a slot before a
/// later owner has it.
async fn other_shards(host: &Host, own: &JournalName) -> Vec<Arc<SlotRecord>> {
    let dataset = |journal| split_shard_name(journal).map(|(dataset, _)| dataset);
    let (handles, mut jobs) = (host.named(), Vec::new());
    for handle in handles
        .iter()
        .filter(|it| it.name != *own && dataset(&it.name) == dataset(own))
    {
        jobs.push(host.job(handle.number, |open| {
            let state = open.copy.state();
            let is_abandoned = matches!(
                state.admission.region().role,
                RegionRole::Fenced | RegionRole::Joining
            );
            (!is_abandoned).then(|| state.shard.clone())
        }));
    }
    Vec::from_iter(host.run_jobs(jobs).await.into_iter().flatten().flatten())
}
