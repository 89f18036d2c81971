//! Finds out whether a front's clients are served, and gives the reason in its health routes, its metrics and its log.

use crate::cell::serving_cell::WriterLocation;
use crate::serve::accept::client_limit::ClientLimit;
use crate::serve::health::json_response;
use crate::serve::keep::Keeper;
use crate::serve::relay::watch::CellWatch;
use crate::session::config::Config;
use redoubt_client::{CellResponse, ClientError, Survey, leader_among};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_metrics::{JsonResponse, Page};
use redoubt_types::warning::Topic;
use redoubt_types::{Epoch, JournalName};
use serde_json::json;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

const WARN_AFTER: Duration = Duration::from_secs(3);
const CHECK_THE_NODES: &str = "check --endpoints, --journal and the front's certificate";

/// The nodes' last answers.
#[derive(Default)]
struct Findings {
    /// Why no quorum has described the journal.
    failure: Option<String>,
    /// Whether the endpoints have a quorum of another cluster.
    is_replaced: bool,
    /// The epoch whose lease has expired.
    expired: Option<Epoch>,
    /// The name of the writer that serves no client, and its warning.
    outage: Option<(String, String)>,
}

/// The state that the health routes and the metrics read.
#[derive(Clone)]
pub(super) struct Status {
    env: Env,
    journal: JournalName,
    location: watch::Receiver<WriterLocation>,
    findings: Arc<Mutex<Findings>>,
    pub(super) client_limit: ClientLimit,
    keeper: Option<Arc<Keeper>>,
}

impl Status {
    pub(super) fn new(
        env: &Env,
        config: &Config,
        location: watch::Receiver<WriterLocation>,
        keeper: Option<Arc<Keeper>>,
    ) -> Self {
        Status {
            env: env.clone(),
            journal: config.journal.clone(),
            location,
            findings: Arc::default(),
            client_limit: ClientLimit::new(config.clients_max),
            keeper,
        }
    }

    /// Follows the journal and its serving cell, for ever. A cell learns the same facts from the answers to its reports.
    pub(super) async fn follow(self, cell_watch: CellWatch, location: watch::Sender<WriterLocation>) {
        let journal = async {
            loop {
                let described = cell_watch.read_lease().await;
                if let Ok((_, region)) = &described {
                    let response = CellResponse {
                        role: region.as_ref().map(|it| it.own.role).unwrap_or_default(),
                        ..Default::default()
                    };
                    location.send_if_modified(|known| known.record_role(&response, self.env.now()));
                }
                let writer = described.as_ref().ok().map(|(journal, _)| &journal.writer);
                let expired = writer.filter(|it| it.lease_remaining == Some(Duration::ZERO));
                lock(&self.findings).expired = expired.and_then(|writer| writer.epoch);
                lock(&self.findings).failure = described.err().map(|error| explain(&error));
                cell_watch.pause().await;
            }
        };
        let cells = cell_watch.follow_cells(|survey| {
            let mut findings = lock(&self.findings);
            findings.outage = self.outage(survey);
            findings.is_replaced = cell_watch.shows_other_cluster(survey);
            findings.outage.is_none() && findings.failure.is_none()
        });
        tokio::join!(journal, cell_watch.probe(true), cells);
    }

    fn outage(&self, survey: &Survey) -> Option<(String, String)> {
        let (leader, serving) = (
            leader_among(&survey.responses)?,
            self.location.borrow().other_serving_cell()?,
        );
        let (cell, _) = leader
            .cells
            .iter()
            .find(|(cell, _)| cell.holder == serving.holder)?;
        let details = &cell.details;
        Some((serving.cell, details.warning(Topic::Outage)?.to_string()))
    }

    /// Says where the clients go, or why they may not be served.
    fn readiness(&self) -> Result<String, String> {
        let (findings, location) = (lock(&self.findings), self.location.borrow());
        if findings.is_replaced && findings.failure.is_some() {
            return Err("the cluster was recovered or replaced, so the nodes have another cluster id: restart the front".to_owned());
        }
        if let Some(why) = findings.failure.as_deref().or(location.why_read_only()) {
            return Err(why.to_owned());
        }
        let Some(cell) = location.other_serving_cell() else {
            return Err(match location.writer() {
                Some(_) => "no cell serves: run `redoubt health`".to_owned(),
                None => format!("no journal node has named the serving cell: {CHECK_THE_NODES}"),
            });
        };
        if findings.expired == Some(cell.epoch) {
            return Err(format!(
                "the lease of {} has expired, and no cell has taken over: run `redoubt health`",
                cell.cell
            ));
        }
        if let Some((_, outage)) = findings.outage.as_ref().filter(|(name, _)| *name == cell.cell) {
            return Err(format!("the serving cell reports that {outage}"));
        }
        let failing_loop = self.env.failing_loops().first().map(ToString::to_string);
        match failing_loop.or(location.why_unreached()) {
            Some(why) => Err(why),
            None => Ok(format!("passes clients on to {} at {}", cell.cell, cell.address)),
        }
    }

    /// Logs each reason that lasts longer than a takeover does.
    pub(super) async fn warn_while_unready(self) {
        let (mut last, mut logged) = (None, None);
        loop {
            let reason = self.readiness().err();
            if reason == last && reason != logged {
                match &reason {
                    Some(reason) => tracing::warn!("the front is not ready, because {reason}"),
                    None => tracing::info!("the front is ready again"),
                }
                logged.clone_from(&reason);
            }
            last = reason;
            self.env.sleep(WARN_AFTER).await;
        }
    }

    pub(super) fn respond(&self, path: &str) -> Option<JsonResponse> {
        let outcome = match path {
            "/live" => Ok("the front runs".to_owned()),
            "/ready" => self.readiness(),
            _ => return None,
        };
        let status = if outcome.is_ok() { 200 } else { 503 };
        let reason = outcome.unwrap_or_else(|reason| reason);
        Some(json_response(
            status,
            &json!({ "role": "front", "reason": reason }),
        ))
    }

    pub(super) fn page(&self) -> Page {
        let mut page = Page::of("redoubt_front");
        page.gauge(
            "ready",
            "Whether the front reaches a quorum of the nodes, and a cell that serves",
            self.readiness().is_ok(),
        );
        page.gauge(
            "clients",
            "Connected clients, including the parked ones",
            self.client_limit.taken(),
        );
        if let Some(keeper) = &self.keeper {
            keeper.add_metrics(&mut page);
        }
        page.of_journal(&self.journal)
    }
}

/// Says why no quorum has described the journal. The text stays the same while the fault lasts, so that it is logged once.
fn explain(error: &ClientError) -> String {
    match error {
        ClientError::Refused { reason, .. } => {
            format!("the journal nodes refuse the front ({reason}): {CHECK_THE_NODES}")
        }
        _ => format!(
            "the front reaches no quorum of the journal nodes, so it would miss a takeover: run `redoubt health`, and {CHECK_THE_NODES}"
        ),
    }
}
