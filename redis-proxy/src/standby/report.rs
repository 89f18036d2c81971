//! Reports this cell's state to the journal's leader, whose response may request a handover.

use super::StandbyReason;
use super::serving_cell::WriterLocation;
use super::warnings::{Audit, Warnings};
use crate::settings::apply::Applier;
use crate::takeover::server::Server;
use crate::takeover::server_state::ServerState;
use redoubt_client::{CatchUp, Cell, Client, Upstream, Writer, WriterError};
use redoubt_env::Env;
use redoubt_security::Reloads;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, Epoch, HolderId, Offset, ReplId, RunId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the proxy inspects the server and reports to the leader.
const REPORT_EVERY: Duration = Duration::from_millis(500);
/// If a cell's last report is older than this limit, the cell may be dead.
pub(crate) const REPORT_AGE_MAX: Duration = Duration::from_millis(2500);
/// The proxy checks the server's settings and replication stream once every `SETTINGS_EVERY` reports. The results rarely change.
const SETTINGS_EVERY: u32 = 10;

/// The last observation of the cell's server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerObservation {
    /// When the server replied, if it did.
    pub(crate) at: Option<BootTime>,
    /// The server's process.
    pub(crate) run_id: Option<RunId>,
    /// Whether the server is a replica whose link is up.
    pub(crate) is_fed: bool,
    /// Whether the server is a replica that has reached the journal's tail since its link came up (H29).
    pub(crate) has_caught_up: bool,
    /// The server's replication offset.
    pub(crate) offset: Offset,
    /// Why the server can't take over. Empty if it can.
    pub(crate) unfit: String,
    /// The cell's warnings.
    pub(crate) warnings: Warnings,
}

/// The task that reports this cell to the leader.
pub(crate) struct Reporter {
    pub(crate) env: Env,
    pub(crate) client: Client,
    pub(crate) server: Server,
    pub(crate) audit: Audit,
    pub(crate) applier: Arc<Applier>,
    /// Lists the proxy's certificates.
    pub(crate) reloads: Reloads,
    pub(crate) holder: HolderId,
    pub(crate) name: String,
    pub(crate) address: String,
    /// The address of the Sentinel port.
    pub(crate) sentinel: String,
    /// The address of the stale-reads port.
    pub(crate) stale_reads: String,
    /// The addresses of the TLS ports.
    pub(crate) tls: crate::config::TlsAddresses,
    /// How the proxy reaches the server.
    pub(crate) upstream: Upstream,
    pub(crate) writer_location: watch::Sender<WriterLocation>,
    pub(crate) standby_reason: watch::Receiver<StandbyReason>,
    /// Why the serving cell refuses a handover. The cell reports this as `unfit`.
    pub(crate) hand_over_refusal: watch::Receiver<String>,
}

/// Returns why the server in `server_state` can't take over from `last_writer`, or an empty string if it can.
fn unfit(server_state: &ServerState, last_writer: Option<&Writer>, standby_reason: &StandbyReason) -> String {
    if server_state.server.loading {
        return Cell::LOADING.to_owned();
    }
    if standby_reason.refused {
        return standby_reason.why.clone();
    }
    if let Some(why) = server_state.unsupported() {
        return why;
    }
    let session = last_writer.and_then(|writer| writer.session.as_ref());
    if let Some(why) = server_state.not_to_be_fed(session) {
        return why;
    }
    if server_state.is_master() {
        return "its server is still the master that it was, and is about to be fed".to_owned();
    }
    if !server_state.replication.link_up {
        return "its server's link to the replay is down".to_owned();
    }
    server_state.not_to_be_promoted(session).unwrap_or_default()
}

/// Compares a replica's stream with the journal's lineage (H26).
#[derive(Default)]
struct StreamCheck {
    /// The last replid that was found to belong to this journal.
    known: Option<ReplId>,
    /// Why the last check found that the stream belongs to another history.
    foreign: Option<String>,
}

impl StreamCheck {
    /// Compares the stream with the journal's lineage if the replid is new or `is_due` is set. Otherwise reuses the last result. If the
    /// stream belongs to another history, returns the reason.
    async fn run(&mut self, client: &Client, server_state: &ServerState, is_due: bool) -> Option<String> {
        if !server_state.replication.link_up {
            return None;
        }
        let replid = Some(server_state.replication.replid);
        if (is_due || self.known != replid)
            && let Ok(journal) = client.describe(REPORT_EVERY).await
        {
            self.foreign = server_state.why_stream_is_foreign(&journal.into());
            self.known = replid.filter(|_| self.foreign.is_none());
        }
        self.foreign.clone()
    }
}

impl Reporter {
    /// Inspects the server and reports to the leader, for ever. Publishes each observation in `observations`. When the leader requests a
    /// handover, `hand_over` receives the epoch that must end.
    pub(crate) async fn run(
        mut self,
        observations: watch::Sender<ServerObservation>,
        hand_over: watch::Sender<Option<Epoch>>,
    ) {
        let mut settings = Vec::new();
        let mut logged = None;
        let mut stream = StreamCheck::default();
        let mut catch_up = CatchUp::default();
        for round in 0_u32.. {
            let serves = {
                let known = self.writer_location.borrow();
                known
                    .writer()
                    .is_some_and(|w| w.holder == Some(self.holder) && !w.released)
            };
            let inspected = self.server.inspect().await;
            let is_due = round % SETTINGS_EVERY == 0;
            // A loading server refuses some of the audit's commands.
            if let Ok(ServerState { server, .. }) = &inspected
                && !server.loading
                && (is_due || self.audit.is_new(server.run_id))
            {
                self.audit.run(&mut self.server, server.run_id).await;
            }
            let warnings = self.audit.warnings().clone();
            let is_master = serves && inspected.as_ref().is_ok_and(ServerState::is_master);
            let (mut observation, server) = match inspected {
                Ok(server_state) => {
                    let last_writer = self.writer_location.borrow().writer().cloned();
                    let mut unfit = if serves {
                        String::new()
                    } else if let Some(why) = stream.run(&self.client, &server_state, is_due).await {
                        why
                    } else {
                        unfit(&server_state, last_writer.as_ref(), &self.standby_reason.borrow())
                    };
                    // An unfit server may belong to another journal, and must not get this journal's users.
                    let run_id = server_state.server.run_id;
                    let is_fit_standby =
                        !serves && unfit.is_empty() && stream.known == Some(server_state.replication.replid);
                    if (self.applier.refusal(run_id).is_some() || is_fit_standby)
                        && let Err(error) = self.applier.follow(run_id, REPORT_EVERY).await
                    {
                        unfit = error.to_string();
                    }
                    let observation = ServerObservation {
                        at: Some(self.env.now()),
                        run_id: Some(server_state.server.run_id),
                        is_fed: !server_state.is_master() && server_state.replication.link_up,
                        has_caught_up: false,
                        offset: server_state.replication.offset,
                        unfit,
                        warnings,
                    };
                    (observation, server_state.description())
                }
                Err(error) => {
                    let observation = ServerObservation {
                        unfit: error.to_string(),
                        warnings,
                        ..ServerObservation::default()
                    };
                    (observation, String::new())
                }
            };
            if observation.at.is_some() && (self.applier.take_changed() || is_due) {
                settings = self.server.settings().await;
            }
            let before = observations.borrow().clone();
            if !before.is_fed || before.run_id != observation.run_id || before.offset > observation.offset {
                catch_up = CatchUp::default();
            }
            observation.has_caught_up = observation.is_fed
                && catch_up
                    .check(&self.client, observation.offset, REPORT_EVERY)
                    .await;
            // The Sentinel ports direct readers to the stale-reads ports that the cells report. A replica that is still catching up must
            // get no readers, so its cell reports no stale-reads port.
            let offered = |port: &str| match observation.is_fed && !observation.has_caught_up {
                true => String::new(),
                false => port.to_owned(),
            };
            let expiring = self.reloads.certificate_warnings(&self.env);
            let cell = Cell {
                name: self.name.clone(),
                holder: self.holder,
                address: self.address.clone(),
                offset: observation.offset,
                unfit: match is_master && observation.unfit.is_empty() {
                    true => self.hand_over_refusal.borrow().clone(),
                    false => observation.unfit.clone(),
                },
                server,
                settings: settings.clone(),
                sentinel: self.sentinel.clone(),
                warnings: [observation.warnings.messages(), expiring].concat(),
                stale_reads: offered(&self.stale_reads),
                tls_address: self.tls.clients.clone(),
                tls_sentinel: self.tls.sentinel.clone(),
                tls_stale_reads: offered(&self.tls.stale_reads),
                upstream: (is_master || observation.is_fed).then(|| Upstream {
                    is_master,
                    ..self.upstream.clone()
                }),
            };
            observations.send_replace(observation);
            let reported = self.client.report_cell(&cell, RPC_DEADLINE).await;
            if let Err(WriterError::Refused { reason, .. }) = &reported
                && let Some(why) = self.client.why_gone(*reason)
            {
                self.writer_location.send_if_modified(WriterLocation::forget);
                if logged.as_ref() != Some(&why) {
                    tracing::error!("this cell serves no clients: {why}");
                    logged = Some(why);
                }
            }
            match reported {
                Ok(epoch) => {
                    hand_over.send_if_modified(|requested| std::mem::replace(requested, epoch) != epoch);
                }
                // The failure is harmless. Either the journal has no leader, and so can't request a handover anyway, or the node runs an
                // earlier release that never accepts reports.
                Err(error) => tracing::debug!(%error, "the journal was not told of this cell"),
            }
            self.env.sleep(REPORT_EVERY).await;
        }
    }
}
