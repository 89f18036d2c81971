//! Chooses a round's faults, and says what must still work while they last.

use super::declared::Roles;
use super::deployment::NODES;
use crate::lab::{HOSTS, Host, WEST};
use redoubt_tests::Random;

pub(super) const CELL_PROCESSES: [&str; 3] = ["proxy", "server", "replay"];

/// A process of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProcessKind {
    Cell(&'static str),
    Node(&'static str),
    Agent,
    Operator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill(Host, ProcessKind),
    /// The process is frozen until the end of the fault.
    Pause(Host, ProcessKind),
    /// The process is frozen permanently, so the operator has to restart it.
    Hang(Host, ProcessKind),
    PowerOff(Host),
    /// The host's cable is pulled, so its interface loses the carrier.
    Unplug(Host),
    /// The host keeps its carrier, and its packets are lost.
    Silence(Host),
    /// All processes of the host are frozen. Its kernel still answers.
    Freeze(Host),
    /// Combines `Freeze` and `Silence`.
    Suspend(Host),
    CutLink,
}

use Fault::{CutLink, Freeze, Hang, Kill, Pause, PowerOff, Silence, Suspend, Unplug};

/// Returns one fault, or two faults in about half of the rounds.
pub(super) fn choose(random: &mut Random, roles: &Roles) -> Vec<Fault> {
    let (first, second) = (Fault::random(random, roles), Fault::random(random, roles));
    // A hung replay is never combined with a second fault. The second fault could make the replay's cell the master. The replay would then
    // stay hung, because the operator does not restart a master for a hung replay.
    let hangs_replay = [first, second]
        .iter()
        .any(|fault| matches!(fault, Hang(_, ProcessKind::Cell("replay"))));
    match random.below(5) < 3 && !first.overlaps(second) && !hangs_replay {
        true => vec![first, second],
        false => vec![first],
    }
}

/// The hosts whose kernels the client can reach.
pub(super) fn reachable(faults: &[Fault]) -> Vec<Host> {
    HOSTS
        .into_iter()
        .filter(|&host| !faults.iter().any(|fault| fault.makes_unreachable(host)))
        .collect()
}

/// Whether the virtual IP must answer while the faults last. That requires a quorum of nodes, and a complete cell that the client can
/// reach. Each cell that may serve also needs a working agent, because only an agent can add the virtual IP to its host.
pub(super) fn must_serve_during(faults: &[Fault], roles: &Roles) -> bool {
    let works = |host, kind| !faults.iter().any(|fault| fault.disables(host, kind));
    let nodes = NODES
        .iter()
        .filter(|&&(name, host)| works(host, ProcessKind::Node(name)));
    let has_all_processes = |&host: &Host| {
        CELL_PROCESSES
            .iter()
            .all(|name| works(host, ProcessKind::Cell(name)))
    };
    let lacks_agent =
        |&host: &Host| works(host, ProcessKind::Cell("proxy")) && !works(host, ProcessKind::Agent);
    nodes.count() > NODES.len() / 2
        && roles.cells.iter().any(has_all_processes)
        && !roles.cells.iter().any(lacks_agent)
}

impl Fault {
    fn random(random: &mut Random, roles: &Roles) -> Fault {
        let (any_cell, any_host) = (random.pick(&roles.cells), random.pick(&HOSTS));
        let cell = random.pick(&[roles.master, any_cell, any_cell]);
        let host = random.pick(&[roles.master, roles.master, any_cell, roles.operator, any_host]);
        let process = ProcessKind::Cell(random.pick(&CELL_PROCESSES));
        let (node, node_host) = random.pick(&NODES);
        match random.below(13) {
            // Don't hang the replay of the master's cell. That replay feeds no server, so the operator would notice the hang only after the
            // cell has become a standby.
            0..4 if (cell, process) == (roles.master, ProcessKind::Cell("replay")) => {
                random.pick(&[Kill, Pause])(cell, process)
            }
            0..4 => random.pick(&[Kill, Kill, Pause, Hang])(cell, process),
            4..9 => random.pick(&[PowerOff, Unplug, Silence, Freeze, Suspend])(host),
            9 => random.pick(&[Kill, Pause])(host, ProcessKind::Agent),
            10 => random.pick(&[Kill, Pause])(roles.operator, ProcessKind::Operator),
            11 => random.pick(&[Kill, Pause])(node_host, ProcessKind::Node(node)),
            _ => CutLink,
        }
    }

    /// Returns the affected host, and the affected process if there is only one.
    fn target(self) -> (Option<Host>, Option<ProcessKind>) {
        match self {
            Kill(host, kind) | Pause(host, kind) | Hang(host, kind) => (Some(host), Some(kind)),
            PowerOff(host) | Unplug(host) | Silence(host) | Freeze(host) | Suspend(host) => {
                (Some(host), None)
            }
            CutLink => (None, None),
        }
    }

    fn overlaps(self, other: Fault) -> bool {
        let ((host, kind), (other_host, other_kind)) = (self.target(), other.target());
        host == other_host && (kind == other_kind || kind.is_none() || other_kind.is_none())
    }

    fn makes_unreachable(self, host: Host) -> bool {
        match self {
            PowerOff(affected) | Unplug(affected) | Silence(affected) | Suspend(affected) => affected == host,
            CutLink => WEST.contains(&host),
            Kill(..) | Pause(..) | Hang(..) | Freeze(_) => false,
        }
    }

    fn disables(self, host: Host, kind: ProcessKind) -> bool {
        self.makes_unreachable(host) || self.overlaps(Kill(host, kind))
    }
}
