//! Simulates hosts with network namespaces on a bridge. A test can disconnect a host, drop packets between hosts, or slow down a host's
//! network.

use std::process::Command;

/// The path of `ip`, which starts programs in a namespace.
pub(super) const IP: &str = "/usr/sbin/ip";
/// The address of the test's own host.
const OWN_ADDRESS: &str = "10.77.0.254";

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
pub(super) const FIVE_NODES: [Host; 5] = [NODES[0], NODES[1], NODES[2], host("j4", 14), host("j5", 15)];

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

    /// Loses all packets between this host and `other`. No sender gets an error. [`Host::heal`] does not end this fault, nor the next two.
    pub(super) fn cut_from(self, other: Host) {
        self.run_inside(&misdirect(&other.address(), "eth0")).unwrap();
        other.run_inside(&misdirect(&self.address(), "eth0")).unwrap();
    }

    /// Like [`Host::cut_from`], for the test's own host.
    pub(super) fn cut_from_own_host(self) {
        self.run_inside(&misdirect(OWN_ADDRESS, "eth0")).unwrap();
        run(&misdirect(&self.address(), "br0")).unwrap();
    }

    /// Loses this host's packets of more than 1,400 bytes, in both directions. No sender gets an error. Call [`limit_packets`] first.
    pub(super) fn drop_large_packets(self) {
        run(&format!("{IP} link set v{} mtu 1400", self.name)).unwrap();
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

/// Returns the command that sends the packets for `address` to a hardware address that no host has.
fn misdirect(address: &str, device: &str) -> String {
    format!("{IP} neigh replace {address} lladdr 02:00:00:00:00:01 dev {device}")
}

/// Makes all hosts send single packets. By default the kernel passes a batch of packets whole, whatever the MTU of a link is.
pub(super) fn limit_packets(hosts: &[Host]) {
    // Without an MTU of its own, the bridge takes the smallest MTU of its ports. The test's own host would then send no large packet.
    run(&format!("{IP} link set br0 mtu 1480 gso_max_segs 1")).unwrap();
    for host in hosts {
        run(&format!("{IP} -n {} link set eth0 gso_max_segs 1", host.name)).unwrap();
    }
}

/// Creates the network with the cells and three nodes. The test itself acts as the clients' host.
pub(super) fn build() {
    build_with(&Vec::from_iter(all()));
}

/// Like [`build`], with other hosts.
pub(super) fn build_with(hosts: &[Host]) {
    let bridge = [
        "link set lo up",
        "link add br0 type bridge",
        &format!("addr add {OWN_ADDRESS}/24 dev br0"),
        "link set br0 up",
    ];
    for line in bridge {
        run(&format!("{IP} {line}")).unwrap();
    }
    for host in hosts {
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
