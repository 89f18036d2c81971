//! Measures how long it takes until only the serving host answers at the virtual IPs. The probes run on the client's host.
//!
//! The client's neighbour cache has Linux's default settings, and is never flushed.

use super::declared::get_health;
use super::deployment::{PORT, VIRTUAL_IPS};
use crate::lab::{CLIENT, Host, WAIT_TIMEOUT};
use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use std::error::Error;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};
use tokio::time::{sleep, timeout};

const PROBE_PAUSE: Duration = Duration::from_millis(100);
/// The target delay. The report counts the delays that exceed it.
const GOAL: Duration = Duration::from_secs(3);

pub(super) struct ProbeResult {
    pub(super) host: Host,
    at: SystemTime,
    /// When the serving cell asked for its epoch.
    takeover: SystemTime,
}

pub(super) async fn connect(ip: &str) -> redis::RedisResult<MultiplexedConnection> {
    CLIENT
        .connect(&SocketAddr::new(ip.parse().unwrap(), PORT).to_string())
        .await
}

/// Waits for the first probe that succeeds. Probes overlap, so one that hangs does not delay the result.
pub(super) async fn wait_until_served(reachable: &[Host]) -> ProbeResult {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut probes = FuturesUnordered::new();
    let mut failure = "no probe has ended".into();
    while Instant::now() < deadline {
        probes.push(probe(reachable));
        let mut pause = std::pin::pin!(sleep(PROBE_PAUSE));
        loop {
            tokio::select! {
                biased;
                Some(result) = probes.next() => match result {
                    Ok(probe_result) => return probe_result,
                    Err(error) => failure = error,
                },
                () = &mut pause => break,
            }
        }
    }
    panic!("the address does not answer from the serving host: {failure}");
}

/// Checks three things: both virtual IPs accept a write, the client sends the packets for both IPs to the serving host, and no other
/// `reachable` host has either IP. A successful write alone would prove little, because a standby forwards its clients to the serving cell.
pub(super) async fn probe(reachable: &[Host]) -> Result<ProbeResult, Box<dyn Error>> {
    for ip in VIRTUAL_IPS {
        let write = async { connect(ip).await?.set::<_, _, ()>("probe", ip).await };
        timeout(WAIT_TIMEOUT / 10, write)
            .await?
            .map_err(|error| format!("{ip}: {error}"))?;
    }
    let host = match VIRTUAL_IPS.map(|ip| CLIENT.neighbour(ip)) {
        [Some(ipv4), Some(ipv6)] if ipv4 == ipv6 => ipv4,
        neighbours => return Err(format!("the client's neighbours are {neighbours:?}").into()),
    };
    for &other in reachable {
        let held = other.virtual_ips();
        if held.len() != if other == host { VIRTUAL_IPS.len() } else { 0 } {
            return Err(format!("the client sends to {host}, and {other} has {held:?}").into());
        }
    }
    let at = SystemTime::now();
    let writer = &get_health(host, "/primary").await?["primary"];
    if writer["cell"] != host.name {
        return Err(format!("{host} takes {writer} for the writer").into());
    }
    let takeover = SystemTime::UNIX_EPOCH + Duration::from_millis(writer["since"].as_u64().unwrap());
    Ok(ProbeResult { host, at, takeover })
}

/// The delays until the address answered, grouped by the event from which they are measured.
#[derive(Default)]
pub(super) struct Delays(std::collections::BTreeMap<&'static str, Vec<Duration>>);

impl Delays {
    pub(super) fn during_fault(&mut self, began: SystemTime, probe_result: ProbeResult) {
        if probe_result.takeover + Duration::from_millis(1) < began {
            return self.record_delay("a fault without a takeover", began, &probe_result);
        }
        self.record_delay("a fault with a takeover", began, &probe_result);
        self.record_delay("the takeover", probe_result.takeover, &probe_result);
    }

    pub(super) fn after_repair(&mut self, repaired: SystemTime, probe_result: ProbeResult) {
        self.record_delay("the end of the fault", repaired, &probe_result);
    }

    fn record_delay(&mut self, moment: &'static str, from: SystemTime, probe_result: &ProbeResult) {
        let delay = probe_result.at.duration_since(from).unwrap_or_default();
        println!("  {} answers {delay:.2?} after {moment}", probe_result.host);
        self.0.entry(moment).or_default().push(delay);
    }

    pub(super) fn print(self) {
        for (moment, mut delays) in self.0 {
            delays.sort();
            let count = delays.len();
            let (median, maximum) = (delays[count / 2], delays[count - 1]);
            let late = delays.iter().filter(|&&delay| delay > GOAL).count();
            println!(
                "from {moment}: median {median:.2?}, maximum {maximum:.2?}, {late} of {count} over {GOAL:?}"
            );
        }
    }
}
