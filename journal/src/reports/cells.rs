//! Keeps the cells' latest reports in the leader's memory, and picks the cell that should take over.
//!
//! No guarantee depends on this module, because the log decides which cell may write. This module only gives one cell priority: the cell
//! that an administrator named, or else the cell whose server is nearest to the journal's tail. A read replica always reports
//! itself as unfit, so it never gets priority.
//!
//! A cell with a *newer* server than the last master's comes last, because the older servers could not take over from it (H17). A cell
//! whose clock is far ahead comes even later, because its server would expire keys early. A cell whose server would evict keys
//! comes after all others.

mod regions;

use super::writer_clock::WriterClock;
use crate::admission::WriterState;
use crate::election::nearness::Location;
use redoubt_env::blocking::lock;
use redoubt_env::net::host_of;
use redoubt_env::planted;
use redoubt_proto::v1;
use redoubt_resp::compatibility::is_older;
use redoubt_types::limits::SUCCESSOR_CATCH_UP_MAX;
use redoubt_types::warning::{Topic, Warning, with_remedy};
use redoubt_types::{BootTime, CellDetails, ClockVote, Epoch, HolderId, HostPort, Offset, WallTime, Zone};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// The maximum number of cells that are remembered. The cell with the oldest report is dropped first.
const CELLS_MAX: usize = 64;
/// The age at which a cell's report is outdated. A cell reports twice a second.
pub(crate) const REPORT_FRESH_FOR: Duration = Duration::from_secs(2);
/// Age at which a cell is forgotten.
const FORGET_CELL_AFTER: Duration = Duration::from_secs(60);
/// A new leader has a report of every running cell after this time. A cell's report may wait 2 s for the former leader.
const FIRST_REPORTS_WITHIN: Duration = Duration::from_secs(3);
/// A silent cell counts as reporting again once its reports have arrived over this time. When a cut link returns, it first delivers old
/// reports, all at once.
const RETURN_AFTER: Duration = Duration::from_millis(400);
/// A successor that is silent for this long loses its handover. The verdict and `redoubt failover` then call that cell dead.
const SUCCESSOR_SILENCE_MAX: Duration = Duration::from_secs(5);
/// How long a planned handover reserves the lease for the successor.
const HAND_OVER_MAX: Duration = Duration::from_secs(5);
/// How long a claimant must wait for a free lease if another cell's server is nearer to the tail.
const NEAREST_CELL_HEAD_START: Duration = Duration::from_millis(150);

/// How long the other cells wait for the proxy of an adopted server.
pub(crate) const ADOPTED_RETURN_MAX: Duration = Duration::from_secs(30);
const WOULD_EVICT: &str = "the data exceeds its server's `maxmemory`, so it would evict keys or refuse writes. Send `CONFIG SET maxmemory SIZE` to \
    a proxy, which gives every server that limit. To give those keys up, pass --accept-eviction to `redoubt failover`";

/// A requested handover.
#[derive(Clone, Copy)]
struct HandOver {
    /// The epoch that must end.
    epoch: Epoch,
    to: HolderId,
    until: BootTime,
    accepts_eviction: bool,
}

impl HandOver {
    /// Whether this handover ends `epoch`, and has not expired.
    fn applies(&self, epoch: Epoch, now: BootTime) -> bool {
        self.epoch == epoch && now < self.until
    }
}

#[derive(Default)]
struct CellReports {
    /// The Raft term in which this node has collected the reports, and since when.
    term: (u64, BootTime),
    /// How often the journal had rejoined when the reports arrived.
    rejoins: u32,
    cells: BTreeMap<u64, (v1::Cell, BootTime)>,
    /// The cells' details, with their warnings.
    details: BTreeMap<HolderId, CellDetails>,
    known_settings: regions::KnownSettings,
    /// This node's wall clock at the last report.
    own_wall: WallTime,
    writer_clock: WriterClock,
    /// For each cell that was silent, when a report arrived again.
    returning: BTreeMap<u64, BootTime>,
    /// A planned handover, and the offset that the successor's server must reach before the handover begins. The wait matters if the replay
    /// that feeds the successor's server stalls. Without the wait, the writer would already have stopped, and no cell would accept writes
    /// until that replay continued.
    catching_up: Option<(HandOver, Offset)>,
    hand_over: Option<HandOver>,
    /// The zone that the writer of this epoch has reported.
    writer_zone: Option<(Epoch, Option<Zone>)>,
    /// The epoch whose lease was found free, and when this was first noticed.
    free: Option<(Epoch, BootTime)>,
    /// When the cell of an adopted server was first heard after its lease of this epoch had ended.
    adopted_heard: Option<(Epoch, BootTime)>,
    /// The latest report that a holder has stopped serving: the epoch, the holder, and the time at which it stopped, by its own wall clock.
    ended: Option<((Epoch, HolderId), WallTime)>,
    /// The description of the last master's server.
    last_server: String,
    /// The last epoch that has released subscribers, and their number.
    released_subscribers: (u64, u32),
}

impl CellReports {
    /// Returns the time to record for a report of `holder` that arrives `now`.
    fn time_of_report(&mut self, holder: u64, now: BootTime) -> BootTime {
        self.returning
            .retain(|_, since| now.since(*since) < REPORT_FRESH_FOR);
        let last = self.cells.get(&holder).map(|(_, at)| *at);
        let Some(last) = last.filter(|last| now.since(*last) > FIRST_REPORTS_WITHIN) else {
            return now;
        };
        match now.since(*self.returning.entry(holder).or_insert(now)) < RETURN_AFTER {
            true => last,
            false => now,
        }
    }

    fn details_of(&self, cell: &v1::Cell) -> Option<&CellDetails> {
        self.details.get(&HolderId::new(cell.holder)?)
    }

    fn is_newer(&self, cell: &v1::Cell) -> bool {
        is_older(&self.last_server, &cell.server) && !planted::on("h17_newer_server_takes_over_at_once")
    }

    /// Whether the clock of `cell` is far ahead of most hosts. The leader's clock breaks a tie.
    fn is_ahead(&self, cell: &v1::Cell, now: BootTime) -> bool {
        let wall = |(cell, at): &(v1::Cell, BootTime)| self.details_of(cell)?.wall_after(now.since(*at));
        let mut clocks = vec![("", self.own_wall)];
        for report in self.cells.values() {
            clocks.extend(wall(report).map(|wall| (HostPort::host_of(&report.0.address), wall)));
        }
        let own = self.cells.get(&cell.holder).and_then(wall);
        own.zip(ClockVote::among(&clocks))
            .is_some_and(|(own, vote)| vote.is_far_ahead(own))
    }

    fn would_evict(&self, cell: &v1::Cell) -> bool {
        self.details_of(cell)
            .is_some_and(|details| details.exceeds_memory_limit)
    }

    /// Returns the rank of a cell in a takeover. The lowest rank comes first.
    fn rank(&self, cell: &v1::Cell, now: BootTime) -> (bool, bool, bool) {
        (
            self.would_evict(cell),
            self.is_ahead(cell, now),
            self.is_newer(cell),
        )
    }

    fn is_read_replica(&self, cell: &v1::Cell) -> bool {
        self.details_of(cell)
            .is_some_and(|details| details.is_read_replica)
    }

    /// Whether a handover away from the writer of `epoch` is planned, or has begun.
    fn hands_over(&self, epoch: Epoch, now: BootTime) -> bool {
        let planned = [self.hand_over, self.catching_up.map(|(planned, _)| planned)];
        planned.iter().flatten().any(|p| p.applies(epoch, now))
    }

    fn drop_plan_of_silent_successor(&mut self, now: BootTime) {
        self.catching_up.take_if(|(planned, _)| {
            // The first report of a term removes the successor's earlier report.
            let report = self.cells.get(&planned.to.get());
            now.since(report.map_or(self.term.1, |(_, at)| *at)) > SUCCESSOR_SILENCE_MAX
        });
    }

    /// Begins the planned handover, if `cell` is a new report of the successor, and shows that it has caught up in time. A report from
    /// before the request proves nothing, because the successor may have stopped since.
    fn begin_hand_over(&mut self, cell: &v1::Cell, now: BootTime) {
        // The plan goes on waiting, because the master's report of an equal limit may come later.
        let would_evict = self.would_evict(cell);
        let caught_up = |(planned, tail): &mut (HandOver, Offset)| {
            planned.to.get() == cell.holder
                && now < planned.until
                && cell.unfit.is_empty()
                && cell.offset >= tail.get()
                && (planned.accepts_eviction || !would_evict)
        };
        if let Some((planned, _)) = self.catching_up.take_if(caught_up) {
            let until = now.plus(HAND_OVER_MAX);
            self.hand_over = Some(HandOver { until, ..planned });
        }
    }
}

/// Returns the time that `known` has for `epoch`. The first call for an epoch records `now`.
fn first_time(known: &mut Option<(Epoch, BootTime)>, epoch: Epoch, now: BootTime) -> BootTime {
    let same = known.filter(|(known, _)| *known == epoch);
    known.insert(same.unwrap_or((epoch, now))).1
}

/// Whether the cell served clients when it sent this report.
fn has_session(cell: &v1::Cell) -> bool {
    cell.upstream.as_ref().is_some_and(|upstream| upstream.is_master)
}

/// Returns why `cell` can't take over from `writer`, or an empty text. A former writer that is frozen, cut off or dead leaves a report
/// behind that names no reason, and whose offset may lie beyond the tail.
fn why_unfit(cell: &v1::Cell, writer: HolderId) -> String {
    if cell.holder == writer.get() || !has_session(cell) {
        return cell.unfit.clone();
    }
    with_remedy(
        "it has not reported since it was the writer",
        "Wait a few seconds. If this lasts, check that the cell's `redoubt-proxy` runs, and that its host can reach the journal nodes.",
    )
}

/// The cells' reports and the planned handover.
#[derive(Default)]
pub(crate) struct Cells(Mutex<CellReports>);

impl Cells {
    /// Returns how long `writer` may have served clients after its last renewal, measured by the writer's wall clock (H10). The result is
    /// the full duration of the lease, unless the writer reported when it stopped.
    pub(crate) fn served_after_renewal(&self, writer: &WriterState) -> Duration {
        let ended = self.end_time(writer.epoch, writer.holder);
        let ended = ended.filter(|_| writer.released);
        // The subtraction fails if the recorded renewal time is later than the stop time. That can happen because the recorded time never
        // decreases, even when the writer changes: it may come from an earlier writer whose clock was ahead. The result is then the full
        // duration of the lease.
        let served_ms = ended.and_then(|at| at.ms().checked_sub(writer.renewed_wall.ms()));
        served_ms.map_or(writer.lease, |ms| Duration::from_millis(ms).min(writer.lease))
    }

    /// Records that this node leads in `term`. Returns whether some cells may not have reported in that term yet.
    ///
    /// The reports from an earlier term are forgotten. Their age would make running cells look silent.
    pub(crate) fn lead(&self, term: u64, now: BootTime) -> bool {
        let mut reports = lock(&self.0);
        if reports.term.0 != term {
            reports.term = (term, now);
            reports.cells.clear();
            reports.known_settings = regions::KnownSettings::default();
            reports.writer_clock = WriterClock::default();
        }
        now.since(reports.term.1) < FIRST_REPORTS_WITHIN
    }

    /// Returns the warning of the cell `holder`, if it serves no client.
    pub(crate) fn outage_of(&self, holder: HolderId) -> Option<Warning> {
        let reports = lock(&self.0);
        let (cell, _) = reports.cells.get(&holder.get())?;
        reports.details_of(cell)?.warning(Topic::Outage).cloned()
    }

    /// Plans a handover for a writer that can't serve, unless one is planned already or no standby is fit. Returns the successor. Such a
    /// writer has no service to protect, so the successor's last report is enough.
    pub(crate) fn give_way(&self, writer: (Epoch, HolderId, Offset), now: BootTime) -> Option<v1::Cell> {
        let hands_over = lock(&self.0).hands_over(writer.0, now);
        let successor = (!hands_over).then(|| self.plan(writer, None, true, now).ok())??;
        lock(&self.0).begin_hand_over(&successor, now);
        Some(successor)
    }

    /// Records that `epoch` has released `count` subscribers, unless that is 0. Returns the known number for `epoch`.
    pub(crate) fn exchange_subscribers(&self, epoch: u64, count: u32) -> u32 {
        let known = &mut lock(&self.0).released_subscribers;
        if count > 0 {
            *known = (epoch, count);
        }
        known.1 * u32::from(known.0 == epoch)
    }

    pub(crate) fn record_own_clock(&self, wall: WallTime) {
        lock(&self.0).own_wall = wall;
    }

    /// Records the description of the last master's server.
    pub(crate) fn record_last_server(&self, server: &str) {
        server.clone_into(&mut lock(&self.0).last_server);
    }

    /// Records the report of `holder`, which may begin a planned handover.
    pub(crate) fn record_report(
        &self,
        holder: HolderId,
        cell: v1::Cell,
        details: CellDetails,
        now: BootTime,
    ) {
        self.put(cell, now);
        self.put_details(holder, details);
        self.check_successor(holder, now);
    }

    fn put(&self, cell: v1::Cell, now: BootTime) {
        let mut reports = lock(&self.0);
        reports.drop_plan_of_silent_successor(now);
        let reported_at = reports.time_of_report(cell.holder, now);
        // A restarted proxy has a new holder id, but belongs to the same cell. So the name and the address identify a cell.
        let is_same_cell = |old: &v1::Cell| (&old.name, &old.address) == (&cell.name, &cell.address);
        reports
            .cells
            .retain(|_, (old, at)| now.since(*at) < FORGET_CELL_AFTER && !is_same_cell(old));
        reports.remember_settings(&cell, &cell.settings, reported_at);
        reports.cells.insert(cell.holder, (cell, reported_at));
        if reports.cells.len() > CELLS_MAX
            && let Some((&oldest, _)) = reports.cells.iter().min_by_key(|(_, (_, at))| *at)
        {
            reports.cells.remove(&oldest);
        }
    }

    /// Records the details in the report of `holder`, and forgets those of forgotten cells.
    fn put_details(&self, holder: HolderId, mut new: CellDetails) {
        let (mut reports, unsettled) = (lock(&self.0), std::mem::take(&mut new.unsettled_settings));
        if !unsettled.is_empty()
            && let Some((cell, at)) = reports.cells.get(&holder.get()).cloned()
        {
            reports.remember_settings(&cell, &unsettled, at);
        }
        // The standby of a full cache may exceed the master's own limit slightly.
        new.exceeds_memory_limit &= !reports.known_settings.has_masters_memory(holder);
        let CellReports { cells, details, .. } = &mut *reports;
        details.insert(holder, new);
        details.retain(|holder, _| cells.contains_key(&holder.get()));
    }

    /// Begins the planned handover if its successor is `holder`, whose report and details have arrived `now`.
    fn check_successor(&self, holder: HolderId, now: BootTime) {
        let mut reports = lock(&self.0);
        let report = reports
            .cells
            .get(&holder.get())
            .filter(|(_, at)| *at == now && reports.catching_up.is_some());
        if let Some((cell, _)) = report.cloned() {
            reports.begin_hand_over(&cell, now);
        }
    }

    /// Whether the cells report different values for the parameter `name`.
    pub(crate) fn differ_in(&self, name: &[u8]) -> bool {
        let reports = lock(&self.0);
        let settings = reports.cells.values().flat_map(|(cell, _)| &cell.settings);
        let mut values = settings.filter_map(|it| it.as_bytes().strip_prefix(name)?.strip_prefix(b"="));
        values
            .next()
            .is_some_and(|first| values.any(|value| value != first))
    }

    /// Returns the details of all known cells.
    pub(crate) fn details(&self) -> BTreeMap<HolderId, CellDetails> {
        lock(&self.0).details.clone()
    }

    /// Records that `writer` serves clients, and that its clock showed `wall`.
    pub(crate) fn record_writer_clock(&self, writer: &WriterState, wall: WallTime, now: BootTime) {
        lock(&self.0).writer_clock.record(writer, wall, now);
    }

    /// Returns the time that the clock of the writer after `writer` must pass (H10).
    pub(crate) fn time_to_pass(&self, writer: &WriterState, now: BootTime) -> WallTime {
        lock(&self.0).writer_clock.time_to_pass(writer, now)
    }

    /// Records the zone of the writer of `epoch`.
    pub(crate) fn record_writer_zone(&self, epoch: Epoch, zone: Option<Zone>) {
        lock(&self.0).writer_zone = Some((epoch, zone));
    }

    /// Returns the location of `writer`, if it has recently reported that its server is the master, and no handover is planned.
    pub(crate) fn serving_location(&self, writer: &WriterState, now: BootTime) -> Option<Location> {
        let reports = lock(&self.0);
        let (cell, at) = reports.cells.get(&writer.holder.get())?;
        let (_, zone) = reports
            .writer_zone
            .clone()
            .filter(|(epoch, _)| *epoch == writer.epoch)?;
        let hands_over = reports.hands_over(writer.epoch, now);
        let host = host_of(&cell.address).to_owned();
        (has_session(cell) && !hands_over && now.since(*at) < REPORT_FRESH_FOR)
            .then_some(Location { zone, host })
    }

    /// Returns all known cells, with the age of their reports.
    pub(crate) fn all(&self, now: BootTime) -> Vec<v1::CellStatus> {
        let status = |(cell, at): &(v1::Cell, BootTime)| v1::CellStatus {
            cell: Some(cell.clone()),
            age_ms: now.since(*at).as_millis() as u64,
        };
        lock(&self.0).cells.values().map(status).collect()
    }

    /// Works like [`Cells::all`], but also marks the former writers before `writer` as unfit.
    pub(crate) fn all_beside(&self, writer: Option<HolderId>, now: BootTime) -> Vec<v1::CellStatus> {
        let mut all = self.all(now);
        if let Some(writer) = writer {
            for cell in all.iter_mut().filter_map(|status| status.cell.as_mut()) {
                cell.unfit = why_unfit(cell, writer);
            }
        }
        all
    }

    /// Plans a handover away from the holder `from`, which is the writer of `epoch`. Returns the successor: the cell named `to`, or the
    /// cell nearest to the tail if `to` is `None`. The handover begins once a later report shows that the successor's server has reached
    /// `tail`.
    ///
    /// # Errors
    /// When no cell can take over.
    pub(crate) fn plan(
        &self,
        (epoch, from, tail): (Epoch, HolderId, Offset),
        to: Option<&str>,
        accepts_eviction: bool,
        now: BootTime,
    ) -> Result<v1::Cell, String> {
        let mut reports = lock(&self.0);
        let cells = reports.cells.values();
        let others = cells.clone().filter(|(cell, _)| cell.holder != from.get());
        let others: Vec<_> = others
            .filter(|(cell, _)| to.is_none_or(|to| cell.name == to))
            .collect();
        let candidates = others
            .iter()
            .filter(|(cell, at)| why_unfit(cell, from).is_empty() && now.since(*at) < REPORT_FRESH_FOR)
            .filter(|(cell, _)| accepts_eviction || !reports.would_evict(cell));
        let Some((chosen, _)) =
            candidates.max_by_key(|(cell, _)| (Reverse(reports.rank(cell, now)), cell.offset))
        else {
            let reasons = others
                .iter()
                .map(|(cell, at)| match now.since(*at) < REPORT_FRESH_FOR {
                    _ if reports.is_read_replica(cell) => {
                        format!(
                            "{} is a read replica: its proxy runs with `--takeover never`",
                            cell.name
                        )
                    }
                    true if why_unfit(cell, from).is_empty() => format!("{}: {WOULD_EVICT}", cell.name),
                    true => format!("{}: {}", cell.name, why_unfit(cell, from)),
                    false => format!("{} last reported {:.0?} ago", cell.name, now.since(*at)),
                });
            let reasons: Vec<_> = reasons.collect();
            return Err(match (reasons.is_empty(), to) {
                (false, _) => format!("no other cell can take over: {}", reasons.join("; ")),
                (true, Some(to)) => {
                    let known = Vec::from_iter(cells.map(|(cell, _)| cell.name.as_str())).join(", ");
                    format!("there is no other cell called {to}; the known cells are: {known}")
                }
                (true, None) => "there is no other cell that could take over: start a standby cell, and check it with `redoubt status`".to_owned(),
            });
        };
        let chosen = chosen.clone();
        let to = HolderId::new(chosen.holder)
            .ok_or("the chosen cell can't take over: its proxy reported no id")?;
        let until = now.plus(SUCCESSOR_CATCH_UP_MAX);
        reports.catching_up = Some((
            HandOver {
                epoch,
                to,
                until,
                accepts_eviction,
            },
            tail,
        ));
        Ok(chosen)
    }

    /// Whether the writer of `epoch` must hand over now.
    pub(crate) fn must_hand_over(&self, epoch: Epoch, now: BootTime) -> bool {
        let planned = lock(&self.0).hand_over;
        planned.is_some_and(|planned| planned.applies(epoch, now))
    }

    /// Whether `claimant` should get the lease as soon as the writer of `epoch` has released it.
    pub(crate) fn is_successor(&self, claimant: HolderId, epoch: Epoch, now: BootTime) -> bool {
        let planned = lock(&self.0).hand_over;
        planned.is_some_and(|planned| planned.to == claimant && planned.applies(epoch, now))
    }

    /// Records that `holder` stopped serving in `epoch`. `at` is the time by the holder's wall clock.
    pub(crate) fn record_end(&self, epoch: Epoch, holder: HolderId, at: WallTime) {
        lock(&self.0).ended = Some(((epoch, holder), at));
    }

    /// Returns when `holder` stopped serving in `epoch`, if it reported that to this leader.
    pub(crate) fn end_time(&self, epoch: Epoch, holder: HolderId) -> Option<WallTime> {
        let (known, at) = lock(&self.0).ended?;
        (known == (epoch, holder)).then_some(at)
    }

    /// Returns how long other cells must wait for the cell of `writer`, whose server was adopted. That server may still have direct
    /// clients, and only its own proxy can bring their writes into the journal. A proxy that runs gets the time of one lease for that.
    pub(crate) fn must_wait_for_adopted(&self, writer: &WriterState, now: BootTime) -> Option<Duration> {
        let (mut reports, epoch) = (lock(&self.0), writer.epoch);
        if reports.hand_over.is_some_and(|planned| planned.epoch == epoch) {
            return None;
        }
        let since = first_time(&mut reports.free, epoch, now);
        let mut until = since.plus(ADOPTED_RETURN_MAX);
        // A proxy that stops may send a last report after its release.
        let is_heard = |(cell, at): &(v1::Cell, BootTime)| {
            writer.is_cell(&cell.name, &cell.address) && at.since(since) >= REPORT_FRESH_FOR / 4
        };
        if reports.cells.values().any(is_heard) {
            until = until.min(first_time(&mut reports.adopted_heard, epoch, now).plus(writer.lease));
        }
        Some(until.since(now)).filter(|wait| !wait.is_zero())
    }

    /// Returns how long `claimant` must wait before it takes the lease that `writer` no longer holds. A claimant waits only if another cell
    /// has priority.
    pub(crate) fn must_wait_for(
        &self,
        claimant: HolderId,
        writer: &WriterState,
        now: BootTime,
    ) -> Option<Duration> {
        let (mut reports, epoch) = (lock(&self.0), writer.epoch);
        if let Some(planned) = reports.hand_over.filter(|p| p.applies(epoch, now)) {
            return (planned.to != claimant).then(|| planned.until.since(now));
        }
        if writer.holder == claimant && !writer.released {
            // The writer continues with its own server, and no other server is nearer to the tail.
            return None;
        }
        // If this leader has no report from the claimant, there is no offset to compare, so the claimant does not wait. Such a claimant
        // may not be a cell at all (the operator is one example), and then has no server that could lag.
        let (own, _) = reports.cells.get(&claimant.get())?;
        let (offset, is_newer, rank) = (own.offset, reports.is_newer(own), reports.rank(own, now));
        let would_evict = reports.would_evict(own);
        let since = first_time(&mut reports.free, epoch, now);
        let mut rivals = reports.cells.values().filter_map(|(cell, at)| {
            // Ignore the last writer. Its server may report an offset beyond the tail, but those extra bytes are not in the journal.
            let could_win = cell.holder != claimant.get()
                && cell.holder != writer.holder.get()
                && why_unfit(cell, writer.holder).is_empty()
                && now.since(*at) < REPORT_FRESH_FOR;
            could_win.then_some(cell)
        });
        // A new leader may not have heard of an older cell yet. And a writer whose lease has lapsed may only have been delayed.
        let may_miss_cells = now.since(reports.term.1) < FIRST_REPORTS_WITHIN || !writer.released;
        // The former writer's proxy may only be restarting.
        let head_start = if would_evict {
            SUCCESSOR_SILENCE_MAX.max(writer.lease)
        } else if (is_newer && may_miss_cells) || rivals.clone().any(|cell| reports.rank(cell, now) < rank) {
            writer.lease
        } else if rivals.any(|cell| cell.offset > offset && reports.rank(cell, now) == rank) {
            NEAREST_CELL_HEAD_START
        } else {
            return None;
        };
        Some(since.plus(head_start).since(now)).filter(|wait| !wait.is_zero())
    }
}

#[cfg(test)]
mod tests;
