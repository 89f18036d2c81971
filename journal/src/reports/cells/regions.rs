//! Describes a journal's cells to the other region, and keeps the lease from them in a switch.

use super::{CellReports, Cells, HAND_OVER_MAX, HandOver, REPORT_FRESH_FOR, has_session};
use redoubt_env::blocking::lock;
use redoubt_proto::v1;
use redoubt_types::{BootTime, Epoch, HolderId, RegionCell, RegionCells, RegionSentinel};
use std::collections::{BTreeMap, BTreeSet};

/// The list travels in gRPC metadata, whose size is limited.
const SENTINELS_MAX: usize = 3;

/// The settings that the cells have reported last. They may be unsettled, because a switch accepts equal settings at once.
#[derive(Default)]
pub(super) struct KnownSettings {
    by_holder: BTreeMap<u64, Vec<String>>,
    /// The cell that has served last, with the time of that report. It outlasts a restart of that cell's proxy.
    master: Option<(RegionCell, BootTime)>,
}

impl KnownSettings {
    /// Whether the server of `holder` is known to have at least the master's `maxmemory`.
    pub(super) fn has_masters_memory(&self, holder: HolderId) -> bool {
        let limit = |settings: &[String]| {
            let limit = settings.iter().find_map(|it| it.strip_prefix("maxmemory="));
            limit?.parse::<std::num::NonZeroU64>().ok()
        };
        let own = self
            .by_holder
            .get(&holder.get())
            .and_then(|settings| limit(settings));
        let masters = self.master.as_ref().and_then(|(cell, _)| limit(&cell.settings));
        own.zip(masters).is_some_and(|(own, masters)| own >= masters)
    }

    fn describe(&self, cell: &v1::Cell, is_fit: bool) -> RegionCell {
        let mut described = region_cell(&cell.name, &cell.server, is_fit, &cell.settings);
        described.settings = self.by_holder.get(&cell.holder).cloned().unwrap_or_default();
        described
    }
}

/// Describes a cell whose last report has these `settings`.
pub(crate) fn region_cell(name: &str, server: &str, is_fit: bool, settings: &[String]) -> RegionCell {
    let mut cell = RegionCell::default();
    (cell.name, cell.server, cell.settings) = (name.to_owned(), server.to_owned(), settings.to_vec());
    (cell.is_fit, cell.is_current) = (is_fit, !settings.is_empty());
    cell
}

fn is_fit(cell: &v1::Cell) -> bool {
    cell.unfit.is_empty() && !has_session(cell)
}

impl CellReports {
    /// Records the `settings` that came with the report `cell`.
    pub(super) fn remember_settings(&mut self, cell: &v1::Cell, settings: &[String], at: BootTime) {
        let known = &mut self.known_settings;
        // A cell that reports no settings may have a new server process, with another configuration.
        let is_kept = |holder: &u64| *holder != cell.holder && self.cells.contains_key(holder);
        known.by_holder.retain(|holder, _| is_kept(holder));
        if !settings.is_empty() {
            known.by_holder.insert(cell.holder, settings.to_vec());
        }
        if has_session(cell) && known.by_holder.contains_key(&cell.holder) {
            known.master = Some((known.describe(cell, false), at));
        }
    }

    fn running(&self, now: BootTime) -> impl Iterator<Item = &v1::Cell> {
        self.cells
            .values()
            .filter(move |(_, at)| now.since(*at) < REPORT_FRESH_FOR)
            .map(|(cell, _)| cell)
    }
}

impl Cells {
    /// Begins a handover from the writer of `epoch` to no cell, because the other region takes over. Returns when it expires.
    pub(crate) fn reserve_lease(&self, epoch: Option<Epoch>, now: BootTime) -> BootTime {
        let (mut reports, until) = (lock(&self.0), now.plus(HAND_OVER_MAX));
        reports.catching_up = None;
        reports.hand_over = epoch.zip(HolderId::new(u64::MAX)).map(|(epoch, to)| HandOver {
            epoch,
            to,
            until,
            accepts_eviction: false,
        });
        until
    }

    /// Forgets the reports if the journal has rejoined since. Their proxies are bound to the former cluster id, so none can take over.
    pub(crate) fn forget_before_rejoin(&self, rejoins: u32) {
        let mut reports = lock(&self.0);
        if std::mem::replace(&mut reports.rejoins, rejoins) != rejoins {
            reports.cells.clear();
        }
    }

    /// Returns the checksum of each name that a running Sentinel gives the master.
    pub(crate) fn master_name_crcs(&self, now: BootTime) -> Vec<u32> {
        let reports = lock(&self.0);
        let crcs = reports
            .running(now)
            .filter_map(|cell| reports.details_of(cell)?.master_name_crc);
        Vec::from_iter(BTreeSet::from_iter(crcs))
    }

    /// Returns the server of each cell that has just reported that it could take over.
    pub(crate) fn fit_servers(&self, now: BootTime) -> Vec<String> {
        let reports = lock(&self.0);
        let fit = reports.running(now).filter(|cell| is_fit(cell));
        fit.map(|cell| cell.server.clone()).collect()
    }

    /// Returns the facts that the two regions compare.
    pub(crate) fn for_regions(&self, now: BootTime) -> RegionCells {
        let (reports, mut cells) = (lock(&self.0), RegionCells::default());
        let known = &reports.known_settings;
        cells.master = known.master.clone().map(|(mut master, at)| {
            master.is_current &= now.since(at) < REPORT_FRESH_FOR;
            master
        });
        // A mirror asks its source ten times a second, and needs only the master.
        if !reports.running(now).any(has_session) {
            let running = reports.running(now).filter(|cell| !reports.is_read_replica(cell));
            let describe = |cell| known.describe(cell, is_fit(cell));
            cells.running.extend(running.map(describe));
        }
        cells
    }

    /// Returns the report of `holder`, if that cell has just reported that it serves clients.
    pub(crate) fn serving_report(&self, holder: HolderId, now: BootTime) -> Option<v1::Cell> {
        let (cell, at) = lock(&self.0).cells.get(&holder.get())?.clone();
        (has_session(&cell) && now.since(at) < REPORT_FRESH_FOR && self.outage_of(holder).is_none())
            .then_some(cell)
    }

    /// Returns the Sentinels of a few running cells, beginning with the master's.
    pub(crate) fn sentinels(&self, now: BootTime) -> Vec<RegionSentinel> {
        let reports = lock(&self.0);
        let mut cells = Vec::from_iter(
            reports
                .running(now)
                .filter(|cell| !cell.sentinel.is_empty() || !cell.tls_sentinel.is_empty()),
        );
        cells.sort_by_key(|cell| (!has_session(cell), &cell.name));
        let describe = |cell: &&v1::Cell| {
            RegionSentinel::new(
                cell.address.clone(),
                cell.sentinel.clone(),
                cell.tls_sentinel.clone(),
            )
        };
        cells.iter().take(SENTINELS_MAX).map(describe).collect()
    }
}
