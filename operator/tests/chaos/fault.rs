//! Chooses a round's faults, and says what must still work while they last.

use super::declared::Roles;
use super::world::NODES;
use crate::lab::{HOSTS, Host, WEST};
use redoubt_tests::Dice;

pub(super) const CELL_PROCESSES: [&str; 3] = ["proxy", "server", "replay"];

/// A process of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Cell(&'static str),
    Node(&'static str),
    Agent,
    Operator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill(Host, Part),
    /// The process is frozen until the end of the fault.
    Pause(Host, Part),
    /// The process is frozen permanently, so the operator has to restart it.
    Hang(Host, Part),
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
pub(super) fn choose(dice: &mut Dice, roles: &Roles) -> Vec<Fault> {
    let (first, second) = (Fault::random(dice, roles), Fault::random(dice, roles));
    // A hung replay is never combined with a second fault. That fault could make its cell the master, and the operator never restarts a
    // master because its replay hangs.
    let hangs_replay = [first, second]
        .iter()
        .any(|fault| matches!(fault, Hang(_, Part::Cell("replay"))));
    match dice.roll(5) < 3 && !first.overlaps(second) && !hangs_replay {
        true => vec![first, second],
        false => vec![first],
    }
}

/// The hosts whose kernels the client can reach.
pub(super) fn reachable(faults: &[Fault]) -> Vec<Host> {
    HOSTS
        .into_iter()
        .filter(|&host| !faults.iter().any(|fault| fault.hides(host)))
        .collect()
}

/// Whether the address must answer while the faults last. That requires a quorum and a complete cell that the client can reach. It also
/// requires the agent of each cell that may serve, because only an agent can add the address.
pub(super) fn allow_service(faults: &[Fault], roles: &Roles) -> bool {
    let works = |host, part| !faults.iter().any(|fault| fault.disables(host, part));
    let nodes = NODES
        .iter()
        .filter(|&&(name, host)| works(host, Part::Node(name)));
    let is_whole = |&host: &Host| CELL_PROCESSES.iter().all(|name| works(host, Part::Cell(name)));
    let lacks_agent = |&host: &Host| works(host, Part::Cell("proxy")) && !works(host, Part::Agent);
    nodes.count() > NODES.len() / 2
        && roles.cells.iter().any(is_whole)
        && !roles.cells.iter().any(lacks_agent)
}

impl Fault {
    fn random(dice: &mut Dice, roles: &Roles) -> Fault {
        let (any_cell, any_host) = (dice.pick(&roles.cells), dice.pick(&HOSTS));
        let cell = dice.pick(&[roles.master, any_cell, any_cell]);
        let host = dice.pick(&[roles.master, roles.master, any_cell, roles.operator, any_host]);
        let process = Part::Cell(dice.pick(&CELL_PROCESSES));
        let (node, node_host) = dice.pick(&NODES);
        match dice.roll(13) {
            // Don't hang the master's replay. It feeds no server, so the operator would notice the hang only once the cell is a standby.
            0..4 if (cell, process) == (roles.master, Part::Cell("replay")) => {
                dice.pick(&[Kill, Pause])(cell, process)
            }
            0..4 => dice.pick(&[Kill, Kill, Pause, Hang])(cell, process),
            4..9 => dice.pick(&[PowerOff, Unplug, Silence, Freeze, Suspend])(host),
            9 => dice.pick(&[Kill, Pause])(host, Part::Agent),
            10 => dice.pick(&[Kill, Pause])(roles.operator, Part::Operator),
            11 => dice.pick(&[Kill, Pause])(node_host, Part::Node(node)),
            _ => CutLink,
        }
    }

    /// Returns the affected host, and the affected process if there is only one.
    fn target(self) -> (Option<Host>, Option<Part>) {
        match self {
            Kill(host, part) | Pause(host, part) | Hang(host, part) => (Some(host), Some(part)),
            PowerOff(host) | Unplug(host) | Silence(host) | Freeze(host) | Suspend(host) => {
                (Some(host), None)
            }
            CutLink => (None, None),
        }
    }

    fn overlaps(self, other: Fault) -> bool {
        let ((host, part), (other_host, other_part)) = (self.target(), other.target());
        host == other_host && (part == other_part || part.is_none() || other_part.is_none())
    }

    fn hides(self, host: Host) -> bool {
        match self {
            PowerOff(hit) | Unplug(hit) | Silence(hit) | Suspend(hit) => hit == host,
            CutLink => WEST.contains(&host),
            Kill(..) | Pause(..) | Hang(..) | Freeze(_) => false,
        }
    }

    fn disables(self, host: Host, part: Part) -> bool {
        self.hides(host) || self.overlaps(Kill(host, part))
    }
}
