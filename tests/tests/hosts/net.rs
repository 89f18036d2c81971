//! Hosts of their own: network namespaces on a bridge, which can be cut off, be made deaf to each other, and slow.

use std::process::Command;

/// Says to a test that it runs where it may make namespaces.
const GIVEN: &str = "REDOUBT_HOSTS";
/// Where `ip` is, for programs that are started in a namespace.
pub(super) const IP: &str = "/usr/sbin/ip";

/// Runs a command of one line.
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

/// Runs the test called `test` again in a network that nobody else has; `true` in that run.
pub(super) fn is_given(test: &str) -> bool {
    if std::env::var_os(GIVEN).is_some() {
        return true;
    }
    let inside = "mount -t tmpfs tmpfs /run/netns 2>/dev/null || { mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns; }; exec \"$0\" \"$@\"";
    let status = Command::new("unshare")
        .args(["--net", "--mount", "--propagation", "private", "sh", "-c", inside])
        .arg(std::env::current_exe().unwrap())
        .args([
            "--exact",
            &format!("hosts::{test}"),
            "--nocapture",
            "--test-threads=1",
        ])
        .env(GIVEN, "1")
        .status();
    assert!(status.unwrap().success(), "{test} failed");
    false
}

/// A host, with its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Host {
    pub(super) name: &'static str,
    number: u8,
}

/// The cells' hosts, and the journal's.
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

    fn inside(self, command: &str) -> Result<(), String> {
        run(&format!("{IP} netns exec {} {command}", self.name))
    }

    /// Nothing comes from it or to it any more.
    pub(super) fn cut_off(self) {
        run(&format!("{IP} link set v{} down", self.name)).unwrap();
    }

    /// What it sends to `other` is lost; it still hears it.
    pub(super) fn is_not_heard_by(self, other: Host) {
        self.inside(&format!("{IP} route replace blackhole {}/32", other.address()))
            .unwrap();
    }

    /// What it sends takes a while, and some of it is lost.
    pub(super) fn slow_down(self) -> Result<(), String> {
        self.inside("tc qdisc add dev eth0 root netem delay 40ms 20ms loss 2%")
    }

    /// All is as it was.
    pub(super) fn heal(self) {
        run(&format!("{IP} link set v{} up", self.name)).unwrap();
        for other in all() {
            // There is one only where it was cut.
            let _ = self.inside(&format!("{IP} route del blackhole {}/32", other.address()));
        }
        let _ = self.inside("tc qdisc del dev eth0 root");
    }
}

/// Makes the network. The test itself is a host on it, the clients'.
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
