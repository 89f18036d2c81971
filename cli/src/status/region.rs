//! Describes a journal's pair of regions, for `redoubt status` and the web page.

use crate::{duration, output};
use redoubt_types::{RegionRole, RegionStatus};
use serde::Serialize;

/// The leader's knowledge of both regions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct RegionView {
    role: &'static str,
    /// The other journal's role in its last answer.
    remote_role: Option<&'static str>,
    remote_endpoints: String,
    remote_silence_ms: u64,
    lag_ms: Option<u64>,
    lag_bytes: Option<u64>,
    /// The same facts for people.
    pub(super) summary: String,
}

impl RegionView {
    pub(super) fn of(status: &RegionStatus) -> RegionView {
        RegionView {
            role: status.own.role.name(),
            remote_role: status.remote.as_ref().map(|remote| remote.role.name()),
            remote_endpoints: status.remote_endpoints.clone(),
            remote_silence_ms: duration::ms(status.silence),
            lag_ms: status.lag().map(duration::ms),
            lag_bytes: status.lag_bytes(),
            summary: summary(status),
        }
    }

    pub(super) fn is_source(&self) -> bool {
        self.role == RegionRole::Source.name()
    }
}

fn summary(status: &RegionStatus) -> String {
    let remote = match status.answering_remote() {
        None => "silent",
        Some(remote) if remote.partner.is_none() => "not paired",
        Some(remote) => remote.role.name(),
    };
    let lag = status.lag().map_or("unknown".to_owned(), |lag| {
        format!("at most {}", duration::format(lag))
    });
    let bytes = status
        .lag_bytes()
        .map(|bytes| format!(" ({})", output::size(bytes)))
        .unwrap_or_default();
    format!(
        "{}; lag {lag}{bytes}; other region: {remote}, at {}",
        status.own.role, status.remote_endpoints
    )
}
