//! Remembers the replicas that have left before they acknowledged the bytes that they were sent. A server with
//! `propagation-error-behavior panic-on-replicas` does that at a command that fails (H36). This module is pure.

use crate::config::FAILING_REPLICAS_MAX;
use redoubt_types::{BootTime, Offset};
use std::collections::BTreeMap;

/// The links of one replica that have ended at the same part of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Break {
    /// The end of the bytes that the first of those links has sent.
    pub(crate) sent: Offset,
    pub(crate) since: BootTime,
    pub(crate) count: u32,
}

/// The break of each replica that has not got past it.
#[derive(Debug, Default)]
pub(crate) struct Breaks(pub(crate) BTreeMap<String, Break>);

impl Breaks {
    /// Records that the replica at `address` has ended its link.
    pub(super) fn record(&mut self, address: &str, (acked, sent): (Offset, Offset), now: BootTime) {
        if acked < sent && (self.0.len() < FAILING_REPLICAS_MAX || self.0.contains_key(address)) {
            let first = Break {
                sent,
                since: now,
                count: 0,
            };
            self.0.entry(address.to_owned()).or_insert(first).count += 1;
        }
    }

    /// Records that the replica at `address` has applied the stream up to `acked`.
    pub(super) fn pass(&mut self, address: &str, acked: Offset) {
        if self.0.get(address).is_some_and(|it| acked >= it.sent) {
            self.0.remove(address);
        }
    }
}
