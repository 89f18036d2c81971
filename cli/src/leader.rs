//! Asks a journal's leader for the writer and the cells' reports, and checks that the writer serves clients.

use crate::args::Journal;
use crate::output;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_client::{Cell, Client, Writer, leader_among};
use redoubt_env::Env;
use redoubt_types::warning::Topic;
use redoubt_types::{BootTime, HolderId};
use redoubt_verdict::is_silent;
use std::time::Duration;

/// How long a cell may take to report its settings after a start or a change.
pub(crate) const SETTINGS_WAIT: Duration = Duration::from_secs(8);

pub(crate) const SILENT_PROXY: &str = "its proxy does not report to the journal. Check that its `redoubt-proxy` runs, and reaches the journal nodes";

/// One answer of the leader, confirmed by a quorum.
pub(crate) struct LeaderView {
    pub(crate) address: Option<String>,
    pub(crate) writer: Writer,
    /// The reports of the cells that are not silent.
    pub(crate) cells: Vec<Cell>,
    is_new_leader: bool,
    /// How long after the creation of the [`Leader`] the writer has last reported. `None` if it has not reported since. A killed proxy's
    /// last report and its lease outlive it.
    reported_after: Option<Duration>,
}

impl LeaderView {
    pub(crate) fn report_of(&self, holder: Option<HolderId>) -> Option<&Cell> {
        self.cells.iter().find(|cell| Some(cell.holder) == holder)
    }

    /// Whether the cell `holder` has stopped reporting. A new leader can't tell yet.
    pub(crate) fn has_lost(&self, holder: HolderId) -> bool {
        !self.is_new_leader && self.report_of(Some(holder)).is_none()
    }

    pub(crate) fn has_lease(&self) -> bool {
        !self.writer.released && self.writer.lease_remaining.is_some_and(|left| !left.is_zero())
    }

    /// Checks that the writer serves clients. `known` is any report of that cell. The error says why the cell does not serve.
    pub(crate) fn check_service(&self, known: &Cell) -> Result<(), String> {
        let report = self.report_of(Some(known.holder)).zip(self.reported_after);
        let (report, reported_after) = report.ok_or(SILENT_PROXY)?;
        let details = &report.details;
        if let Some(outage) = details.warning(Topic::Outage) {
            return Err(outage.to_string());
        }
        // The session's record comes before the promotion, which may still fail.
        let is_master = report.upstream.as_ref().is_some_and(|server| server.is_master);
        if !(is_master && self.writer.serves() && self.has_lease()) {
            return Err(format!("it does not serve clients{}", reason_of(report)));
        }
        // A proxy keeps reporting its last inspection while its server is frozen.
        if details.inspection_age.is_some_and(|age| age > reported_after) {
            return Err("its server has not answered since this command began".to_owned());
        }
        // A fault such as `maxmemory` is the same on every cell, and the takeover itself has worked.
        if let Some(warning) = details.warning(Topic::WritesFail) {
            output::note(&format!("warning: {}: {warning}", known.name));
        }
        Ok(())
    }
}

/// Returns the reason why a cell is unfit after a colon, or nothing.
pub(crate) fn reason_of(cell: &Cell) -> String {
    match cell.unfit.is_empty() {
        true => String::new(),
        false => format!(": {}", cell.unfit),
    }
}

/// Asks whichever node leads.
pub(crate) struct Leader {
    env: Env,
    clients: Vec<Client>,
    created_at: BootTime,
}

impl Leader {
    /// Uses one client for each endpoint, so that a silent node delays no answer.
    pub(crate) fn new(env: &Env, journal: &Journal) -> Leader {
        let client = |endpoints: &[String]| {
            let mut journal = journal.clone();
            journal.endpoints = endpoints.to_vec().into();
            crate::connect::client(env, journal)
        };
        Leader::with_clients(env, journal.endpoints.list.chunks(1).map(client).collect())
    }

    pub(crate) fn with_clients(env: &Env, clients: Vec<Client>) -> Leader {
        Leader {
            env: env.clone(),
            clients,
            created_at: env.now(),
        }
    }

    /// Returns `None` if no leader has a quorum.
    pub(crate) async fn ask(&self) -> Option<LeaderView> {
        let waited = self.env.now().since(self.created_at);
        let mut pending = FuturesUnordered::from_iter(self.clients.iter().map(|it| it.survey(it.journal())));
        while let Some(survey) = pending.next().await {
            if let Some(leader) = leader_among(&survey.responses)
                && let Some(journal) = leader.confirmed()
            {
                let is_writer = |cell: &Cell| Some(cell.holder) == journal.writer.holder;
                let mut reports = leader.cells.iter();
                let live = reports.clone().filter(|(_, age)| !is_silent(*age));
                return Some(LeaderView {
                    address: journal.leader.clone(),
                    writer: journal.writer.clone(),
                    cells: live.map(|(cell, _)| cell.clone()).collect(),
                    is_new_leader: leader.vitals.is_new_leader,
                    reported_after: reports
                        .find(|(cell, _)| is_writer(cell))
                        .and_then(|(_, age)| waited.checked_sub(*age)),
                });
            }
        }
        None
    }
}
