//! Tests that the virtual IP follows the master, with real agents, cells and Sentinels in the lab. The table-driven tests are in
//! `redoubt-vip`.

mod cells;
mod handovers;
mod host;
mod sentinels;
mod workloads;

use crate::lab::{CLIENT, EAST, Host, Lab, Process, WAIT_TIMEOUT, output_of, wait_for};
use redis::aio::MultiplexedConnection;
use redoubt_tests::{binary, ensure, eventually};
use std::ffi::OsStr;
use std::time::{Duration, Instant};

const IPS: [&str; 2] = ["10.77.0.100", "fd77::100"];
const ADDRESSES: [&str; 2] = ["10.77.0.100:6379", "[fd77::100]:6379"];
/// The journal nodes run in the west.
const ENDPOINTS: &str = "10.77.0.21:7100,10.77.0.22:7100,10.77.0.23:7100";
/// A time that is longer than the lifetime of an address. The kernel removes an address that has not been renewed for this long.
const LONGER_THAN_A_LIFETIME: Duration = Duration::from_millis(3500);

/// The flag that makes both addresses follow `master`.
fn virtual_ip_flag(master: &str) -> String {
    format!("--virtual-ip={master}=10.77.0.100/24,{master}=fd77::100/64")
}

/// Raises the scheduling priority of this test, and of the agents and voters that the test starts afterwards. If other tests stalled these
/// processes for one second, a host would lose its address.
fn raise_priority() {
    const NICE: i32 = -10;
    rustix::process::setpriority_process(None, NICE).unwrap();
    // With Linux autogroups, the nice value counts only within a session. So start a new session, and set that session's own nice value.
    rustix::process::setsid().unwrap();
    if std::fs::exists("/proc/self/autogroup").unwrap() {
        std::fs::write("/proc/self/autogroup", NICE.to_string()).unwrap();
    }
}

fn start(lab: &Lab, host: Host, role: &str, program: impl AsRef<OsStr>, words: &str) -> Process {
    let mut command = host.command(program);
    lab.spawn(&format!("{role}-{host}"), command.args(words.split_whitespace()))
}

fn start_node(lab: &Lab, host: Host) -> Process {
    let words = format!(
        "--name {host} --listen {} --dir node-{host} --allow-plaintext",
        host.address(7100)
    );
    start(lab, host, "node", binary("redoubt-journal"), &words)
}

async fn start_journal(lab: &Lab) -> [Process; 3] {
    let nodes = crate::lab::WEST.map(|host| start_node(lab, host));
    for endpoint in ENDPOINTS.split(',') {
        eventually("a node's start", WAIT_TIMEOUT, || CLIENT.tcp(endpoint)).await;
    }
    redoubt("bootstrap");
    nodes
}

fn redoubt(words: &str) {
    let mut command = CLIENT.command(binary("redoubt"));
    output_of(command.env("REDOUBT_ENDPOINTS", ENDPOINTS).args(words.split(' ')));
}

fn client() -> redoubt_client::Client {
    let config = redoubt_client::ClientConfig {
        endpoints: ENDPOINTS.split(',').map(str::to_owned).collect(),
        journal: Default::default(),
        cluster: None,
    };
    redoubt_client::Client::new(redoubt_env::Env::real(), config)
}

async fn call(connection: &mut MultiplexedConnection, words: &str) -> redis::RedisResult<String> {
    let words = Vec::from_iter(words.split(' '));
    redis::Cmd::new().arg(words).query_async(connection).await
}

/// Sends a command from the client's host until it succeeds, and returns the reply.
async fn reply(address: &str, words: &str) -> String {
    let send_command = || async { call(&mut CLIENT.connect(address).await?, words).await };
    eventually(words, WAIT_TIMEOUT, send_command).await
}

/// Waits until exactly these hosts have both addresses, and prints how long that took.
async fn wait_until_held_by(expected: &[Host], cause: &str) {
    let began = Instant::now();
    eventually(cause, WAIT_TIMEOUT, || async {
        let found = EAST.map(|host| (host, host.virtual_ips()));
        let is_right = |(host, held): &(Host, Vec<String>)| match expected.contains(host) {
            true => *held == ["10.77.0.100/32", "fd77::100/128"],
            false => held.is_empty(),
        };
        ensure(found.iter().all(is_right), format!("{found:?}"))
    })
    .await;
    println!("{cause}: held by {expected:?} after {:.2?}", began.elapsed());
}

/// Makes the client's neighbour cache map both addresses to `host`. The entries get `state`, such as `stale` or `permanent`.
fn point_client_at(host: Host, state: &str) {
    let mac = host.mac();
    for ip in IPS {
        CLIENT.run_ip(&format!(
            "neighbour replace {ip} lladdr {mac} dev eth0 nud {state}"
        ));
    }
}

/// Waits until the client's neighbour cache maps both addresses to `host`. The client sends nothing meanwhile, so only an announcement can
/// update the cache.
async fn wait_for_announcement(host: Host) {
    wait_for("an announcement", || {
        IPS.map(|ip| CLIENT.neighbour(ip)) == [Some(host); 2]
    })
    .await;
}

/// Runs on a host that holds the virtual IPs, and records every change of the host's addresses, even a brief change.
struct Monitor(Process);

impl Monitor {
    async fn start(lab: &Lab, host: Host) -> Monitor {
        let monitor = start(lab, host, "monitor", "ip", "monitor address");
        wait_for("a renewal", || monitor.log().contains(IPS[0])).await;
        Monitor(monitor)
    }

    #[track_caller]
    fn assert_nothing_was_removed(&self) {
        let log = self.0.log();
        assert_eq!(log.lines().find(|line| line.contains("Deleted")), None);
    }
}
