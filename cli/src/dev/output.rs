//! Prints the output of `dev up`: text and a table for people, or lines of JSON for programs.
//!
//! Results go to stdout: the cluster's health, and the events after it. Progress messages go to stderr.

use super::cluster::Cluster;
use super::core::{LAST_BYTES_WAIT, Notice};
use super::health::Health;
use super::layout::{ComponentSpec, endpoints};
use super::paths::Paths;
use super::shards;
use crate::args::ComponentKind;
use crate::duration;
use crate::output::{self, Output};
use crate::quote::shell_word;
use serde::Serialize;
use std::time::Duration;

/// A line of JSON for an event.
#[derive(Default, Serialize)]
struct EventLine<'a> {
    event: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    again_in_ms: Option<u64>,
    message: &'a str,
}

/// Prints messages in the chosen output format.
pub(crate) struct DevOutput {
    pub(super) output: Output,
    pub(super) parts: Vec<ComponentSpec>,
    /// The address of the web page, if it is served.
    pub(super) ui_addresses: Vec<String>,
}

impl DevOutput {
    /// Reports that everything is healthy.
    pub(crate) fn report_healthy(&self, cluster: &Cluster, health: &[Health], paths: &Paths, took: Duration) {
        match self.output {
            Output::Json => output::line(&cluster.to_json()),
            Output::Table => {
                output::line(&self.table(cluster, health));
                output::line(&self.hints(paths, took));
            }
        }
    }

    fn table(&self, cluster: &Cluster, health: &[Health]) -> String {
        let mut table = output::headed_table(["COMPONENT", "ADDRESS", "METRICS", "PID", "HEALTH"]);
        for (component, health) in cluster.components.iter().zip(health) {
            let pid = component.pid.map_or_else(|| "-".to_owned(), |p| p.to_string());
            let health = match health {
                Ok(state) => format!("healthy: {state}"),
                Err(why) => format!("NOT healthy: {why}"),
            };
            let metrics = component.metrics.as_deref().unwrap_or("-");
            table.add_row([&component.name, &component.address, metrics, &pid, &health]);
        }
        output::table(&table)
    }

    fn hints(&self, paths: &Paths, took: Duration) -> String {
        let program = shell_word(std::env::args().next().unwrap_or_else(|| "redoubt".to_owned()));
        let nodes = endpoints(&self.parts, 0).join(",");
        let dir = shell_word(paths.dir().as_os_str().as_encoded_bytes());
        let mut lines = vec![format!(
            "\nReady after {}. Clients connect to the proxy. Try:",
            duration::format(took)
        )];
        lines.extend(
            shards::hints(&self.parts, &program, &nodes)
                .unwrap_or_else(|| self.hints_without_shards(&program, &nodes)),
        );
        lines.push(format!(
            "  {program} dev stop journal-1 --dir {dir}        # `dev start` starts it again"
        ));
        let proxies = self.parts.iter().filter(|p| p.kind == ComponentKind::Proxy);
        lines.extend(proxies.filter(|p| p.is_read_replica).map(describe_read_replica));
        let second = endpoints(&self.parts, 1).join(",");
        if !second.is_empty() {
            lines.push(format!(
                "  {program} status --endpoints {second}        # the second region"
            ));
            lines.push(format!("  {program} mirror switch --endpoints {nodes}"));
        }
        for address in &self.ui_addresses {
            lines.push(format!("Watch the cluster at http://{address}/"));
        }
        lines.push(format!(
            "Ctrl-C stops everything in order; the data stays in {dir}."
        ));
        lines.join("\n")
    }

    fn hints_without_shards(&self, program: &str, nodes: &str) -> Vec<String> {
        let port = |kind| self.parts.iter().find(|p| p.kind == kind).map(|p| p.port);
        let mut lines = Vec::new();
        if let Some(port) = port(ComponentKind::Proxy) {
            lines.push(format!("  redis-cli -p {port} set greeting hello"));
        }
        if let Some(port) = port(ComponentKind::Front) {
            lines.push(format!(
                "  redis-cli -p {port} get greeting        # at the front"
            ));
        }
        if let Some(port) = port(ComponentKind::Replica) {
            lines.push(format!(
                "  redis-cli -p {port} get greeting        # on a replica"
            ));
        }
        lines.push(format!("  {program} status --endpoints {nodes}"));
        let proxies = self.parts.iter().filter(|p| p.kind == ComponentKind::Proxy);
        let mut named: Vec<_> = proxies
            .filter(|p| !p.journal.is_default() && p.region == 0)
            .collect();
        named.dedup_by_key(|proxy| &proxy.journal);
        for ComponentSpec { port, journal, .. } in &named {
            lines.push(format!(
                "  redis-cli -p {port} set greeting hello        # in journal {journal}"
            ));
        }
        if !named.is_empty() {
            lines.push(format!("  {program} journal list --endpoints {nodes}"));
        }
        if let Some(metrics) = self.parts.iter().find_map(ComponentSpec::metrics_address) {
            lines.push(format!("  curl http://{metrics}/metrics"));
        }
        lines.push(format!("  {program} tail --endpoints {nodes}"));
        lines
    }

    /// Reports an event.
    pub(crate) fn report_notice(&self, notice: &Notice) {
        let (event, part, pid, restart_in) = match notice {
            Notice::Started { part, pid } => ("started", Some(*part), Some(*pid), None),
            Notice::Died {
                part,
                pid,
                restart_in,
                ..
            } => ("died", Some(*part), Some(*pid), *restart_in),
            Notice::Ended { part, pid } => ("ended", Some(*part), Some(*pid), None),
            Notice::Killed { part, pid, .. } => ("killed", Some(*part), Some(*pid), None),
            Notice::NotStarted { part, restart_in, .. } => ("not_started", Some(*part), None, *restart_in),
            Notice::ReplicasBehind => ("replicas_behind", None, None, None),
        };
        let name = part.map(|p| self.parts[p].name.as_str());
        self.event(EventLine {
            event,
            name,
            pid,
            again_in_ms: restart_in.map(duration::ms),
            message: &describe_notice(notice, name.unwrap_or_default()),
        });
    }

    /// Reports that the shutdown has begun or finished.
    pub(crate) fn report_shutdown(&self, event: &'static str, message: &str) {
        self.event(EventLine {
            event,
            message,
            ..EventLine::default()
        });
    }

    fn event(&self, event: EventLine<'_>) {
        match self.output {
            Output::Json => output::line(&serde_json::to_string(&event).unwrap_or_default()),
            Output::Table => output::line(event.message),
        }
    }
}

fn describe_read_replica(proxy: &ComponentSpec) -> String {
    let address = match proxy.bus_port {
        Some(_) => format!("{}, after READONLY", proxy.address()),
        None => proxy.stale_reads_address(),
    };
    let (name, journal) = (&proxy.name, &proxy.journal);
    format!("The read replica {name} of journal {journal} serves reads at {address}")
}

fn describe_restart(restart_in: Option<Duration>) -> String {
    restart_in.map_or_else(
        || "it stays down".to_owned(),
        |d| format!("it restarts in {}", duration::format(d)),
    )
}

fn describe_notice(notice: &Notice, name: &str) -> String {
    match notice {
        Notice::Started { pid, .. } => format!("{name} was started as pid {pid}"),
        Notice::Died {
            pid, why, restart_in, ..
        } => format!(
            "{name} (pid {pid}) died: {why}; {}",
            describe_restart(*restart_in)
        ),
        Notice::Ended { pid, .. } => format!("{name} (pid {pid}) has ended"),
        Notice::Killed { pid, after, .. } => {
            let after = duration::format(*after);
            format!("{name} (pid {pid}) did not end within {after}; killing it")
        }
        Notice::NotStarted { why, restart_in, .. } => {
            format!(
                "{name} can't be started: {why}; {}",
                describe_restart(*restart_in)
            )
        }
        Notice::ReplicasBehind => format!(
            "the replicas did not reach the journal's tail within {}; they will catch up at the next start",
            duration::format(LAST_BYTES_WAIT)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_death_notice_says_whether_a_restart_follows() {
        let died = |restart_in| Notice::Died {
            part: 0,
            pid: 7,
            why: "it was ended by signal 9".into(),
            restart_in,
        };
        assert_eq!(
            describe_notice(&died(Some(Duration::from_secs(1))), "master-1"),
            "master-1 (pid 7) died: it was ended by signal 9; it restarts in 1 s"
        );
        assert!(describe_notice(&died(None), "master-1").ends_with("it stays down"));
    }
}
