//! Finds out whether the serving cell is alive, and whether this proxy reaches it.
//!
//! A frozen cell's kernel still accepts connections and bytes, and no other cell may take over. A client's silent connection proves nothing
//! either, because its command may be blocked. So a proxy looks for a *sign of life*: a renewal of the lease, or else the answer to a
//! *probe*, which is a connection without a client. Without one, it gives up its connections to that cell.

use super::{
    CHECK_THE_PATH, CONNECT_DEADLINE, LAST_REPLIES_WAIT, link_patience, probe_cell, remedy_for_own_limit,
};
use crate::cell::CellStatus;
use crate::cell::access::Access;
use crate::cell::serving_cell::{ServingCell, WriterLocation};
use crate::serve::accept::thread_state::Options;
use futures_util::future::join_all;
use redoubt_client::{Client, ClientError, Description, Survey, leader_among};
use redoubt_env::blocking::lock;
use redoubt_env::{Env, planted};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, HolderId, RegionStatus};
use std::io;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;

/// The longest pause between two looks for a sign of life.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(2);
/// A front also probes a living cell this often, so that its readiness is true while it has no clients.
const FRONT_PROBES_EVERY: Duration = Duration::from_secs(20);
/// How often a proxy asks for the cells, and looks up their names. It asks more often while the last answer was not in order.
const SURVEY_EVERY: Duration = Duration::from_secs(10);

/// Watches the serving cell for one proxy.
pub(crate) struct CellWatch {
    env: Env,
    client: Client,
    options: Options,
    location: watch::Receiver<WriterLocation>,
    /// The last sign of life, and the process that gave it.
    alive: Mutex<(Option<HolderId>, BootTime)>,
}

impl CellWatch {
    pub(crate) fn new(
        env: Env,
        client: Client,
        options: Options,
        location: watch::Receiver<WriterLocation>,
    ) -> Self {
        CellWatch {
            env,
            client,
            options,
            location,
            alive: Mutex::default(),
        }
    }

    /// Does the watching of a cell, for ever.
    pub(crate) async fn run(self) {
        let leases = async {
            loop {
                if self.serving_cell().is_some() {
                    drop(self.read_lease().await);
                }
                self.pause().await;
            }
        };
        tokio::join!(leases, self.probe(false), self.follow_cells(|_| true));
    }

    fn serving_cell(&self) -> Option<ServingCell> {
        self.location.borrow().other_serving_cell()
    }

    fn look_every(&self) -> Duration {
        LOOK_EVERY_MAX.min(self.options.release_deadline / 10)
    }

    /// Waits until the next look is due.
    pub(crate) async fn pause(&self) {
        self.env.sleep(self.look_every()).await;
    }

    fn record_sign_of_life(&self, holder: Option<HolderId>, at: BootTime) {
        let mut alive = lock(&self.alive);
        if alive.0 == holder {
            alive.1 = alive.1.max(at);
        }
    }

    /// Asks a quorum for the writer's lease, and for the journal's pair.
    pub(crate) async fn read_lease(&self) -> Result<(Description, Option<RegionStatus>), ClientError> {
        let asked_at = self.env.now();
        let (mut journal, region) = self.client.describe_with_region(RPC_DEADLINE).await?;
        if journal.writer.lease_remaining.is_none() && journal.writer.serves() {
            journal = self.client.describe_with_lease(RPC_DEADLINE).await?;
        }
        if journal.writer.lease_remaining.is_some_and(|left| !left.is_zero()) {
            self.record_sign_of_life(journal.writer.holder, asked_at);
        }
        Ok((journal, region))
    }

    /// Whether a quorum in `survey` belongs to another cluster than this proxy does.
    pub(crate) fn shows_other_cluster(&self, survey: &Survey) -> bool {
        let mut confirmed = survey
            .responses
            .iter()
            .filter_map(|(_, status)| status.as_ref().ok()?.confirmed());
        confirmed.any(|journal| self.client.cluster().is_some_and(|own| own != journal.cluster))
    }

    /// Probes the serving cell whenever its state is in doubt, for ever.
    pub(crate) async fn probe(&self, is_front: bool) {
        // A silent connection must end early enough for its client's deadline.
        let patience = link_patience(&self.options);
        let silence_max = patience.saturating_sub(LAST_REPLIES_WAIT).max(patience / 2);
        let mut probed = None;
        loop {
            self.pause().await;
            let Some(cell) = self.serving_cell() else {
                *lock(&self.alive) = Default::default();
                continue;
            };
            let now = self.env.now();
            let alive_at = {
                let mut alive = lock(&self.alive);
                if alive.0 != Some(cell.holder) {
                    (*alive, probed) = ((Some(cell.holder), now), None);
                }
                alive.1
            };
            let forwarding = self.location.borrow().forwarding.clone();
            let is_due = is_front && probed.is_none_or(|at| now.since(at) > FRONT_PROBES_EVERY);
            let has_failed =
                forwarding.borrow().has_failed || self.location.borrow().why_unreached().is_some();
            if !is_due && !has_failed && now.since(alive_at) < 2 * self.look_every() {
                continue;
            }
            let deadline = Some(alive_at.plus(silence_max).since(now)).filter(|left| !left.is_zero());
            let unreached = self
                .why_unreached(&cell, deadline.unwrap_or(CONNECT_DEADLINE))
                .await;
            if self.serving_cell().as_ref() != Some(&cell) {
                continue;
            }
            probed = Some(now);
            match &unreached {
                None => self.record_sign_of_life(Some(cell.holder), self.env.now()),
                // A front logs every reason itself.
                Some(why) if !is_front && self.location.borrow().why_unreached().is_none() => {
                    tracing::warn!("{why}")
                }
                Some(_) => {}
            }
            let is_silent = self.env.now().since(lock(&self.alive).1) >= silence_max;
            let silent = (is_silent && !planted::on("silent_cell_keeps_its_clients")).then_some(cell.holder);
            forwarding.send_if_modified(|it| {
                (it.has_failed, it.unreached) = (false, unreached.map(|why| (cell.holder, why)));
                std::mem::replace(&mut it.silent, silent) != silent
            });
        }
    }

    /// Probes `cell`, and returns the reason if it does not answer.
    async fn why_unreached(&self, cell: &ServingCell, deadline: Duration) -> Option<String> {
        let probe = probe_cell(&self.env, &self.options, &self.location, cell);
        let silence = || io::Error::other("it does not answer");
        let error = self
            .env
            .timeout(deadline, probe)
            .await
            .map_or(Some(silence()), Result::err)?;
        let remedy = remedy_for_own_limit(&error).unwrap_or(CHECK_THE_PATH);
        Some(format!(
            "this proxy can't forward clients to {} at {}: {error}. {remedy}",
            cell.cell, cell.address
        ))
    }

    /// Looks up the names of all cells for ever, so that a handover needs no name server. `is_in_order` judges each survey of the nodes.
    pub(crate) async fn follow_cells(&self, mut is_in_order: impl FnMut(&Survey) -> bool) {
        let began = self.env.now();
        loop {
            let survey = self.client.survey(self.client.journal()).await;
            let cells = leader_among(&survey.responses).map_or(&[][..], |leader| &leader.cells);
            let addresses = Vec::from_iter(cells.iter().map(|(cell, _)| match &self.options.peer_port {
                Some(port) => port.address_of(&cell.address),
                None => cell.address.clone(),
            }));
            let looks = join_all(addresses.iter().map(|address| self.env.net().look_up(address)));
            // A slow look-up goes on by itself.
            drop(self.env.timeout(RPC_DEADLINE, looks).await);
            // The other cells may start a little later than this proxy.
            let is_early = cells.len() < 2 && self.env.now().since(began) < SURVEY_EVERY;
            match is_in_order(&survey) && !is_early {
                true => self.env.sleep(SURVEY_EVERY).await,
                false => self.pause().await,
            }
        }
    }
}

/// Records for ever whether the serving cell's server is in protected mode, while this cell's own server is.
pub(crate) async fn follow_protection(env: Env, options: Options, mut status: CellStatus) {
    while status.server.changed().await.is_ok() {
        let is_protected = status.server.borrow().access == Some(Access::Protected);
        let (location, serving) = (
            &status.writer_location,
            status.writer_location.borrow().other_serving_cell(),
        );
        if let Some(cell) = serving.filter(|_| is_protected)
            && let Ok(Ok(Some(is_protected))) = env
                .timeout(RPC_DEADLINE, probe_cell(&env, &options, location, &cell))
                .await
        {
            location
                .borrow()
                .record_forwarding(|it| it.protected = is_protected.then_some(cell.holder));
        }
    }
}
