//! Makes a cell's programs match the workload that an operator has applied, by the rules of the real agent's supervisor.
//!
//! The container calls [`Service::hold`] on each program, which prevents the program from starting. The container releases a program only
//! to start it, and holds the program again once it runs. So a program that has ended starts again only when the container says so.

use super::site::Response;
use crate::cluster::service::Service;
use crate::cluster::{Cell, Cluster, PROXY_PORT};
use crate::machine::{self, clock};
use redoubt_workload::{Action, Deployed, Kind, Status, Workload};
use std::time::Duration;

/// How long the agent waits for an operator to revive a process.
const RESTART_AFTER: Duration = Duration::from_secs(10);
/// How long a process may take to end after `SIGTERM`.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The arguments that an agent gives a program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Arguments {
    /// The cell's name.
    pub(crate) name: String,
    /// The nodes. A server gets none.
    pub(crate) endpoints: Vec<String>,
    /// Further options. Only a server gets any.
    pub(crate) settings: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Run,
    Restart,
    Remove,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProcessState {
    /// The process is due to start.
    Stopped,
    /// The container has released the program, but a fault may delay its start.
    Starting,
    Running,
    Stopping {
        kill_at: Duration,
    },
    Ended {
        restart_at: Duration,
    },
}

use ProcessState::{Ended, Running, Starting, Stopped, Stopping};

pub(crate) struct Container {
    cluster: &'static Cluster,
    cell: &'static Cell,
    workload: Option<Workload>,
    goal: Goal,
    /// The number of times that all processes have started together.
    incarnation: u64,
    /// The processes start in this order, and stop in the reverse order.
    processes: [(&'static Service, ProcessState); 3],
}

impl Container {
    pub(super) fn new(cluster: &'static Cluster, cell: &'static Cell) -> Container {
        let services = [cell.replay, cell.server, cell.proxy];
        services.iter().for_each(|service| service.hold());
        Container {
            cluster,
            cell,
            workload: None,
            goal: Goal::Run,
            incarnation: 0,
            processes: services.map(|service| (service, Stopped)),
        }
    }

    pub(super) fn perform(&mut self, action: Action) -> Response {
        let exists = self.workload.is_some() && self.goal != Goal::Remove;
        match action {
            Action::Apply(_) if self.goal == Goal::Remove => {
                return Response::Transient("the workload is still being removed".to_owned());
            }
            Action::Apply(workload) => self.workload = Some(workload),
            Action::Revive { .. } | Action::Restart { .. } if !exists => {
                return Response::Refused("the host has no such workload".to_owned());
            }
            Action::Revive { .. } => {
                machine::count("an operator revives a process");
                self.revive();
            }
            Action::Restart { incarnation, .. } if incarnation == self.incarnation.to_string() => {
                machine::count("an operator restarts a cell");
                self.goal = Goal::Restart;
            }
            Action::Remove { .. } if exists => {
                machine::count("an operator removes a cell");
                self.goal = Goal::Remove;
            }
            Action::Restart { .. } | Action::Remove { .. } | Action::Route { .. } => {}
        }
        Response::Done(Vec::new())
    }

    /// Schedules a new start for each process that has ended.
    pub(super) fn revive(&mut self) {
        for (_, state) in &mut self.processes {
            if matches!(state, Ended { .. }) {
                *state = Stopped;
            }
        }
    }

    /// Takes the next step towards the goal.
    pub(super) fn step(&mut self) {
        self.notice_changes();
        if self.goal != Goal::Run {
            if !self.stop_next() {
                return;
            }
            if self.goal == Goal::Remove {
                tracing::info!("the cell is removed with its data");
                self.workload = None;
                for (service, _) in self.processes {
                    service.disk.set(self.cluster.new_disk());
                }
            }
            self.goal = Goal::Run;
        }
        if self.workload.is_some() {
            self.start_due();
        }
    }

    fn notice_changes(&mut self) {
        let now = clock::now();
        for (service, state) in &mut self.processes {
            *state = match (*state, service.pid()) {
                (Starting, Some(_)) => {
                    service.hold();
                    Running
                }
                (Running, None) => Ended {
                    restart_at: now + RESTART_AFTER,
                },
                (Stopping { .. }, None) => Stopped,
                (Ended { restart_at }, _) if restart_at <= now => Stopped,
                (unchanged, _) => unchanged,
            };
        }
    }

    /// Stops the last process that runs. Returns whether all processes have stopped.
    fn stop_next(&mut self) -> bool {
        for (service, state) in self.processes.iter_mut().rev() {
            match *state {
                Running => {
                    tracing::info!("stopping {}", service.name);
                    service.stop();
                    let kill_at = clock::now() + STOP_TIMEOUT;
                    *state = Stopping { kill_at };
                    return false;
                }
                Stopping { kill_at } => {
                    if kill_at <= clock::now() {
                        service.kill();
                    }
                    return false;
                }
                Starting => service.hold(),
                Stopped | Ended { .. } => {}
            }
            *state = Stopped;
        }
        true
    }

    /// Starts the processes that are due. If none runs, all of them start as a new incarnation.
    fn start_due(&mut self) {
        let states = self.processes.map(|(_, state)| state);
        if states.contains(&Stopped) && states.iter().all(|state| matches!(state, Stopped | Ended { .. })) {
            self.incarnation += 1;
            self.revive();
        }
        for (number, (service, state)) in self.processes.into_iter().enumerate() {
            if state == Stopped {
                tracing::info!("starting {}", service.name);
                service.arguments.set(self.arguments_of(service));
                service.release();
                self.processes[number].1 = Starting;
            }
        }
    }

    /// Returns the arguments that the current workload asks for.
    fn arguments_of(&self, service: &Service) -> Option<Arguments> {
        let Kind::Cell(cell) = &self.workload.as_ref()?.kind else {
            return None;
        };
        let mut arguments = Arguments {
            name: self.cell.name.clone(),
            ..Arguments::default()
        };
        if service.name == self.cell.server.name {
            arguments.settings = cell
                .server
                .config
                .iter()
                .map(|line| format!(" --{line}"))
                .collect();
        } else {
            arguments.endpoints = cell.server.endpoints.clone();
        }
        Some(arguments)
    }

    /// Returns the report for an operator, or `None` if the host has no workload.
    pub(crate) fn report(&self) -> Option<Deployed> {
        let is_outdated = |(service, _): &(&Service, _)| {
            let started_with = service.arguments.get();
            started_with.is_some() && started_with != self.arguments_of(service)
        };
        Some(Deployed {
            workload: self.workload.clone()?,
            removing: self.goal == Goal::Remove,
            route: None,
            containers: vec![redoubt_workload::Container {
                name: self.cell.name.clone(),
                incarnation: self.incarnation.to_string(),
                address: Some(format!("{}:{PROXY_PORT}", self.cell.host.ip())),
                status: self.status(),
                outdated: self.processes.iter().any(is_outdated),
                has_data: false,
                address_problem: None,
                leaves_addresses: false,
                is_unready: false,
            }],
        })
    }

    fn status(&self) -> Status {
        let mut processes = self.processes.iter();
        match processes.find(|(_, state)| matches!(state, Ended { .. })) {
            _ if self.goal != Goal::Run => Status::Pending("stopping".to_owned()),
            Some((service, _)) => Status::Ended(format!("{} has ended", service.name)),
            None if self.processes.iter().all(|(_, state)| *state == Running) => Status::Running,
            None => Status::Pending("starting".to_owned()),
        }
    }
}
