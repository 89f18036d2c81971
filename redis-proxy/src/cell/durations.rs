//! Holds the measurements of a cell.

use super::service::refusals::RefusalTotals;
use redoubt_types::Histogram;
use std::sync::Arc;

/// The durations and counts that a cell measures. They outlast its sessions.
#[derive(Clone)]
pub(crate) struct Durations {
    pub(crate) holds: Arc<Histogram>,
    pub(crate) takeovers: Arc<Histogram>,
    pub(crate) refusals: RefusalTotals,
}

impl Default for Durations {
    fn default() -> Self {
        Durations {
            holds: Arc::new(Histogram::of_latencies()),
            takeovers: Arc::new(Histogram::of_long_durations()),
            refusals: RefusalTotals::default(),
        }
    }
}
