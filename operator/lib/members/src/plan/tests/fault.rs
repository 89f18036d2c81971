//! Injects faults into the simulation.

use super::simulation::Simulation;

/// A fault of a host or of its members.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Kill,
    Hang,
    Lag,
    Wipe,
    Corrupt,
    /// The node's copy of this named journal closes, and stays closed until the node restarts.
    FailCopy(char),
    /// The copy of this named journal closes and never opens again.
    BreakCopy(char),
    /// The host loses its data and its workloads.
    Reinstall,
    SilenceAgent,
    CutOff,
    /// The operator reaches the agent, but not the members.
    Firewall,
    /// The agent answers, but fails every step.
    ReadOnly,
    /// Ends `Lag`, `SilenceAgent`, `CutOff` and `ReadOnly`.
    Heal,
}

impl Fault {
    pub(super) fn inject(self, simulation: &mut Simulation, host: usize) {
        let host = format!("h{host}");
        for server in simulation.servers.iter_mut().filter(|server| server.host == host) {
            match (self, &mut server.disk) {
                (Fault::Kill, _) => server.running = None,
                (Fault::Hang, _) => server.hangs = true,
                (Fault::Lag, _) => server.lags = true,
                (Fault::Heal, _) => server.lags = false,
                (Fault::FailCopy(journal), _) => drop(server.closed.insert(journal)),
                (Fault::BreakCopy(journal), Some(disk)) => {
                    server.closed.insert(journal);
                    disk.broken.insert(journal);
                }
                (Fault::Wipe, disk) => (server.running, *disk) = (None, None),
                (Fault::Corrupt, Some(disk)) if disk.cluster.is_some() => {
                    (server.running, disk.is_corrupt) = (None, true)
                }
                _ => {}
            }
        }
        match self {
            Fault::Reinstall => simulation.servers.retain(|server| server.host != host),
            Fault::SilenceAgent => drop(simulation.silent.insert(host)),
            Fault::CutOff => drop(simulation.cut_off.insert(host)),
            Fault::Firewall => drop(simulation.firewalled.insert(host)),
            Fault::ReadOnly => drop(simulation.read_only.insert(host)),
            Fault::Heal => {
                simulation.read_only.remove(&host);
                simulation.silent.remove(&host);
                simulation.cut_off.remove(&host);
            }
            _ => {}
        }
    }
}
