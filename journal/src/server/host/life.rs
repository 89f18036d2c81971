//! Runs the life cycle of this node's copy of one journal: it opens the copy, serves, closes it for a repair, and opens it again.

use super::{CopyState, Host, OpenCopy, Slot};
use crate::raft::{CopyConfig, Node, NodeError, Repair};
use crate::storage::{DiskTally, Gap, OpenError};
use crate::workers;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause before another attempt to start, after one failed for lack of space.
const ROOM_AGAIN: Duration = Duration::from_secs(2);

/// Why a copy was closed.
enum Closed {
    Stopped,
    ForRepair,
}

/// A guard that resets the slot's state when dropped, so that the slot never keeps a directory locked.
struct Published<'a>(&'a Slot);

impl Drop for Published<'_> {
    fn drop(&mut self) {
        self.0.state.send_replace(CopyState::Opening);
    }
}

struct Life<'a> {
    host: &'a Host,
    slot: &'a Slot,
    copy: CopyConfig,
    tally: DiskTally,
    /// Whether nothing else runs yet, so that the runtime may block.
    is_alone: bool,
}

/// Runs a copy until its slot is stopped.
///
/// # Errors
/// When the copy can't be opened or must end. This process must not open it again, since a failed sync is final.
pub(in crate::server) async fn run(host: &Host, slot: &Slot, copy: CopyConfig) -> Result<(), NodeError> {
    let mut life = Life {
        host,
        slot,
        is_alone: copy.named.is_none(),
        copy,
        tally: DiskTally::default(),
    };
    while let Some(node) = life.open().await? {
        if let Closed::Stopped = life.serve(node).await? {
            break;
        }
    }
    Ok(())
}

impl<'a> Life<'a> {
    fn publish(&self, state: CopyState) -> Published<'a> {
        self.slot.state.send_replace(state);
        Published(self.slot)
    }

    async fn blocking<T: Send + 'static>(
        &mut self,
        job: fn(&CopyConfig) -> Result<T, NodeError>,
    ) -> Result<T, NodeError> {
        if std::mem::take(&mut self.is_alone) {
            return job(&self.copy);
        }
        let (_turn, copy) = (self.host.opening.acquire().await, self.copy.clone());
        let done = workers::run(&self.host.env, move || job(&copy)).await;
        done.map_err(|e| NodeError::Storage(e.to_string()))?
    }

    /// Opens the copy, after a repair if needed. Returns `None` if the slot was stopped first.
    async fn open(&mut self) -> Result<Option<Arc<Node>>, NodeError> {
        let mut patched = Vec::new();
        loop {
            match self.blocking(CopyConfig::open_directory).await {
                Ok(directory) => {
                    self.tally.ranges_repaired += patched.len() as u64;
                    return Node::start(self.copy.clone(), directory).await.map(Some);
                }
                // Repair each position only once. If the first repair did not help, a second one won't help either.
                Err(NodeError::Open(
                    rot @ OpenError::Rot {
                        segment, position, ..
                    },
                )) if !patched.contains(&(segment, position)) => {
                    let Some(gaps) = self.repair(rot).await? else {
                        return Ok(None);
                    };
                    patched.extend(gaps.iter().map(Gap::place));
                }
                Err(e) if e.is_for_want_of_room() => {
                    tracing::error!(
                        "there is no room on the disk to start; this node starts once there is: {e}"
                    );
                    let _waiting = self.publish(CopyState::WaitingForRoom);
                    if self
                        .host
                        .env
                        .timeout(ROOM_AGAIN, self.slot.stopping())
                        .await
                        .is_ok()
                    {
                        return Ok(None);
                    }
                }
                Err(e) => return Err(e),
            }
        }
    }

    /// Fills gaps of a log in which `rot` was found, and returns them. Returns `None` if the slot was stopped first.
    async fn repair(&mut self, rot: OpenError) -> Result<Option<Vec<Gap>>, NodeError> {
        tracing::error!("{rot}");
        let Some(repair) = self.blocking(Repair::of).await? else {
            return Err(rot.into());
        };
        tracing::warn!("asks its peers for what is missing, and takes no part until it has that");
        self.host.route(repair.cluster(), self.slot);
        let _repairing = self.publish(CopyState::Repairing(Arc::new(repair.service())));
        tokio::select! {
            biased; // an ordered stop is not a failure
            () = self.slot.stopping() => Ok(None),
            repaired = repair.run() => repaired.map(Some),
        }
    }

    /// Serves until the slot is stopped, the copy fails, or its log needs a repair. Then closes the copy.
    async fn serve(&mut self, node: Arc<Node>) -> Result<Closed, NodeError> {
        let (alive, life) = watch::channel(());
        let open = self.publish(CopyState::Open(Arc::new(OpenCopy::new(
            node.clone(),
            self.tally,
            life,
        ))));
        let result = tokio::select! {
            biased; // an ordered stop is not a failure, whatever ends with it
            () = self.slot.stopping() => Ok(Closed::Stopped),
            // An unreadable record also makes Raft fail, and a repair can fix that.
            error = node.failed() => if node.can_be_repaired() { Ok(Closed::ForRepair) } else { Err(error) },
            rot = node.must_step_aside() => {
                tracing::warn!(path = %rot.path.display(), "steps aside, to repair what rotted");
                Ok(Closed::ForRepair)
            }
            error = self.follow_catalog(&node) => Err(error),
        };
        drop((open, alive));
        let in_order = node.shutdown().await;
        self.tally = self.tally + node.tally();
        match result? {
            // A Raft instance that has not stopped may cast a vote that the next instance doesn't know of (H5).
            Closed::ForRepair if !in_order => Err(NodeError::Raft("it did not end in order".into())),
            closed => Ok(closed),
        }
    }

    /// Applies the catalog to the copy: sets its quota, and lets it join its Raft group. The copy of `default` instead passes the catalog
    /// on to the other copies, after it has set its own quota.
    async fn follow_catalog(&self, node: &Node) -> NodeError {
        let is_default = self.slot.name.is_default();
        let mut catalogs = if is_default {
            node.catalog()
        } else {
            self.host.catalog.subscribe()
        };
        let mut invitations = self.slot.invitation.subscribe();
        loop {
            let catalog = catalogs.borrow_and_update().clone();
            node.usage().quota = catalog.quota(self.slot.number).unwrap_or_default();
            let identity = node.identity().clone();
            // A recreated copy has a new node id. It is not among the first voters, so it waits for an invitation (H6).
            let seed = catalog
                .journals()
                .get(&self.slot.number)
                .and_then(|entry| entry.seed.clone());
            let seed = seed.filter(|seed| seed.members.iter().any(|member| member.node == identity.node));
            let seed = seed.or(invitations.borrow_and_update().clone());
            if is_default {
                self.host.catalog.send_replace(catalog);
            } else if let Some(own) = identity.cluster {
                self.host.route(own.cluster, self.slot);
            } else if let Some(seed) = seed {
                self.host.route(seed.cluster, self.slot);
                if let Err(why) = node.adopt(seed).await {
                    return NodeError::Raft(why);
                }
                tracing::info!(id = %identity.node, "this node has a new copy of the journal");
            }
            tokio::select! {
                biased; // either is a reason to look again; both senders outlive this loop
                _ = catalogs.changed() => {}
                _ = invitations.changed() => {}
            }
        }
    }
}
