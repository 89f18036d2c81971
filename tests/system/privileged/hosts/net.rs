//! Simulates hosts with network namespaces on a bridge. A test can disconnect a host, drop packets between hosts, or slow down a host's
//! network.

use std::process::Command;

/// The path of `ip`, which starts programs in a namespace.
pub(super) const IP: &str = "/usr/sbin/ip";

/// Runs a command line.
pub(super) fn run(line: &str) -> Result<(), String> {
    let mut words = line.split_whitespace();
    let program = words.next().unwrap_or_default();
    let output = Command::new(program)
        .args(words)
        .output()
        .map_err(|e| format!("{program}: {e}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!(
            "{line}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )),
    }
}

/// A host, with its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Host {
    pub(super) name: &'static str,
    number: u8,
}

/// The hosts of the cells and of the journal nodes.
pub(super) const CELLS: [Host; 2] = [host("a", 1), host("b", 2)];
pub(super) const NODES: [Host; 3] = [host("j1", 11), host("j2", 12), host("j3", 13)];

const fn host(name: &'static str, number: u8) -> Host {
    Host { name, number }
}

pub(super) fn all() -> impl Iterator<Item = Host> {
    CELLS.into_iter().chain(NODES)
}

impl Host {
    pub(super) fn address(self) -> String {
        format!("10.77.0.{}", self.number)
    }

    fn run_inside(self, command: &str) -> Result<(), String> {
        run(&format!("{IP} netns exec {} {command}", self.name))
    }

    /// Disconnects the host in both directions.
    pub(super) fn cut_off(self) {
        run(&format!("{IP} link set v{} down", self.name)).unwrap();
    }

    /// Drops this host's packets to `other`. Packets from `other` still arrive.
    pub(super) fn drop_packets_to(self, other: Host) {
        self.run_inside(&format!("{IP} route replace blackhole {}/32", other.address()))
            .unwrap();
    }

    /// Delays this host's outgoing packets and drops some of them.
    pub(super) fn slow_down(self) -> Result<(), String> {
        self.run_inside("tc qdisc add dev eth0 root netem delay 40ms 20ms loss 2%")
    }

    /// Removes all network faults of this host.
    pub(super) fn heal(self) {
        run(&format!("{IP} link set v{} up", self.name)).unwrap();
        for other in all() {
            // The route exists only if this path was cut.
            let _ = self.run_inside(&format!("{IP} route del blackhole {}/32", other.address()));
        }
        let _ = self.run_inside("tc qdisc del dev eth0 root");
    }
}

/// Creates the network. The test itself acts as the clients' host.
pub(super) fn build() {
    let bridge = [
        "link set lo up",
        "link add br0 type bridge",
        "addr add 10.77.0.254/24 dev br0",
        "link set br0 up",
    ];
    for line in bridge {
        run(&format!("{IP} {line}")).unwrap();
    }
    for host in all() {
        let name = host.name;
        for line in [
            format!("netns add {name}"),
            format!("link add v{name} type veth peer name eth0 netns {name}"),
            format!("link set v{name} master br0"),
            format!("link set v{name} up"),
            format!("-n {name} addr add {}/24 dev eth0", host.address()),
            format!("-n {name} link set eth0 up"),
            format!("-n {name} link set lo up"),
        ] {
            run(&format!("{IP} {line}")).unwrap();
        }
    }
}
