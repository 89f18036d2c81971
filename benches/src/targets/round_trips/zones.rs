//! Runs a cluster in three zones, with a node in each and a [relay](crate::relay) between them.
//!
//! The first zone is the benchmark's own network namespace. It also holds the cell and the clients. Each other zone is a new network
//! namespace that has only a loopback interface, so no connection can avoid the relay. A node has the same address in every zone: the node
//! listens there in its own zone, and the relay in the others.

use crate::load::{Target, add_user, local};
use crate::relay::READY;
use crate::targets::programs::{Cell, CellOptions, bootstrap, node_flags, node_name, start};
use redoubt_tests::{Program, RawClient, binary, ensure, eventually, free_port, journal_client, on_path};
use redoubt_types::JournalName;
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
pub(super) struct Zones {
    cell: Cell,
    network: Network,
}

impl Zones {
    /// Starts a cluster whose leader is far from the cell. With `names_zones`, the nodes and the proxy are told their zones.
    ///
    /// # Errors
    /// When this machine does not let the user create a network namespace.
    pub(super) async fn start(names_zones: bool) -> Result<Zones, String> {
        let network = Network::with_far_leader(names_zones).await?;
        let options = CellOptions {
            proxy: Vec::from_iter(network.zone_flag(HOME)),
            ..CellOptions::default()
        };
        let cell = Cell::start(&network.addresses, network.dir.path(), options).await;
        add_user(cell.server.port).await;
        Ok(Zones { cell, network })
    }

    pub(super) fn target(&self) -> Target {
        Target::local(self.cell.port, KEYS)
            .logged_in()
            .with_greeting(true)
    }

    /// Whether the leader is in the cell's zone.
    pub(super) async fn is_leader_near(&self) -> bool {
        self.network.leader(JournalName::DEFAULT).await == HOME
    }

    pub(super) async fn round_trip_ms(&self) -> Result<f64, String> {
        round_trip_ms(self.cell.server.port).await
    }
}

/// Returns the shortest time of a `PING` that passes both ends of the relay to a server, in milliseconds. The median would grow on a busy
/// machine, and a command would then seem to take fewer round trips.
pub(crate) async fn round_trip_ms(server_port: u16) -> Result<f64, String> {
    let (port, server) = (free_port(), local(server_port).to_string());
    let flags = ["--export", &server, "--import", &local(port).to_string(), &server].map(str::to_owned);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let _relay = start_relay(&[], &flags, dir.path(), "relay").await?;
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
    nodes: Vec<Program>,
    relays: Vec<Program>,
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
    pub(crate) async fn with_far_leader(names_zones: bool) -> Result<Network, String> {
        let mut network = Network::start(names_zones).await?;
        network.nodes = Vec::from_iter((0..3).map(|zone| network.start_node(zone)));
        // The home node comes last, so it seldom leads at first.
        bootstrap(&Vec::from_iter(network.addresses.iter().rev().cloned()), &[]).await;
        while network.leader(JournalName::DEFAULT).await == HOME {
            network.nodes.remove(HOME).stop().await;
            let is_far = || async {
                let zone = network.leader(JournalName::DEFAULT).await;
                ensure(zone != HOME, "the stopped node leads")
            };
            eventually("a far leader", DEADLINE, is_far).await;
            network.nodes.insert(HOME, network.start_node(HOME));
        }
        Ok(network)
    }

    /// Creates the zones and starts their relays.
    async fn start(names_zones: bool) -> Result<Network, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        // Each node has its own IP address, so that the product does not take any node's host for the cell's host.
        let addresses = [11, 12, 13].map(|host| format!("127.0.0.{host}:{}", free_port()));
        let unshare = [
            &path_of("unshare"),
            "--map-root-user",
            "--net",
            "sh",
            "-c",
            WITH_LOOPBACK,
        ];
        let mut relays = Vec::new();
        for (zone, own) in addresses.iter().enumerate() {
            let mut flags = vec!["--export".to_owned(), own.clone()];
            for other in addresses.iter().filter(|other| *other != own) {
                flags.extend(["--import".to_owned(), other.clone(), other.clone()]);
            }
            let wrapper = if zone == HOME { &[][..] } else { &unshare };
            relays.push(start_relay(wrapper, &flags, dir.path(), &format!("relay-{zone}")).await?);
        }
        Ok(Network {
            nodes: Vec::new(),
            relays,
            addresses,
            names_zones,
            dir,
        })
    }

    fn zone_flag(&self, zone: usize) -> Option<String> {
        self.names_zones.then(|| format!("--zone=zone-{}", zone + 1))
    }

    /// Starts a node in the namespace of its zone's relay.
    fn start_node(&self, zone: usize) -> Program {
        let mut flags = node_flags(zone, &self.addresses[zone], self.dir.path());
        flags.extend(self.zone_flag(zone));
        let (nsenter, relay) = (
            path_of("nsenter"),
            format!("--target={}", self.relays[zone].pid()),
        );
        let enter = [&*nsenter, &relay, "--user", "--net", "--preserve-credentials"];
        let wrapper = if zone == HOME { &[][..] } else { &enter };
        let node = binary("redoubt-journal");
        start_wrapped(wrapper, &node, &flags, self.dir.path(), &node_name(zone))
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

/// Starts a relay, and waits until it listens.
async fn start_relay(wrapper: &[&str], flags: &[String], dir: &Path, name: &str) -> Result<Program, String> {
    let benchmark = std::env::current_exe().expect("the benchmark's own path");
    let args = [&["relay".to_owned(), dir.display().to_string()], flags].concat();
    let mut relay = start_wrapped(wrapper, &benchmark, &args, dir, name);
    while !relay.log().contains(READY) {
        if relay.has_ended() {
            return Err(format!("a zone can't be created: {}", relay.log().trim()));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(relay)
}

/// Starts `program` through the command `wrapper`, which may be empty. The wrapper must replace itself with the program.
fn start_wrapped(wrapper: &[&str], program: &Path, args: &[String], dir: &Path, name: &str) -> Program {
    let program = std::path::absolute(program).expect("a program's path");
    let mut line = Vec::from_iter(wrapper.iter().map(|word| (*word).to_owned()));
    line.push(program.display().to_string());
    line.extend_from_slice(args);
    start(&line[0], &line[1..], dir, name)
}

fn path_of(program: &str) -> String {
    on_path(program).display().to_string()
}
