//! Answers `GET /ready` on the metrics port. The answer says whether this node is ready, so that another node may now be stopped.
//!
//! A node is ready when it is a voter in every journal, has caught up in each journal, and hears from the leader of the journal `default`.
//! No node is ready without a quorum. So the nodes must be able to find each other before they are ready, or they could never form a
//! quorum.

mod outage;

use crate::host::Host;
use crate::open_copy::OpenCopy;
use futures_util::future::try_join_all;
use redoubt_env::blocking::lock;
use redoubt_metrics::JsonResponse;
use redoubt_types::limits::RPC_DEADLINE;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use tonic::Status;

/// The maximum number of named journals that are checked at the same time.
const CHECKS_MAX: usize = 16;

pub(crate) struct Readiness {
    host: Arc<Host>,
    /// The copies of named journals that have passed the check, by journal number. A check costs a round trip to a quorum, so a copy that
    /// has passed is not checked again until it is reopened.
    passed: Mutex<BTreeMap<u64, Weak<OpenCopy>>>,
}

impl Readiness {
    pub(crate) fn new(host: Arc<Host>) -> Arc<Self> {
        Arc::new(Readiness {
            host,
            passed: Mutex::default(),
        })
    }

    /// Answers a request for `/ready`. Returns `None` for any other path.
    pub(crate) async fn respond(self: Arc<Self>, path: String, query: String) -> Option<JsonResponse> {
        if path != "/ready" {
            return None;
        }
        let accepts_outage = query.split('&').any(|word| word == "or-others-down");
        let (status, reason) = match self.check().await {
            Ok(()) => (
                200,
                "this node is a voter, is in contact with the leader, and has caught up".to_owned(),
            ),
            Err(_) if accepts_outage && self.are_others_down().await => (
                200,
                "no quorum, because too many other nodes are down; this node reports ready only so that they can be restarted"
                    .to_owned(),
            ),
            Err(reason) => (503, reason),
        };
        let json = json!({ "node": self.host.config.name, "reason": reason }).to_string();
        Some(JsonResponse { status, json })
    }

    async fn are_others_down(&self) -> bool {
        match self.host.default.open_copy() {
            Ok(default) => outage::are_others_down(&default.copy).await,
            Err(_) => false,
        }
    }

    async fn check(&self) -> Result<(), String> {
        let default = self.host.default.open_copy().map_err(closed_reason)?;
        default.copy.reads.check_caught_up().await?;
        if !default.copy.consensus.hears_leader() {
            return Err("this node has not heard from the leader recently".to_owned());
        }
        // The catalog (the list of named journals) is stored in `default`. This node has just caught up in `default`, so its catalog is
        // current. The catalog may list journals of which this node has no copy yet.
        let catalog = default.copy.catalog().borrow().clone();
        lock(&self.passed).retain(|_, open| open.strong_count() > 0);
        let mut checks = Vec::new();
        for (&number, entry) in catalog.journals() {
            let name = entry.name.clone();
            let check = async move {
                let checked = self.check_named(number).await;
                checked.map_err(|why| format!("journal {name}: {why}"))
            };
            checks.push(check);
        }
        let checks = async move {
            while !checks.is_empty() {
                let batch = checks.split_off(checks.len().saturating_sub(CHECKS_MAX));
                try_join_all(batch).await?;
            }
            Ok::<(), String>(())
        };
        let checked = self.host.env.timeout(RPC_DEADLINE, checks).await;
        checked.unwrap_or_else(|_| Err("a named journal has not caught up on this node".to_owned()))
    }

    async fn check_named(&self, number: u64) -> Result<(), String> {
        let handle = self.host.copy_by_number(number);
        let handle = handle.ok_or("this node has no copy of the journal yet")?;
        let passed = lock(&self.passed).get(&number).cloned();
        if passed.is_some_and(|passed| handle.is_open_as(&passed)) {
            return Ok(());
        }
        let checked = handle.call(check_copy).await;
        let passed = checked.map_err(closed_reason)??;
        lock(&self.passed).insert(number, passed);
        Ok(())
    }
}

/// Checks a named journal's copy, and returns it if it passes.
async fn check_copy(open: Arc<OpenCopy>) -> Result<Weak<OpenCopy>, String> {
    if open.copy.identity().cluster.is_none() {
        return Err("this node's copy has not joined the journal's Raft group yet".to_owned());
    }
    open.copy.reads.check_caught_up().await?;
    Ok(Arc::downgrade(&open))
}

fn closed_reason(closed: Status) -> String {
    closed.message().to_owned()
}
