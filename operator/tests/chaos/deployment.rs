//! Starts the services in the lab, and causes and repairs faults there.

use super::fault::{Fault, ProcessKind};
use crate::lab::{A1, A2, A3, B2, B3, HOSTS, Host, Lab, Process, clusters};
use std::collections::BTreeMap;

pub(super) const INSTANCE: &str = "orders";
pub(super) const PORT: u16 = 6379;
pub(super) const VIRTUAL_IPS: [&str; 2] = ["10.77.0.100", "fd77::100"];
/// The journal nodes. Two of them are in the data centre `east`, so `east` keeps the quorum when the link between the data centres is cut.
pub(super) const NODES: [(&str, Host); 3] = [("journal-1", A1), ("journal-2", A3), ("journal-3", B2)];
/// The hosts that run an operator. Each operator is named after its host.
pub(super) const OPERATORS: [Host; 2] = [A2, B3];

/// The leases have their default lengths. The other delays are shortened, so that each round of the test ends quickly.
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
allow-no-password = true
addresses = ["10.77.0.100/24", "fd77::100/64"]
"#;

pub(super) struct Deployment<'a> {
    lab: &'a Lab,
    /// The agents and operators.
    services: BTreeMap<(Host, ProcessKind), Process>,
}

impl<'a> Deployment<'a> {
    pub(super) async fn start(lab: &'a Lab) -> Self {
        lab.write_members(&NODES);
        lab.declare(&format!("{DECLARATION}\n{}", clusters(&HOSTS)));
        let mut deployment = Deployment {
            lab,
            services: BTreeMap::new(),
        };
        for host in HOSTS {
            deployment.boot(host).await;
        }
        deployment
    }

    pub(super) async fn cause(&self, fault: Fault) {
        match fault {
            Fault::Kill(host, kind) => self.find(host, kind).expect("the victim runs").kill().await,
            Fault::Pause(host, kind) | Fault::Hang(host, kind) => {
                self.find(host, kind).expect("the victim runs").freeze();
            }
            Fault::PowerOff(host) => host.kill(),
            Fault::Unplug(host) => host.unplug(),
            Fault::Silence(host) => host.silence(),
            Fault::Freeze(host) => host.freeze(),
            Fault::Suspend(host) => {
                host.silence();
                host.freeze();
            }
            Fault::CutLink => self.lab.cut_link(),
        }
    }

    pub(super) async fn repair(&mut self, fault: Fault) {
        match fault {
            Fault::Kill(host, kind) => self.start_service(host, kind).await,
            // The process may be gone, because the operator may already be restarting it.
            Fault::Pause(host, kind) => self.find(host, kind).iter().for_each(Process::thaw),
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
        self.start_service(host, ProcessKind::Agent).await;
        if OPERATORS.contains(&host) {
            self.start_service(host, ProcessKind::Operator).await;
        }
    }

    async fn start_service(&mut self, host: Host, kind: ProcessKind) {
        let process = match kind {
            ProcessKind::Agent => self.lab.start_supervised_agent(host, &[]).await,
            ProcessKind::Operator => self.lab.start_operator(host.name, host, &[]),
            ProcessKind::Cell(_) | ProcessKind::Node(_) => return,
        };
        self.services.insert((host, kind), process);
    }

    fn find(&self, host: Host, kind: ProcessKind) -> Option<Process> {
        match kind {
            ProcessKind::Agent | ProcessKind::Operator => self.services.get(&(host, kind)).cloned(),
            ProcessKind::Cell(process) => self.lab.process(host, INSTANCE, process),
            ProcessKind::Node(name) => self.lab.process(host, name, "node"),
        }
    }
}
