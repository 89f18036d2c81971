//! Sends the writer's requests to the leader. The requests acquire, renew and release the lease, and record the session and the new replid
//! when a server is promoted.
//!
//! Every operation looks for the leader, and retries until it gets a response or its deadline passes. All operations are safe to repeat.
//! Renewing, releasing and recording are idempotent. If an acquisition is retried, the leader may grant the same holder a second, newer
//! epoch. The caller sees only the newer epoch.

use crate::client::Client;
use crate::convert;
use crate::error::WriterError;
use crate::health::{NodeSearch, SearchTarget};
use crate::nodes::short_or_whole;
use crate::reason::Reason;
use crate::refusal::{NodeError, NodeFailures, Refusal};
use crate::types::{Grant, Renewed};
use redoubt_proto::v1::{self, acquire_writer_response::Outcome};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, Epoch, HolderId, LineageStep, Session, WallTime};
use std::time::Duration;
use tonic::{Response, Status};

impl Client {
    /// Raises the epoch, which fences every earlier writer, and takes a lease of length `lease`.
    ///
    /// # Errors
    /// When another writer holds the lease, or the leader refuses or does not respond in time. After [`WriterError::Unavailable`] an epoch
    /// may still have been granted.
    pub async fn acquire(
        &self,
        holder: HolderId,
        name: &str,
        lease: Duration,
        deadline: Duration,
    ) -> Result<Grant, WriterError> {
        self.acquire_at(holder, (name, ""), lease, deadline).await
    }

    /// Like [`Client::acquire`], but also sends `address`, the `host:port` at which the cell serves clients.
    ///
    /// # Errors
    /// The same as for [`Client::acquire`].
    pub async fn acquire_at(
        &self,
        holder: HolderId,
        (name, address): (&str, &str),
        lease: Duration,
        deadline: Duration,
    ) -> Result<Grant, WriterError> {
        let send = |node, cluster_id, timeout| async move {
            Box::pin(self.confirm_time()).await;
            let mut journal = self.inner.nodes.journal(node)?;
            let request = v1::AcquireWriterRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                holder: holder.get(),
                holder_name: name.to_owned(),
                lease_ms: lease.as_millis() as u64,
                sent_wall_ms: self.common_time().ms(),
                holder_address: address.to_owned(),
            };
            // Read the clock before sending, because the lease is counted from `sent_at`. An earlier start only makes the lease end sooner
            // for this client, which is safe.
            let sent_at = self.inner.env.now();
            let (mut lineages, known) = (self.inner.nodes.lineages(node)?, self.inner.known_lineage(node));
            let short = v1::ShortAcquireWriterRequest {
                request: Some(request.clone()),
                known: known.to_wire(),
            };
            let short = lineages.acquire_writer(self.writer_request(short));
            let whole = journal.acquire_writer(self.writer_request(request));
            let rpc = Box::pin(short_or_whole(known.to_wire(), short, whole));
            match self.inner.nodes.call(timeout, rpc).await?.outcome {
                Some(Outcome::Grant(g)) => Ok(convert::grant(&g, &known, sent_at)?),
                Some(Outcome::Refused(r)) => Err(NodeError::refused(&r)),
                None => Err(NodeError::fault("the node's answer to a lease request is empty")),
            }
        };
        self.call_leader(deadline, send).await
    }

    /// Extends the lease of `epoch`. Only a successful attempt extends the lease. The new lease starts at the time when that attempt was
    /// sent.
    /// The call tries the next node when a node has not responded within `node_timeout`.
    ///
    /// # Errors
    /// When the epoch is fenced, or the leader refuses or does not respond within `deadline`.
    pub async fn renew(
        &self,
        epoch: Epoch,
        holder: HolderId,
        node_timeout: Duration,
        deadline: Duration,
    ) -> Result<Renewed, WriterError> {
        self.renew_or_confirm(epoch, holder, false, (node_timeout, deadline))
            .await
    }

    /// Asks a quorum to confirm that no other writer has taken over. Success proves this only up to the time when the successful attempt
    /// was sent. The call does not renew the lease or write to disk.
    ///
    /// # Errors
    /// When the epoch is fenced, or the leader refuses or does not respond within `deadline`.
    pub async fn confirm_writer(
        &self,
        epoch: Epoch,
        holder: HolderId,
        deadline: Duration,
    ) -> Result<Renewed, WriterError> {
        self.renew_or_confirm(epoch, holder, true, (RPC_DEADLINE, deadline))
            .await
    }

    async fn renew_or_confirm(
        &self,
        epoch: Epoch,
        holder: HolderId,
        only_confirm: bool,
        (node_timeout, deadline): (Duration, Duration),
    ) -> Result<Renewed, WriterError> {
        let send = |node, cluster_id, timeout| async move {
            let mut journal = self.inner.nodes.journal(node)?;
            let request = v1::RenewWriterRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                epoch: epoch.get(),
                holder: holder.get(),
                sent_wall_ms: self.common_time().ms(),
                only_confirm,
            };
            self.await_outcome(timeout, journal.renew_writer(request), |r| r.refused)
                .await
        };
        let sent_at = self.call_leader_within(node_timeout, deadline, send).await?;
        Ok(Renewed { sent_at })
    }

    /// Releases the lease of `epoch`, so that the next writer need not wait for it to expire. The epoch does not change.
    /// `ended` is the time at which the writer stopped serving clients, by this machine's wall clock (H10).
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn release(
        &self,
        epoch: Epoch,
        holder: HolderId,
        ended: Option<WallTime>,
        deadline: Duration,
    ) -> Result<(), WriterError> {
        let send = |node, cluster_id, timeout| async move {
            let mut journal = self.inner.nodes.journal(node)?;
            let request = v1::ReleaseWriterRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                epoch: epoch.get(),
                holder: holder.get(),
                ended_wall_ms: ended.map_or(0, WallTime::ms),
            };
            self.await_outcome(timeout, journal.release_writer(request), |r| r.refused)
                .await
        };
        self.call_leader(deadline, send).await.map(drop)
    }

    /// Records which server process the writer of an epoch is about to promote, and at which offset.
    ///
    /// # Errors
    /// When the epoch is fenced, or the leader refuses or does not respond within `deadline`.
    pub async fn record_session(&self, session: &Session, deadline: Duration) -> Result<(), WriterError> {
        let send = |node, cluster_id, timeout| async move {
            let mut journal = self.inner.nodes.journal(node)?;
            let request = v1::RecordSessionRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                session: Some(redoubt_proto::session(session)),
            };
            let rpc = journal.record_session(self.writer_request(request));
            self.await_outcome(timeout, rpc, |r| r.refused).await
        };
        self.call_leader(deadline, send).await.map(drop)
    }

    /// Records the new replid of the promoted server.
    ///
    /// # Errors
    /// When the epoch is fenced, or the leader refuses or does not respond within `deadline`.
    pub async fn record_lineage(&self, step: &LineageStep, deadline: Duration) -> Result<(), WriterError> {
        let send = |node, cluster_id, timeout| async move {
            let mut journal = self.inner.nodes.journal(node)?;
            let request = v1::RecordLineageRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                step: Some(redoubt_proto::lineage_step(step)),
            };
            self.await_outcome(timeout, journal.record_lineage(request), |r| r.refused)
                .await
        };
        self.call_leader(deadline, send).await.map(drop)
    }

    /// Awaits a response that carries no data other than a possible refusal. On success, returns the time at which the request was sent.
    pub(crate) async fn await_outcome<T>(
        &self,
        timeout: Duration,
        rpc: impl Future<Output = Result<Response<T>, Status>>,
        refused: impl FnOnce(T) -> Option<v1::Refusal>,
    ) -> Result<BootTime, NodeError> {
        // `rpc` is a lazy future that has sent nothing yet, so `sent_at` is never later than the real time of sending.
        let sent_at = self.inner.env.now();
        let response = self.inner.nodes.call(timeout, rpc).await?;
        Refusal::check(&refused(response))?;
        Ok(sent_at)
    }

    /// Returns a response without a refusal.
    pub(crate) async fn call_if_accepted<T>(
        &self,
        timeout: Duration,
        rpc: impl Future<Output = Result<Response<T>, Status>>,
        refused: fn(&T) -> &Option<v1::Refusal>,
    ) -> Result<T, NodeError> {
        let response = self.inner.nodes.call(timeout, rpc).await?;
        Refusal::check(refused(&response))?;
        Ok(response)
    }

    /// Finds the leader and repeats the request until it gets a final response or `deadline` passes.
    pub(crate) async fn call_leader<T, F>(
        &self,
        deadline: Duration,
        send: impl Fn(usize, String, Duration) -> F,
    ) -> Result<T, WriterError>
    where
        F: Future<Output = Result<T, NodeError>> + Send,
    {
        self.call_leader_within(RPC_DEADLINE, deadline, send).await
    }

    /// Like `call_leader`, but tries the next node when a node has not responded within `node_timeout`.
    pub(crate) async fn call_leader_within<T, F>(
        &self,
        node_timeout: Duration,
        deadline: Duration,
        send: impl Fn(usize, String, Duration) -> F,
    ) -> Result<T, WriterError>
    where
        F: Future<Output = Result<T, NodeError>> + Send,
    {
        let nodes = &self.inner.nodes;
        let until = self.inner.env.now().plus(deadline);
        let mut failures = NodeFailures::new(nodes.len());
        let mut search = NodeSearch::new(SearchTarget::Leader);
        while let Some((node, left)) = self.next_node(&mut search, until).await {
            let timeout = left.min(node_timeout);
            let attempt = async {
                self.ensure_cluster_known(node, timeout).await?;
                send(node, self.inner.cluster_id(), timeout).await
            };
            match attempt.await {
                Ok(done) => {
                    nodes.record_leader(node);
                    return Ok(done);
                }
                Err(error) => failures.record(nodes, node, error),
            }
            if let Some(refused) = failures.permanent_refusal() {
                return Err(refused.into());
            }
        }
        Err(WriterError::Unavailable(failures.summary(nodes)))
    }

    /// Asks `node` for the cluster's id, unless the client already knows the id. Every request that writes or tails the journal must name
    /// the cluster.
    pub(crate) async fn ensure_cluster_known(&self, node: usize, timeout: Duration) -> Result<(), NodeError> {
        if self.inner.cluster.get().is_some() {
            return Ok(());
        }
        let found = self.describe_at(node, true, timeout).await?;
        if found.confirmed {
            return Ok(());
        }
        self.record_leader(node, &found);
        let why = "the node's answer is not confirmed by a quorum";
        Err(NodeError::Refused(Refusal::new(Reason::NotReady, why)))
    }
}
