//! The faults of the simulation.

use super::simulation::Simulation;

/// What can happen to a host and its members.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Kill,
    Hang,
    Lag,
    Wipe,
    Corrupt,
    /// The host loses its workloads too.
    Reinstall,
    SilenceAgent,
    CutOff,
    /// Ends `Lag`, `SilenceAgent` and `CutOff`.
    Heal,
}

impl Fault {
    pub(super) fn strike(self, simulation: &mut Simulation, host: usize) {
        let host = format!("h{host}");
        for server in simulation.servers.iter_mut().filter(|server| server.host == host) {
            match (self, &mut server.disk) {
                (Fault::Kill, _) => server.running = None,
                (Fault::Hang, _) => server.hangs = true,
                (Fault::Lag, _) => server.lags = true,
                (Fault::Heal, _) => server.lags = false,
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
            Fault::Heal => {
                simulation.silent.remove(&host);
                simulation.cut_off.remove(&host);
            }
            _ => {}
        }
    }
}
