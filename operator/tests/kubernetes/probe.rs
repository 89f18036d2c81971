//! Runs one Kubernetes probe (readiness or liveness) against a container. It uses the delay, period, timeout and thresholds from the Pod's
//! specification.

use super::array_items;
use serde_json::Value;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

/// A running probe. It stops when this handle is dropped. A container that restarts gets new probes.
pub(super) struct Probe(watch::Receiver<bool>);

impl Probe {
    /// Starts the readiness probe, which counts as failing at first.
    pub(super) fn readiness(ip: &str, container: &Value) -> Probe {
        Probe::start(ip, container, "readinessProbe", false)
    }

    /// Starts the liveness probe, which counts as passing at first.
    pub(super) fn liveness(ip: &str, container: &Value) -> Probe {
        Probe::start(ip, container, "livenessProbe", true)
    }

    pub(super) fn passes(&self) -> bool {
        *self.0.borrow()
    }

    fn start(ip: &str, container: &Value, kind: &str, passes_at_first: bool) -> Probe {
        let probe = &container[kind];
        let (result_sender, receiver) = watch::channel(passes_at_first || probe.is_null());
        if let Some(action) = probe.get("httpGet").or(probe.get("tcpSocket")) {
            let port = array_items(&container["ports"]).find(|port| port["name"] == action["port"]);
            let address = format!("{ip}:{}", port.unwrap()["containerPort"]);
            tokio::spawn(keep_probing(address, probe.clone(), result_sender));
        }
        Probe(receiver)
    }
}

async fn keep_probing(address: String, probe: Value, result_sender: watch::Sender<bool>) {
    // The API server fills in a default for every field except the initial delay.
    let number = |key: &str| probe[key].as_u64().unwrap_or(0);
    let seconds = |key| Duration::from_secs(number(key));
    let start = Instant::now() + seconds("initialDelaySeconds");
    let mut ticks = interval_at(start, seconds("periodSeconds"));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (mut last, mut in_a_row) = (false, 0);
    while !result_sender.is_closed() {
        ticks.tick().await;
        let probing = probe_once(&address, probe["httpGet"]["path"].as_str());
        let attempt = timeout(seconds("timeoutSeconds"), probing).await;
        let passed = matches!(attempt, Ok(Ok(true)));
        in_a_row = if passed == last { in_a_row + 1 } else { 1 };
        last = passed;
        let threshold = match passed {
            true => "successThreshold",
            false => "failureThreshold",
        };
        if in_a_row >= number(threshold) {
            result_sender.send_replace(passed);
        }
    }
}

async fn probe_once(address: &str, path: Option<&str>) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    let Some(path) = path else { return Ok(true) };
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
        .await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response.split(' ').nth(1) == Some("200"))
}
