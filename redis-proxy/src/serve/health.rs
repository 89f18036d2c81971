//! Serves the health checks for load balancers and probes: `GET /primary`, `/replica?lag=1MB`, `/live`, `/ready` and
//! `/caught-up?after=30s`. The response is 200 or 503, with the reason.
//!
//! A read replica answers reads without a master. So it is ready while its own server is in order, whether or not a cell serves.

use crate::cell::CellStatus;
use crate::cell::observe::ServerObservation;
use crate::cell::service::keeps_clients_out;
use crate::session::Session;
use crate::session::backlog::parse_memory;
use crate::session::context::CellContext;
use redoubt_metrics::JsonResponse;
use redoubt_types::BootTime;
use redoubt_types::limits::RPC_DEADLINE;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// The age at which an observation of the server is out of date.
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(3);
/// The default for a replica's allowed lag, in bytes. Under heavy load, about this amount of data is on its way to a replica at any time.
const DEFAULT_LAG_BYTES: u64 = 1024 * 1024;
/// How long a standby waits for the state of the writer's lease. A probe usually gives up after 1 s.
const LEASE_DEADLINE: Duration = Duration::from_millis(300);

/// The state that the health checks read.
#[derive(Clone)]
pub(crate) struct Health {
    pub(crate) context: Arc<CellContext>,
    pub(crate) cell_status: CellStatus,
    /// When the proxy started.
    pub(crate) started: BootTime,
}

/// Returns the value of the parameter `name` in `query`. A parameter without `=` has an empty value.
fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find_map(|(key, value)| (key == name).then_some(value))
}

/// Checks that a replica could do its `job` without a wait.
fn check_replica(seen: &ServerObservation, job: &str) -> Result<(), String> {
    if let Some(why) = seen.why_unfit() {
        return Err(format!("it can't {job}: {why}"));
    }
    match seen.has_caught_up {
        true => Ok(()),
        false => Err("its server is catching up".to_owned()),
    }
}

pub(super) fn json_response(status: u16, body: &Value) -> JsonResponse {
    JsonResponse {
        status,
        json: body.to_string(),
    }
}

impl Health {
    /// Returns the answer to `GET path?query`, or `None` if the path is not a health check.
    pub(crate) async fn respond(self, path: String, query: String) -> Option<JsonResponse> {
        let bad_request = |reason: &str| Some(json_response(400, &json!({ "reason": reason })));
        let outcome = match &*path {
            "/live" => Ok("the proxy runs".to_owned()),
            "/primary" | "/master" | "/leader" => self.primary(),
            "/ready" if parameter(&query, "caught-up").is_none() => self.ready().await,
            // The probes of the chart and of the operator ask for `/ready?caught-up`.
            "/caught-up" | "/ready" => {
                match parameter(&query, "after").map_or(Ok(Duration::ZERO), redoubt_config::duration) {
                    Ok(after) => self.caught_up(after).await,
                    Err(why) => return bad_request(&format!("after: {why}")),
                }
            }
            "/replica" => {
                let lag = query
                    .split('&')
                    .find_map(|pair| pair.strip_prefix("lag="))
                    .map_or(Some(DEFAULT_LAG_BYTES), |size| parse_memory(size.as_bytes()));
                match lag {
                    Some(lag) => self.replica(lag).await,
                    None => return bad_request("?lag= must be a size, such as 100kb or 1MB"),
                }
            }
            _ => return None,
        };
        let writer = self.cell_status.writer_location.borrow().writer().cloned();
        let primary = writer.filter(|w| !w.released);
        let (status, reason) = match outcome {
            Ok(reason) => (200, reason),
            Err(reason) => (503, reason),
        };
        let role = match self.serving_session() {
            Some(_) => "primary",
            None if self.cell_status.is_read_replica => "read-replica",
            None => "standby",
        };
        let body = json!({
            "cell": self.context.config.name,
            "role": role,
            "reason": reason,
            "primary": primary.as_ref().map(|w| json!({
                "cell": w.holder_name,
                "address": w.holder_address,
                "epoch": w.epoch.map(|e| e.get()),
                "since": w.since.ms(),
            })),
        });
        Some(json_response(status, &body))
    }

    fn serving_session(&self) -> Option<Arc<Session>> {
        let session = self.cell_status.serving.borrow().clone();
        session.filter(|session| session.is_open())
    }

    fn why_not_serving(&self) -> String {
        let standby_reason = self.cell_status.standby_reason.borrow();
        match &*standby_reason.why {
            "" => "the proxy has not inspected its server yet".to_owned(),
            why => why.to_owned(),
        }
    }

    fn primary(&self) -> Result<String, String> {
        let session = self.serving_session().ok_or_else(|| self.why_not_serving())?;
        let service = self.cell_status.service.borrow();
        match (
            service.outage().filter(|it| keeps_clients_out(it)),
            &service.warning,
        ) {
            (Some(cause), _) => Err(format!("serves no client: {cause}")),
            // A load balancer must keep this cell, which still answers reads and the commands that mend the fault.
            (None, Some(warning)) => Ok(format!("serves epoch {}, but {warning}", session.epoch)),
            (None, None) => Ok(format!("serves epoch {}", session.epoch)),
        }
    }

    /// Whether a client that connects to this proxy is served, either by this cell or by the cell to which the proxy forwards it.
    async fn ready(&self) -> Result<String, String> {
        if self.serving_session().is_some() {
            return self.primary();
        }
        if self.cell_status.is_read_replica {
            return self.serves_reads();
        }
        if let Some(outage) = &self.cell_status.leader.borrow().outage
            && keeps_clients_out(outage)
        {
            return Err(format!("the serving cell reports that {outage}"));
        }
        let other = self.cell_status.writer_location.borrow().other_serving_cell();
        let other = other.ok_or_else(|| self.why_not_serving())?;
        if self.has_lease_expired().await {
            return Err(format!("the lease of {} has expired", other.cell));
        }
        if let Some(why) = self.cell_status.writer_location.borrow().why_unreached() {
            return Err(why);
        }
        Ok(format!(
            "passes clients on to {} at {}",
            other.cell, other.address
        ))
    }

    /// Whether the leader confirms that the writer's lease has expired. No node pushes that fact. A journal that does not answer in time
    /// proves nothing, so an election fails no probe.
    async fn has_lease_expired(&self) -> bool {
        let asked = self.context.client.describe_with_lease(LEASE_DEADLINE);
        let answer = self.context.env.timeout(LEASE_DEADLINE, asked).await;
        matches!(answer, Ok(Ok(journal)) if journal.writer.lease_remaining == Some(Duration::ZERO))
    }

    /// Whether a read replica can answer reads from its server.
    fn serves_reads(&self) -> Result<String, String> {
        check_replica(&self.recent_observation()?, "serve reads")?;
        match self.cell_status.leader.borrow().tail {
            Some(_) => Ok("serves reads".to_owned()),
            None => Err("it can't serve reads: the journal's leader has not sent it the tail".to_owned()),
        }
    }

    /// Whether it is safe to stop another cell, as in a rolling restart. It is safe if this cell serves. It is also safe if this cell
    /// forwards clients and could take over at once. A read replica's answer only says that it is safe to stop another read replica.
    ///
    /// A standby must also have run for at least the duration `after`. Until then, DNS caches may still give other cells the address of the
    /// process that this standby has replaced.
    async fn caught_up(&self, after: Duration) -> Result<String, String> {
        if self.serving_session().is_some() {
            return self.primary();
        }
        if !self.cell_status.is_read_replica {
            check_replica(&self.recent_observation()?, "take over")?;
        }
        let read_only = self
            .cell_status
            .writer_location
            .borrow()
            .why_read_only()
            .filter(|_| !self.cell_status.is_read_replica);
        let ready = match read_only {
            Some(why) => why.to_owned(),
            None => self.ready().await?,
        };
        if self.context.env.now().since(self.started) < after {
            return Err(format!(
                "this standby has caught up, but its proxy started less than {after:?} ago"
            ));
        }
        Ok(format!("has caught up, and {ready}"))
    }

    /// Returns the last observation of the server, if it is recent.
    fn recent_observation(&self) -> Result<ServerObservation, String> {
        let seen = self.cell_status.server.borrow().clone();
        let is_old = |at| self.context.env.now().since(at) > OBSERVATION_AGE_MAX;
        if seen.at.is_none_or(is_old) {
            return Err(format!("its server does not answer: {}", seen.unfit));
        }
        Ok(seen)
    }

    /// Whether the cell's server is a replica that is at most `lag` bytes behind the journal.
    async fn replica(&self, lag: u64) -> Result<String, String> {
        if self.serving_session().is_some() {
            return Err("its server is the master".to_owned());
        }
        let seen = self.recent_observation()?;
        if !seen.is_fed {
            return Err("its server has no link to its replay".to_owned());
        }
        // Ask a quorum. A node that is cut off could make a lagging replica look up to date.
        let described = self.context.client.describe_with_region(RPC_DEADLINE).await;
        let (journal, region) = described.map_err(|e| format!("can't read the journal's tail: {e}"))?;
        let unmirrored = match region.filter(|region| !region.own.role.leads()) {
            Some(region) => region
                .answering_remote()
                .and(region.lag_bytes())
                .ok_or("its journal does not copy the source")?,
            None => 0,
        };
        match journal.position.tail.get().saturating_sub(seen.offset.get()) + unmirrored {
            missing if missing <= lag && !seen.has_caught_up => Err("its server is catching up".to_owned()),
            missing if missing <= lag => Ok(format!(
                "its server is at most {missing} bytes behind the journal"
            )),
            missing => Err(format!(
                "its server is {missing} bytes behind the journal, but only {lag} are allowed"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_passes_only_if_it_is_fit_and_has_caught_up() {
        for (unfit, has_caught_up, passes) in
            [("", true, true), ("", false, false), ("it is older", true, false)]
        {
            let seen = ServerObservation {
                unfit: unfit.to_owned(),
                has_caught_up,
                ..ServerObservation::default()
            };
            assert_eq!(check_replica(&seen, "take over").is_ok(), passes, "{seen:?}");
        }
    }

    #[test]
    fn lag_parameter_accepts_redis_size_units() {
        for (text, expected) in [
            ("0", Some(0)),
            ("100kb", Some(102_400)),
            ("1MB", Some(1 << 20)),
            ("3g", Some(3_000_000_000)),
            ("", None),
            ("-1", None),
            ("mb", None),
            ("10 mb", None),
        ] {
            assert_eq!(parse_memory(text.as_bytes()), expected, "{text:?}");
        }
    }
}
