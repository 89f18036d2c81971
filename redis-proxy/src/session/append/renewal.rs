//! Renews the writer's lease, from the moment the journal grants it until the session ends.
//!
//! An epoch is *fenced* when a higher epoch excludes it. The [`LeaseKeeper`] reports this as soon as the journal says so, and only then.
//! The keeper retries while the journal is unreachable, because an expired lease can still be renewed (H14). The keeper runs independently
//! of the takeover, so it renews the lease during every step of the takeover.

use super::lease::{Lease, LeaseTerms};
use crate::session::{EndReason, Session};
use redoubt_client::{Client, WriterError};
use redoubt_env::{Env, Task, planted, simulation};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, Epoch, HolderId};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// The pause before a failed renewal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Renews the lease of one epoch until it is dropped, or the epoch is fenced.
pub struct LeaseKeeper {
    shared: Arc<Shared>,
    _task: Task<()>,
}

struct Shared {
    terms: LeaseTerms,
    lease: watch::Sender<Lease>,
    fenced: watch::Sender<Option<String>>,
    /// The epoch's session, once it has begun.
    session: OnceLock<Arc<Session>>,
}

impl LeaseKeeper {
    /// Starts renewing the lease of `epoch`. `sent_at` is when the request for the grant was sent.
    pub fn start(
        env: &Env,
        client: Client,
        epoch: Epoch,
        holder: HolderId,
        terms: LeaseTerms,
        sent_at: BootTime,
    ) -> Self {
        let shared = Arc::new(Shared {
            terms,
            lease: watch::Sender::new(Lease::granted(terms, sent_at)),
            fenced: watch::Sender::new(None),
            session: OnceLock::new(),
        });
        let renewing = renew_until_fenced(env.clone(), client, epoch, holder, Arc::clone(&shared));
        let _task = env.spawn(renewing);
        LeaseKeeper { shared, _task }
    }

    /// Returns the lease's timing parameters.
    pub fn terms(&self) -> LeaseTerms {
        self.shared.terms
    }

    /// Returns the time (exclusive) until which the lease is certainly valid.
    pub fn until(&self) -> BootTime {
        self.shared.lease.borrow().until()
    }

    /// Subscribes to changes of the lease.
    pub(crate) fn lease(&self) -> watch::Receiver<Lease> {
        self.shared.lease.subscribe()
    }

    /// Records that an append, sent at `sent_at`, was newly committed. Such an append renews the lease.
    pub fn renewed(&self, sent_at: BootTime) {
        self.shared.lease.send_modify(|lease| lease.renewed(sent_at));
    }

    /// Reports all further renewals to `session`, and ends the session when the epoch is fenced.
    pub fn bind(&self, session: &Arc<Session>) {
        let _ = self.shared.session.set(Arc::clone(session));
        if let Some(why) = &*self.shared.fenced.borrow() {
            session.end(EndReason::Fenced(why.clone()));
        }
    }

    /// Waits until the journal says that the epoch is fenced. Cancel-safe.
    pub async fn fenced(&self) -> String {
        let mut fenced = self.shared.fenced.subscribe();
        let why = fenced.wait_for(Option::is_some).await;
        why.ok().and_then(|why| why.clone()).unwrap_or_default()
    }
}

async fn renew_until_fenced(env: Env, client: Client, epoch: Epoch, holder: HolderId, shared: Arc<Shared>) {
    // `node_timeout` is how long to wait for one node before asking the next. It starts short, so that the lease does not expire while the
    // proxy waits for a dead node. It grows if renewals are slow.
    let shortest = shared.terms.duration / 3;
    let mut node_timeout = shortest;
    // The first renewal is sent at once. A renewal is a journal entry, and all nodes learn from its replication that the earlier entries
    // are committed. A node serves only entries that it knows to be committed. So the renewal lets this cell's replay read the last bytes
    // of the previous epoch and feed them to the server, without waiting for a heartbeat.
    let mut is_first = true;
    loop {
        let due = shared.lease.borrow().renewal_due();
        if !std::mem::take(&mut is_first) && env.now() < due {
            // An append during the sleep also renews the lease, so check again afterwards whether a renewal is due.
            env.sleep_until(due).await;
            continue;
        }
        while planted::held("pause_before_renewal") {
            env.sleep(RETRY_PAUSE).await;
        }
        if let Some(session) = shared.session.get() {
            session.outage.on_renewing(env.now());
        }
        let renewed = client.renew(epoch, holder, node_timeout, RPC_DEADLINE).await;
        // If the journal was deleted, treat the epoch as fenced.
        let renewed = renewed.map_err(|error| match error {
            WriterError::Refused { reason, .. } => client.why_gone(reason).map_or(error, WriterError::Fenced),
            error => error,
        });
        simulation::delay_at("the answer to a renewal is read late").await;
        match renewed {
            Ok(renewed) => {
                node_timeout =
                    (env.now().since(renewed.sent_at) * 2).clamp(shortest, RPC_DEADLINE.max(shortest));
                shared.lease.send_modify(|lease| lease.renewed(renewed.sent_at));
                if let Some(session) = shared.session.get() {
                    let LeaseTerms { duration, margin, .. } = shared.terms;
                    session.hold.on_renewed(renewed.sent_at, duration, margin);
                    session.outage.on_renewed(renewed.sent_at, env.now());
                }
            }
            Err(WriterError::Fenced(why)) => {
                shared.fenced.send_replace(Some(why.clone()));
                if let Some(session) = shared.session.get() {
                    session.end(EndReason::Fenced(why));
                }
                return;
            }
            Err(error) => {
                tracing::warn!(%epoch, %error, "can't renew the writer's lease, so replies may wait. If this repeats, check the journal's nodes and \
                     their disks");
                node_timeout = (node_timeout * 2).min(RPC_DEADLINE.max(shortest));
                env.sleep(RETRY_PAUSE).await;
            }
        }
    }
}
