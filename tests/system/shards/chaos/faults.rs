//! Kills, pauses and cuts off processes.
//!
//! All processes use the loopback interface of the test's private network. The processes of each *host* have their own user id, so a routing
//! rule can drop their packets to another host's ports. Clients always reach every host.

use rustix::process::Signal;
use std::io::Write;
use std::process::{Command, Stdio};

/// A cell, a node or a stock server.
#[derive(Clone)]
pub(super) struct Host {
    pub(super) user: u32,
    /// The ports to which other hosts connect.
    pub(super) ports: Vec<u16>,
    /// The processes that a fault hits.
    pub(super) pids: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Kill,
    Pause,
    CutOff,
    /// Cuts only between the masters of the source and the target, or between two nodes.
    CutLink,
}

/// The serving cell of a shard, one of its processes, or the leader of the shard's journal. In a stock cluster, `Node` is the shard's
/// replica, and every other part is its master.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Part {
    Cell,
    Proxy,
    Server,
    Node,
}

/// A run takes the faults in this order, from a random start. So a short run has different actions too.
pub(super) const FAULTS: [(Action, Part); 12] = [
    (Action::Kill, Part::Cell),
    (Action::Pause, Part::Proxy),
    (Action::CutOff, Part::Node),
    (Action::Kill, Part::Proxy),
    (Action::Pause, Part::Node),
    (Action::CutOff, Part::Cell),
    (Action::Kill, Part::Node),
    (Action::Pause, Part::Cell),
    (Action::CutLink, Part::Cell),
    (Action::Kill, Part::Server),
    (Action::Pause, Part::Server),
    (Action::CutLink, Part::Node),
];

/// Makes room for rules that apply before local delivery. Call this only in a private network.
pub(super) fn prepare_network() {
    run_ip("rule add pref 100 lookup local\nrule del pref 0\n");
}

pub(super) struct Fault {
    pub(super) action: Action,
    pub(super) victim: Host,
    /// The hosts from which a cut separates the victim.
    pub(super) others: Vec<Host>,
}

impl Fault {
    pub(super) fn begin(&self) {
        match self.action {
            Action::Kill => self.signal(Signal::KILL),
            Action::Pause => self.signal(Signal::STOP),
            Action::CutOff | Action::CutLink => self.change_rules("add"),
        }
    }

    /// Returns the processes that must be started again.
    pub(super) fn end(self) -> Vec<u32> {
        match self.action {
            Action::Kill => return self.victim.pids,
            Action::Pause => self.signal(Signal::CONT),
            Action::CutOff | Action::CutLink => self.change_rules("del"),
        }
        Vec::new()
    }

    fn signal(&self, signal: Signal) {
        for pid in &self.victim.pids {
            redoubt_tests::send_signal(*pid, signal).unwrap();
        }
    }

    fn change_rules(&self, verb: &str) {
        let others = self.others.iter().filter(|other| other.user != self.victim.user);
        let mut lines = String::new();
        for (Host { user, .. }, to) in others.flat_map(|other| [(other, &self.victim), (&self.victim, other)])
        {
            for port in &to.ports {
                lines += &format!("rule {verb} pref 10 uidrange {user}-{user} dport {port} blackhole\n");
            }
        }
        run_ip(&lines);
    }
}

fn run_ip(lines: &str) {
    let mut ip = Command::new("ip")
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    ip.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    assert!(ip.wait().unwrap().success(), "{lines}");
}
