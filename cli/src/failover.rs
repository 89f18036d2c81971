//! `redoubt failover`: hands the writer's role over to another cell, and checks that this cell serves clients.

use crate::args::{HandoverConsent, Journal};
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::leader::{Leader, LeaderView, SETTINGS_WAIT, SILENT_PROXY, reason_of};
use crate::output;
use redoubt_client::{Cell, Client, Successor, Writer, WriterError};
use redoubt_env::Env;
use redoubt_resp::compatibility::{is_older, misread_values};
use redoubt_resp::configuration::{Difference, Lines};
use redoubt_types::limits::{CLOCK_DIFFERENCE_MAX, RPC_DEADLINE, SUCCESSOR_CATCH_UP_MAX};
use redoubt_types::warning::rough_duration;
use redoubt_verdict::{Facts, hand_over_refusal, has_common_clock, product_and_version};
use std::time::Duration;

/// How long the command waits for the handover. A handover completes or expires well before this limit.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(25);
/// How long the leader may take to learn of a cell, if the cell has just started or the leader was just elected.
const CELL_DISCOVERY_WAIT: Duration = Duration::from_secs(2);
/// The leader forgets a handover that has not begun within this time. Until then, the writer may still withdraw a refusal.
const PLAN_EXPIRY: Duration = Duration::from_secs(6);
/// After this time, the leader no longer waits for the chosen cell.
const CATCH_UP_WAIT: Duration = SUCCESSOR_CATCH_UP_MAX.saturating_add(Duration::from_secs(1));
/// The pause between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

struct Handover<'a> {
    env: &'a Env,
    client: Client,
    leader: Leader,
    /// The writer at the start of the command.
    before: Writer,
    consent: HandoverConsent,
    /// The `rename-command` lines in the journal, as a cell would report them.
    recorded_renames: Vec<String>,
}

/// Hands the writer's role over to the cell `to`, and waits until the new writer serves. If `to` is `None`, the cell that is nearest to the
/// journal's tail takes over.
///
/// # Errors
/// When no cell can take over, or when the chosen cell fails to take over or serves no client.
pub(crate) async fn run(
    env: &Env,
    journal: Journal,
    to: Option<&str>,
    consent: HandoverConsent,
) -> Result<(), Failure> {
    let journal = crate::connect::leave_out_old_nodes(env, journal).await;
    let (leader, client) = (Leader::new(env, &journal), crate::connect::client(env, journal));
    let described = client.describe(REQUEST_TIMEOUT).await;
    let described = described.map_err(|e| Failure::from_client_error("can't start the handover", &e))?;
    let mut settings = client.settings(RPC_DEADLINE).await.unwrap_or_default();
    let handover = Handover {
        recorded_renames: Vec::from_iter(Lines::take_from(&mut settings).renames.report()),
        env,
        client,
        leader,
        before: described.writer,
        consent,
    };
    let next = handover.request(to).await?;
    handover.wait_for(&next, described.leader).await?;
    output::line_about(handover.client.journal(), &format!("{} serves", next.name));
    Ok(())
}

impl Handover<'_> {
    /// Asks for the handover, and returns the cell that is to serve.
    async fn request(&self, to: Option<&str>) -> Result<Cell, Failure> {
        let (env, began) = (self.env, self.env.now());
        let mut first_refused = None;
        loop {
            // Only the leader's view shows whether the successor has the master's lines.
            let Some(view) = self.leader.ask().await else {
                if env.now().since(began) >= REQUEST_TIMEOUT {
                    return Err(Failure::unavailable(
                        "can't start the handover: no leader with a quorum answers. See `redoubt health`",
                    ));
                }
                env.sleep(RETRY_PAUSE).await;
                continue;
            };
            let names = Vec::from_iter(view.cells.iter().map(|cell| cell.name.as_str()));
            let to = to.map(|name| reported_name(name, &names));
            if let Some(cell) = self.wanted_writer(&view, to) {
                return Ok(cell.clone());
            }
            // A refusal is reported for a moment after its cause has ended.
            let successor = match self.refusal(&view) {
                Some(refused) => Err(refused),
                None => self.successor(&view, to, &self.cells_ahead(&view).await),
            };
            let refused = match successor {
                Err(refused) => refused,
                // The deadline allows no second try after a lost response. The first try may have caused the handover.
                Ok(to) => match self.ask_for(to).await {
                    Ok(next) => {
                        output::note(&format!(
                            "  {} hands over to {}",
                            self.before.holder_name, next.name
                        ));
                        self.note_if_one_way(&next);
                        return Ok(next);
                    }
                    Err(WriterError::Refused { message, .. }) => Failure::failed(message),
                    Err(WriterError::Unavailable(_)) if env.now().since(began) < REQUEST_TIMEOUT => continue,
                    Err(e) => return Err(Failure::unavailable(format!("can't start the handover: {e}"))),
                },
            };
            let is_unsettled = view.cells.iter().any(|cell| cell.settings.is_empty());
            let wait = match is_unsettled && !self.recorded_renames.is_empty() {
                true => SETTINGS_WAIT,
                false => CELL_DISCOVERY_WAIT,
            };
            if env.now().since(*first_refused.get_or_insert(env.now())) >= wait {
                return Err(refused);
            }
            env.sleep(RETRY_PAUSE).await;
        }
    }

    async fn ask_for(&self, name: Option<&str>) -> Result<Cell, WriterError> {
        let accepts_eviction = self.consent.accept_eviction;
        self.client
            .hand_over(
                Successor {
                    name,
                    accepts_eviction,
                },
                RPC_DEADLINE,
            )
            .await
    }

    fn note_if_one_way(&self, next: &Cell) {
        if let Some(master) = self
            .before
            .session
            .as_ref()
            .filter(|it| is_older(&it.server, &next.server))
        {
            let [old, new] = [&master.server, &next.server].map(|server| product_and_version(server));
            output::note(&format!(
                "  this handover is one-way: once {new} has served, no {old} can take over"
            ));
        }
    }

    /// Returns the cells whose clocks are far ahead of the master's, each with that difference. It leaves out a cell with which most hosts agree.
    async fn cells_ahead<'v>(&self, view: &'v LeaderView) -> Vec<(&'v Cell, Duration)> {
        let master = view
            .report_of(self.before.holder)
            .and_then(|cell| cell.details.wall);
        let master = master.unwrap_or(view.writer.renewed_wall);
        let ahead = |cell: &'v Cell| Some((cell, cell.details.wall?.since(master)));
        let mut cells = Vec::from_iter(view.cells.iter().filter_map(ahead));
        cells.retain(|(_, ahead)| *ahead > CLOCK_DIFFERENCE_MAX && !self.consent.accept_clock_ahead);
        if !cells.is_empty() {
            let (journal, survey) = (
                self.client.journal(),
                self.client.survey(self.client.journal()).await,
            );
            cells.retain(|(cell, _)| !has_common_clock(&Facts::of(journal, &survey, &[]), &cell.name));
        }
        cells
    }

    /// Returns the cell to ask for, or `None` if the leader may choose. A disabled command would work again on a cell that lacks its line.
    fn successor<'v>(
        &self,
        view: &'v LeaderView,
        to: Option<&'v str>,
        ahead: &[(&Cell, Duration)],
    ) -> Result<Option<&'v str>, Failure> {
        // A cell reports no settings for some seconds after a start or a change, and a new leader has no report yet.
        let reported = view.report_of(self.before.holder).map(|master| &master.settings);
        let wanted = reported
            .filter(|it| !it.is_empty())
            .unwrap_or(&self.recorded_renames);
        let missing = |cell: &Cell| Difference::of(wanted, &cell.settings).lacking();
        let misreads = |cell: &Cell| {
            let master = self
                .before
                .session
                .as_ref()
                .filter(|_| !self.consent.accept_newer_server)?;
            let fault =
                misread_values(&master.server, &cell.server).filter(|_| !cell.details.is_read_replica)?;
            Some(format!(
                "the handover to {} is one-way. {fault}. Install that release on the cell. If your data has no such value, pass \
                 --accept-newer-server",
                cell.name
            ))
        };
        let obstacle = |cell: &Cell| match ahead.iter().find(|(it, _)| it.holder == cell.holder) {
            Some((_, difference)) => Some(format!(
                "the clock of {} is {} ahead of the serving cell's, so it would expire keys early. Run NTP on both hosts. To give those keys \
                 up, pass --accept-clock-ahead",
                cell.name,
                rough_duration(*difference)
            )),
            None if self.consent.accept_missing_lines || missing(cell).is_empty() => misreads(cell),
            None => Some(format!(
                "{} does not report these lines of the serving server's configuration: {}. Add them, and restart its server: `redoubt settings lines` \
                 prints them. To give them up, pass --accept-missing-lines",
                cell.name,
                Difference::list(&missing(cell))
            )),
        };
        let standbys = view
            .cells
            .iter()
            .filter(|cell| Some(cell.holder) != self.before.holder)
            // A cell that has just been upgraded may become fit before the leader gets the request.
            .filter(|cell| cell.unfit.is_empty() || misreads(cell).is_some())
            .filter(|cell| to.is_none_or(|name| cell.name == name));
        let Some(why) = standbys.clone().find_map(obstacle) else {
            return Ok(to);
        };
        let best = standbys
            .filter(|cell| obstacle(cell).is_none())
            .max_by_key(|cell| cell.offset);
        best.map(|cell| Some(cell.name.as_str()))
            .ok_or_else(|| Failure::failed(why))
    }

    /// Returns the cell that holds the lease, if the command needs no handover away from that cell.
    fn wanted_writer<'v>(&self, view: &'v LeaderView, to: Option<&str>) -> Option<&'v Cell> {
        let writer = &view.writer;
        let is_wanted = match to {
            Some(name) => writer.holder_name == name,
            None => self.before.serves() && writer.holder != self.before.holder,
        };
        view.report_of(writer.holder)
            .filter(|_| is_wanted && view.has_lease())
    }

    /// Waits until `next` serves clients. `asked` is the leader that has the request.
    async fn wait_for(&self, next: &Cell, mut asked: Option<String>) -> Result<(), Failure> {
        let (env, began, name) = (self.env, self.env.now(), &next.name);
        let too_late = |why: &str| {
            Failure::unavailable(format!(
                "{name} has not taken over within {HANDOVER_TIMEOUT:?}: {why}"
            ))
        };
        let (mut failure, mut asked_at) = (too_late("see `redoubt health`"), began);
        while env.now().since(began) < HANDOVER_TIMEOUT {
            match self.leader.ask().await {
                None => {}
                Some(view) if view.writer.holder == Some(next.holder) => match view.check_service(next) {
                    Ok(()) => return Ok(()),
                    Err(why) => failure = Failure::failed(format!("{name} is the writer, but {why}")),
                },
                Some(view) if view.writer.epoch > self.before.epoch && view.writer.serves() => {
                    return Err(lost_to_another(&view, next));
                }
                Some(view) if view.writer.epoch > self.before.epoch => {}
                Some(view) => {
                    let report = view.report_of(Some(next.holder));
                    failure = too_late(why_late(report));
                    // The leader has given up in both cases, and the writer has not stopped.
                    let is_waiting = view.writer.serves() && view.address == asked;
                    if is_waiting && view.has_lost(next.holder) {
                        return Err(Failure::unavailable(format!(
                            "{name} has not taken over: {SILENT_PROXY}"
                        )));
                    }
                    let has_expired = is_waiting && env.now().since(asked_at) >= CATCH_UP_WAIT;
                    // The cell's data may exceed its limit only once it has caught up. The leader's refusal explains that.
                    if has_expired
                        && !self.consent.accept_eviction
                        && report.is_some_and(|it| it.details.exceeds_memory_limit)
                        && let Err(WriterError::Refused { message, .. }) = self.ask_for(Some(name)).await
                    {
                        return Err(Failure::failed(message));
                    }
                    if let Some(unfit) = report.filter(|it| has_expired && !it.unfit.is_empty()) {
                        return Err(Failure::failed(format!(
                            "{name} can't take over{}",
                            reason_of(unfit)
                        )));
                    }
                    let refused = self.refusal(&view);
                    if let Some(refused) = refused.filter(|_| env.now().since(began) >= PLAN_EXPIRY) {
                        return Err(refused);
                    }
                    // A leader keeps the request only in its memory. The repeated request names the cell, so it can't cause a second
                    // handover: the leader refuses a handover to the writer.
                    if view.address != asked && view.writer.serves() && self.ask_for(Some(name)).await.is_ok()
                    {
                        (asked, asked_at) = (view.address, env.now());
                    }
                }
            }
            env.sleep(RETRY_PAUSE).await;
        }
        Err(failure)
    }

    /// Returns the failure to show if the former writer reports that it refuses a handover.
    fn refusal(&self, view: &LeaderView) -> Option<Failure> {
        // Only an adopted server of a shard causes a refusal.
        redoubt_shards::split_shard_name(self.client.journal())?;
        let cell = view.report_of(self.before.holder)?;
        let why = hand_over_refusal(cell)?;
        Some(Failure::failed(format!("{} can't hand over: {why}", cell.name)))
    }
}

/// Returns the name under which the cell `name` reports to the leader. A cell reports under its proxy's name. `dev up` calls a cell
/// `cell-1` in cluster.json, and that cell's proxy `proxy-1`.
fn reported_name<'a>(name: &'a str, reported: &[&'a str]) -> &'a str {
    let number = name.strip_prefix("cell-").filter(|_| !reported.contains(&name));
    let proxy = reported
        .iter()
        .find(|other| number.is_some() && other.strip_prefix("proxy-") == number);
    proxy.map_or(name, |proxy| proxy)
}

/// Explains a handover that has not begun. `report` is that of the chosen cell.
fn why_late(report: Option<&Cell>) -> &str {
    match report.map(|cell| cell.unfit.as_str()) {
        None => SILENT_PROXY,
        Some("") => "its server may not have caught up. See `redoubt events` and that cell's log",
        Some(unfit) => unfit,
    }
}

fn lost_to_another(view: &LeaderView, next: &Cell) -> Failure {
    let reason = view.report_of(Some(next.holder)).map(reason_of);
    Failure::failed(format!(
        "{} is now the writer, because the chosen cell {} could not take over{}",
        view.writer.holder_name,
        next.name,
        reason.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_of_dev_up_has_two_names() {
        let dev = ["proxy-1", "proxy-2"];
        assert_eq!(reported_name("proxy-2", &dev), "proxy-2");
        assert_eq!(reported_name("cell-2", &dev), "proxy-2");
        assert_eq!(reported_name("cell-3", &dev), "cell-3");
        assert_eq!(reported_name("cell-1", &["proxy-1", "cell-1"]), "cell-1");
        assert_eq!(reported_name("east", &["west"]), "east");
    }
}
