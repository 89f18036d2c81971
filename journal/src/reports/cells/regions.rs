//! Describes a journal's cells to the other region, and keeps the lease from them in a switch.

use super::{CellReports, Cells, HAND_OVER_MAX, HandOver, REPORT_FRESH_FOR, has_session};
use redoubt_env::blocking::lock;
use redoubt_proto::v1;
use redoubt_types::{BootTime, Epoch, HolderId, RegionSentinel};
use std::collections::BTreeSet;

/// The list travels in gRPC metadata, whose size is limited.
const SENTINELS_MAX: usize = 3;

impl CellReports {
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
        reports.hand_over =
            epoch
                .zip(HolderId::new(u64::MAX))
                .map(|(epoch, to)| HandOver { epoch, to, until });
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
        let fit = reports
            .running(now)
            .filter(|cell| cell.unfit.is_empty() && !has_session(cell));
        fit.map(|cell| cell.server.clone()).collect()
    }

    /// Returns the name of a running cell whose release has no mirrors.
    pub(crate) fn without_regions(&self, now: BootTime) -> Option<String> {
        let reports = lock(&self.0);
        let cell = reports
            .running(now)
            .find(|cell| !reports.details_of(cell).is_some_and(|it| it.knows_regions))?;
        Some(cell.name.clone())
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
