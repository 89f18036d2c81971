//! Runs a cluster in three zones, with a node in each and a [relay](crate::relay) between them.
//!
//! The first zone is the benchmark's own network namespace. It also holds the cell and the clients. Each other zone is a new network
//! namespace that has only a loopback interface, so no connection can avoid the relay. A node has the same address in every zone: the node
//! listens there in its own zone, and the relay in the others.

use crate::load::{Target, add_user, local};
use crate::nodes::{bootstrap, plain_cell};
use crate::relay::READY;
use redoubt_tests::{
    CellPlan, CellProcesses, Launcher, Process, RawClient, ensure, eventually, free_port, journal_client,
    on_path,
};
use redoubt_types::JournalName;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The index of the zone that holds the cell and the clients.
pub(crate) const HOME: usize = 0;
const DEADLINE: Duration = Duration::from_secs(30);
const KEYS: u64 = 100_000;
const PINGS: usize = 25;
/// Brings up the loopback interface of a new namespace, and runs a command there.
const WITH_LOOPBACK: &str = r#"PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$0" "$@""#;

/// A running cluster. Dropping this value kills its processes, which removes the namespaces.
pub(in crate::targets) struct Zones {
    cell: CellProcesses,
    network: Network,
}

impl Zones {
    /// Starts a cluster whose leader is far from the cell. With `names_zones`, the nodes and the proxy are told their zones.
    ///
    /// # Errors
    /// When this machine does not let the user create a network namespace.
    pub(in crate::targets) async fn start(names_zones: bool, round_trip: Duration) -> Result<Zones, String> {
        let network = Network::with_far_leader(names_zones, round_trip).await?;
        let mut cell = plain_cell(CellPlan::new("cell", &network.addresses.join(",")));
        cell.proxy.add_flags(&network.zone_flag(HOME));
        cell.start().await;
        cell.wait_until_serving().await;
        add_user(cell.server_port).await;
        Ok(Zones { cell, network })
    }

    pub(in crate::targets) fn target(&self) -> Target {
        Target::local(self.cell.port, KEYS)
            .logged_in()
            .with_greeting(true)
    }

    /// Whether the leader is in the cell's zone.
    pub(super) async fn is_leader_near(&self) -> bool {
        self.network.leader(JournalName::DEFAULT).await == HOME
    }

    pub(super) async fn round_trip_ms(&self) -> Result<f64, String> {
        round_trip_ms(self.cell.server_port).await
    }
}

/// Returns the shortest time of a `PING` that passes both ends of the relay to a server, in milliseconds. The median would grow on a busy
/// machine, and a command would then seem to take fewer round trips.
pub(crate) async fn round_trip_ms(server_port: u16) -> Result<f64, String> {
    let (port, server) = (free_port(), local(server_port).to_string());
    let flags = format!("--export {server} --import {} {server}", local(port));
    let dir = tempfile::tempdir().expect("a temporary directory");
    let _relay = start_relay(false, &flags, dir.path(), "relay").await?;
    let (mut client, mut times_ms) = (RawClient::connect(port).await, Vec::new());
    for _ in 0..PINGS {
        let began = Instant::now();
        client.exchange(&[b"PING"], "+PONG\r\n", DEADLINE).await;
        times_ms.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(times_ms.into_iter().fold(f64::INFINITY, f64::min))
}

/// The relay and the node of each zone.
pub(crate) struct Network {
    nodes: Vec<Process>,
    relays: Vec<Process>,
    /// The address of each zone's node.
    pub(crate) addresses: [String; 3],
    names_zones: bool,
    // This field comes last, so that the programs end before their directory is removed.
    dir: TempDir,
}

impl Network {
    /// Starts the zones and their nodes. The leader of the journal `default` is not in the home zone.
    ///
    /// # Errors
    /// When this machine does not let the user create a network namespace.
    pub(crate) async fn with_far_leader(names_zones: bool, round_trip: Duration) -> Result<Network, String> {
        let mut network = Network::start(names_zones, round_trip).await?;
        network.nodes = Vec::from_iter((0..3).map(|zone| network.node(zone)));
        network.nodes.iter_mut().for_each(Process::start);
        // The home node comes last, so it seldom leads at first.
        bootstrap(&Vec::from_iter(network.addresses.iter().rev().cloned()), "").await;
        while network.leader(JournalName::DEFAULT).await == HOME {
            network.nodes[HOME].stop().await;
            let is_far = || async {
                let zone = network.leader(JournalName::DEFAULT).await;
                ensure(zone != HOME, "the stopped node leads")
            };
            eventually("a far leader", DEADLINE, is_far).await;
            network.nodes[HOME].start();
        }
        Ok(network)
    }

    /// Creates the zones and starts their relays.
    async fn start(names_zones: bool, round_trip: Duration) -> Result<Network, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        // Each node has its own IP address, so that the product does not take any node's host for the cell's host.
        let addresses = [11, 12, 13].map(|host| format!("127.0.0.{host}:{}", free_port()));
        let mut relays = Vec::new();
        for (zone, own) in addresses.iter().enumerate() {
            let mut flags = format!("--round-trip-ms {} --export {own}", round_trip.as_millis());
            for other in addresses.iter().filter(|other| *other != own) {
                flags += &format!(" --import {other} {other}");
            }
            relays.push(start_relay(zone != HOME, &flags, dir.path(), &format!("relay-{zone}")).await?);
        }
        Ok(Network {
            nodes: Vec::new(),
            relays,
            addresses,
            names_zones,
            dir,
        })
    }

    fn zone_flag(&self, zone: usize) -> String {
        match self.names_zones {
            true => format!("--zone=zone-{}", zone + 1),
            false => String::new(),
        }
    }

    /// Prepares a node in the namespace of its zone's relay.
    fn node(&self, zone: usize) -> Process {
        let address: SocketAddr = self.addresses[zone].parse().expect("an address");
        let mut launcher = Launcher::new(self.dir.path()).ip(address.ip());
        if zone != HOME {
            let (nsenter, relay) = (path_of("nsenter"), self.relays[zone].program().pid());
            launcher = launcher.namespace(&format!(
                "{nsenter} --target={relay} --user --net --preserve-credentials"
            ));
        }
        launcher.node(
            &format!("journal-{}", zone + 1),
            address.port(),
            &self.zone_flag(zone),
        )
    }

    /// Waits until the journal has a leader, and returns its zone.
    pub(crate) async fn leader(&self, journal: &str) -> usize {
        let journal = journal_client(&self.addresses, journal);
        eventually("a leader", DEADLINE, || async {
            let leader = journal
                .describe(DEADLINE)
                .await
                .map_err(|e| e.to_string())?
                .leader;
            let zone = self.addresses.iter().position(|own| Some(own) == leader.as_ref());
            zone.ok_or_else(|| format!("the leader is {leader:?}"))
        })
        .await
    }
}

/// Starts a relay, and waits until it listens. With `is_far`, it gets a new namespace.
async fn start_relay(is_far: bool, flags: &str, dir: &Path, name: &str) -> Result<Process, String> {
    let benchmark = std::env::current_exe().expect("the benchmark's own path");
    let (benchmark, launcher) = (benchmark.display().to_string(), Launcher::new(dir));
    let mut relay = launcher.process(name, &benchmark, "");
    if is_far {
        relay = launcher.process(name, &path_of("unshare"), "--map-root-user --net sh -c");
        relay.args.extend([WITH_LOOPBACK.to_owned(), benchmark]);
    }
    relay.args.extend(["relay".to_owned(), dir.display().to_string()]);
    relay.add_flags(flags);
    relay.start();
    while !relay.log().contains(READY) {
        if relay.has_ended() {
            return Err(format!("a zone can't be created: {}", relay.log().trim()));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(relay)
}

fn path_of(program: &str) -> String {
    on_path(program).display().to_string()
}
