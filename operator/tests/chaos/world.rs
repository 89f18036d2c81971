//! Starts the services in the lab, and causes and repairs faults there.

use super::fault::{Fault, Part};
use crate::lab::{A1, A2, A3, B2, B3, HOSTS, Host, Lab, Process, clusters};
use std::collections::BTreeMap;

pub(super) const INSTANCE: &str = "orders";
pub(super) const PORT: u16 = 6379;
pub(super) const VIRTUAL_IPS: [&str; 2] = ["10.77.0.100", "fd77::100"];
/// The journal nodes. Two of them are in the east, so the east keeps the quorum when the link between the data centres is cut.
pub(super) const NODES: [(&str, Host); 3] = [("journal-1", A1), ("journal-2", A3), ("journal-3", B2)];
/// The hosts that run an operator. Each operator is named after its host.
pub(super) const OPERATORS: [Host; 2] = [A2, B3];

/// The leases have their default lengths. The other waits are shortened to keep a round short.
const DECLARATION: &str = r#"
hung-after = "5s"
failback-after = "1s"

[rules.two-sites]
master = "east"
replicas = ["west"]

[instances.orders]
rule = "two-sites"
containers = 3
port = 6379
addresses = ["10.77.0.100/24", "fd77::100/64"]
"#;

pub(super) struct World<'a> {
    lab: &'a Lab,
    /// The agents and operators.
    services: BTreeMap<(Host, Part), Process>,
}

impl<'a> World<'a> {
    pub(super) async fn start(lab: &'a Lab) -> Self {
        lab.write_members(&NODES);
        lab.declare(&format!("{DECLARATION}\n{}", clusters(&HOSTS)));
        let mut world = World {
            lab,
            services: BTreeMap::new(),
        };
        for host in HOSTS {
            world.boot(host).await;
        }
        world
    }

    pub(super) async fn cause(&self, fault: Fault) {
        match fault {
            Fault::Kill(host, part) => self.find(host, part).expect("the victim runs").kill().await,
            Fault::Pause(host, part) | Fault::Hang(host, part) => {
                self.find(host, part).expect("the victim runs").freeze();
            }
            Fault::PowerOff(host) => host.kill(),
            Fault::Unplug(host) => host.cut_off(),
            Fault::Silence(host) => host.silence(),
            Fault::Freeze(host) => host.freeze(),
            Fault::Suspend(host) => {
                host.silence();
                host.freeze();
            }
            Fault::CutLink => self.lab.cut_link(),
        }
    }

    pub(super) async fn mend(&mut self, fault: Fault) {
        match fault {
            Fault::Kill(host, part) => self.start_service(host, part).await,
            // The operator may be restarting the process by now.
            Fault::Pause(host, part) => self.find(host, part).iter().for_each(Process::thaw),
            Fault::Hang(..) => {}
            Fault::PowerOff(host) => {
                host.heal();
                self.boot(host).await;
            }
            Fault::Unplug(host) | Fault::Silence(host) => host.heal(),
            Fault::Freeze(host) | Fault::Suspend(host) => {
                host.heal();
                host.thaw();
            }
            Fault::CutLink => self.lab.heal_link(),
        }
    }

    /// Asserts that no agent or operator has exited by itself.
    pub(super) fn assert_running(&self) {
        for (service, process) in &self.services {
            assert!(process.is_running(), "{service:?} has ended");
        }
    }

    async fn boot(&mut self, host: Host) {
        self.start_service(host, Part::Agent).await;
        if OPERATORS.contains(&host) {
            self.start_service(host, Part::Operator).await;
        }
    }

    async fn start_service(&mut self, host: Host, part: Part) {
        let process = match part {
            Part::Agent => self.lab.start_supervised_agent(host, &[]).await,
            Part::Operator => self.lab.start_operator(host.name, host, &[]),
            Part::Cell(_) | Part::Node(_) => return,
        };
        self.services.insert((host, part), process);
    }

    fn find(&self, host: Host, part: Part) -> Option<Process> {
        match part {
            Part::Agent | Part::Operator => self.services.get(&(host, part)).cloned(),
            Part::Cell(process) => self.lab.process(host, INSTANCE, process),
            Part::Node(name) => self.lab.process(host, name, "node"),
        }
    }
}
