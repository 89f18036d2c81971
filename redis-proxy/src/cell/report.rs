//! Reports this cell's state to the journal's leader, whose response may request a handover.
//!
//! The reports never wait for the server. So a cell whose server hangs is not mistaken for a dead proxy.

use super::CellStatus;
use super::fitness::LeaderLink;
use super::observe::{OBSERVE_EVERY, still_master};
use super::serving_cell::WriterLocation;
use crate::cell::service::Service;
use crate::cell::service::standbys::REPORT_AGE_MAX;
use crate::session::upstream::remedy::REACH_THE_NODES;
use redoubt_client::{Cell, CellResponse, Client, CutOff, Upstream, WriterError};
use redoubt_env::{Env, Retry, planted};
use redoubt_security::Reloads;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{LOOPS_REPORTED_MAX, Topic, Warning, fit, rough_duration, with_remedy};
use redoubt_types::{CellDetails, Epoch, WallTime, payload_crc, version};
use std::time::Duration;
use tokio::sync::watch;

/// The longest pause between two reports. Usually each observation causes a report sooner.
const REPORT_PAUSE_MAX: Duration = OBSERVE_EVERY.saturating_mul(2);
/// A takeover waits for the new cell's clock to pass the writer's (H10). A standby warns if its clock is further behind than this.
const CLOCK_BEHIND_MAX: Duration = Duration::from_secs(5);
const FINISH_TAKEOVER: &str = "If the clocks differ, run NTP on all hosts, and wait for up to 30 s. Otherwise fix the cell's other \
                               problems, or stop its `redoubt-proxy` so that a standby takes over.";

/// Returns the number of clients, if the proxy would refuse the next one.
pub(crate) type ReachedClientLimit = Box<dyn Fn() -> Option<u64> + Send + Sync>;

/// The task that reports this cell to the leader.
pub(crate) struct Reporter {
    pub(crate) env: Env,
    pub(crate) client: Client,
    pub(crate) lease: Duration,
    /// The parts of a report that never change: the cell's name, its holder id and its addresses.
    pub(crate) cell: Cell,
    /// Whether the stale-reads port serves only current data.
    pub(crate) has_current_reads: bool,
    /// The master's name for Sentinel clients.
    pub(crate) master_name: String,
    /// How the proxy reaches the server.
    pub(crate) upstream: Upstream,
    /// Lists the proxy's certificates.
    pub(crate) reloads: Reloads,
    pub(crate) reached_client_limit: ReachedClientLimit,
    pub(crate) status: CellStatus,
    pub(crate) writer_location: watch::Sender<WriterLocation>,
    /// Why the serving cell refuses a handover. The cell reports this as `unfit`.
    pub(crate) hand_over_refusal: watch::Receiver<String>,
}

impl Reporter {
    /// Reports to the leader for ever, and publishes each response in `responses`. When the leader requests a handover, `hand_over`
    /// receives the epoch that must end.
    pub(crate) async fn run(
        mut self,
        responses: watch::Sender<CellResponse>,
        hand_over: watch::Sender<Option<Epoch>>,
    ) {
        let (mut logged, mut clock_warning, mut link) = (None, None, LeaderLink::default());
        let [mut reports, mut takeover, mut clients] = [(); 3].map(|()| self.env.retry());
        let (cut_off, client, holder) = (watch::Sender::new(None), self.client.clone(), self.cell.holder);
        let seen = cut_off.subscribe();
        let appeals = async move { client.appeal_while_cut_off(holder, move || *seen.borrow()).await };
        let _appeals = self.env.spawn(appeals);
        // A cell that has not looked at its server knows nothing yet.
        drop(self.status.server.changed().await);
        loop {
            self.check_takeover(&mut takeover);
            self.check_client_limit(&mut clients);
            let reported = self.report(&mut link, clock_warning.take()).await;
            cut_off.send_replace(link.is_unanswered.then(|| self.role_in_appeal()).flatten());
            match &reported {
                Ok(response) => {
                    reports.succeeded();
                    self.writer_location
                        .send_if_modified(|known| known.record_role(response, self.env.now()));
                    let writer_wall = response
                        .writer_wall
                        .filter(|_| !planted::on("late_clock_is_not_reported"));
                    clock_warning = writer_wall.and_then(|wall| self.check_clock(wall));
                    let epoch = response.hand_over;
                    hand_over.send_if_modified(|requested| std::mem::replace(requested, epoch) != epoch);
                }
                Err(WriterError::Refused { reason, .. }) if self.client.why_gone(*reason).is_some() => {
                    self.writer_location.send_if_modified(WriterLocation::forget);
                    let why = self.client.why_gone(*reason);
                    if let Some(why) = why.as_ref().filter(|_| why != logged) {
                        tracing::error!("this cell serves no clients: {why}");
                    }
                    logged = why;
                }
                Err(error) => {
                    let cause = format!("can't report this cell to the journal's leader: {error}");
                    reports.failed(self.env.now(), Warning::new(Topic::Nodes, cause, REACH_THE_NODES));
                }
            }
            responses.send_replace(reported.unwrap_or_default());
            tokio::select! {
                biased;
                Ok(()) = self.status.server.changed() => {}
                Ok(()) = self.status.service.changed() => {}
                Ok(()) = self.status.serving.changed() => {}
                () = self.env.sleep(REPORT_PAUSE_MAX) => {}
            }
        }
    }

    async fn report(
        &mut self,
        link: &mut LeaderLink,
        clock_warning: Option<String>,
    ) -> Result<CellResponse, WriterError> {
        let is_standby = !self.status.is_read_replica && !self.is_writer() && !self.has_session();
        // The leader may receive reports whose answers come too late. The grant of an epoch would come too late as well. So a standby
        // stays silent until the leader answers a request that changes nothing.
        if is_standby && link.is_unanswered {
            let answer = self.client.settings_newer_than(u64::MAX, RPC_DEADLINE).await;
            if let Err(error @ WriterError::Unavailable(_)) = answer {
                return Err(error);
            }
        }
        let service = self.status.service.borrow_and_update().clone();
        let (mut cell, mut details) = (self.describe(), self.details(&service));
        let more = clock_warning
            .into_iter()
            .chain(link.warning().filter(|_| is_standby));
        details
            .warnings
            .extend(more.map(|text| Warning::about_setting(&text)));
        if self.status.is_read_replica {
            mark_as_read_replica(&mut cell.unfit, &mut details);
        }
        let sent_at = self.env.now();
        cell.details = details;
        let reported = self.client.report_cell(&cell, RPC_DEADLINE).await;
        link.is_unanswered = matches!(reported, Err(WriterError::Unavailable(_)));
        if reported.is_ok() {
            link.record_answer(self.env.now().since(sent_at), self.lease);
        }
        reported
    }

    /// Returns this cell's role, if it may serve with another leader. An unfit standby may, because a cell that starts needs a leader to
    /// become fit.
    fn role_in_appeal(&self) -> Option<CutOff> {
        match self.is_writer() {
            true => Some(CutOff::Writer),
            false => (!self.status.is_read_replica).then_some(CutOff::Standby),
        }
    }

    fn has_session(&self) -> bool {
        let serving = self.status.serving.borrow();
        serving.as_ref().is_some_and(|session| session.ended().is_none())
    }

    /// Whether the journal names this process as its writer.
    fn is_writer(&self) -> bool {
        let known = self.writer_location.borrow();
        known
            .writer()
            .is_some_and(|w| w.holder == Some(self.cell.holder) && !w.released)
    }

    /// The journal counts a writer as serving from its session record on, but the takeover has further steps.
    fn check_takeover(&self, retry: &mut Retry) {
        if self.has_session() || !self.is_writer() {
            return retry.succeeded();
        }
        retry.failed(
            self.env.now(),
            Warning::new(Topic::Outage, self.unfinished_takeover(), FINISH_TAKEOVER),
        );
    }

    fn unfinished_takeover(&self) -> String {
        match &*self.status.standby_reason.borrow().why {
            "" => "the cell has not finished its takeover".to_owned(),
            why => format!("the cell has not finished its takeover: {why}"),
        }
    }

    fn check_client_limit(&self, retry: &mut Retry) {
        let Some(clients) = (self.reached_client_limit)() else {
            return retry.succeeded();
        };
        let cause = format!("the proxy takes no new client: {clients} are connected, which is its limit");
        let remedy = "Close clients, or restart `redoubt-proxy` with a larger `--clients-max NUMBER`.";
        retry.failed(self.env.now(), Warning::new(Topic::Refusals, cause, remedy));
    }

    /// Returns a warning if this standby's takeover would wait long for its clock to pass `writer_wall`.
    fn check_clock(&self, writer_wall: WallTime) -> Option<String> {
        let behind = writer_wall.since(self.env.wall());
        (behind > CLOCK_BEHIND_MAX && !self.is_writer() && !self.status.is_read_replica).then(|| {
            let cause = format!(
                "its clock is {} behind the serving cell's, so its takeover would wait for up to 30 s",
                rough_duration(behind)
            );
            with_remedy(
                &cause,
                "Run NTP on the hosts of both cells, for example with `timedatectl set-ntp true`.",
            )
        })
    }

    fn details(&self, service: &Service) -> CellDetails {
        let mut details = CellDetails {
            version: Some(version::full().to_owned()),
            ..Default::default()
        };
        let seen = self.status.server.borrow().clone();
        (details.server, details.unsettled_settings) = (seen.condition, seen.unsettled_settings);
        details.exceeds_memory_limit = seen.exceeds_memory_limit;
        details.inspection_age = seen.asked_at.map(|at| self.env.now().since(at));
        let has_sentinel = !self.cell.sentinel.is_empty() || !self.cell.tls_sentinel.is_empty();
        details.master_name_crc = has_sentinel.then(|| payload_crc(self.master_name.as_bytes()));
        details.gives_way = service.gives_way.is_some();
        details.wall = Some(self.env.wall());
        details.serving_wall = self.has_session().then(|| self.client.common_time());
        details.wall.take_if(|_| planted::on("cell_hides_its_clock"));
        // A report that arrives shows that the nodes are reached again.
        let loops = self.env.failing_loops().into_iter();
        let loops = loops
            .filter(|warning| warning.topic != Topic::Nodes && Some(warning) != service.warning.as_ref());
        let settings = seen.warnings.messages();
        let warnings = &mut details.warnings;
        warnings.extend(
            service
                .warning
                .iter()
                .cloned()
                .chain(loops.take(LOOPS_REPORTED_MAX)),
        );
        warnings.extend(settings.iter().map(|text| Warning::about_setting(text)));
        warnings.extend(self.reloads.expiry_warnings(&self.env));
        details
    }

    fn describe(&mut self) -> Cell {
        self.status.serving.mark_unchanged();
        let seen = self.status.server.borrow_and_update().clone();
        let is_master = self.has_session() && seen.at.is_some();
        let unfit = match seen.at {
            None => seen.unfit.clone(),
            Some(_) if is_master => self.hand_over_refusal.borrow().clone(),
            Some(at) if self.env.now().since(at) > REPORT_AGE_MAX => with_remedy(
                "its server has stopped answering",
                &format!(
                    "Wait if the server at {} runs a long command. Otherwise kill it, and start it again.",
                    self.upstream.address
                ),
            ),
            Some(_) => match seen.why_unfit() {
                Some(why) => why.clone(),
                // The observation is from the cell's time as the writer.
                None if seen.is_master => still_master(),
                None => String::new(),
            },
        };
        // A takeover may wait after it has promoted the server.
        let unfit = match self.is_writer() && unfit == still_master() {
            true => with_remedy(&self.unfinished_takeover(), FINISH_TAKEOVER),
            false => unfit,
        };
        // The Sentinel ports direct readers to the stale-reads ports that the cells report. A replica that is still catching up must get no
        // readers, so its cell reports no stale-reads port. The same holds for current reads at a mirror, which can't prove them (R8).
        let refuses_reads = self.has_current_reads && self.writer_location.borrow().why_read_only().is_some();
        let offered = |port: &str| match refuses_reads || (seen.is_fed && !seen.has_caught_up) {
            true => String::new(),
            false => port.to_owned(),
        };
        Cell {
            offset: seen.offset,
            unfit: fit(&unfit),
            stale_reads: offered(&self.cell.stale_reads),
            tls_stale_reads: offered(&self.cell.tls_stale_reads),
            upstream: (is_master || seen.is_fed).then(|| Upstream {
                is_master,
                ..self.upstream.clone()
            }),
            server: seen.description,
            settings: seen.settings,
            ..self.cell.clone()
        }
    }
}

/// Makes a report that of a read replica. Every cell whose `unfit` is empty may be chosen to take over.
fn mark_as_read_replica(unfit: &mut String, details: &mut CellDetails) {
    (details.is_read_replica, details.is_well_read_replica) = (true, unfit.is_empty());
    if unfit.is_empty() {
        *unfit = with_remedy(
            "it is a read replica",
            "If it should take over, restart its `redoubt-proxy` with `--takeover auto`.",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_replica_is_always_unfit_and_only_its_details_show_a_fault() {
        for (found, fault) in [("", None), (Cell::LOADING, Some(Cell::LOADING))] {
            let (mut unfit, mut details) = (found.to_owned(), CellDetails::default());
            mark_as_read_replica(&mut unfit, &mut details);
            assert!(details.is_read_replica && !unfit.is_empty());
            assert_eq!(details.fault(&unfit), fault);
        }
    }
}
