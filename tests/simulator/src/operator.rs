//! Lets real operators manage the cells of the named journal.
//!
//! ```text
//! declaration ─▶ operator ─▶ site ─ network ─▶ agent ─▶ container ─▶ replay, server, proxy
//!                    └─▶ the journal `operator` ─▶ tasks
//! ```
//!
//! Each operator is a process on its own host. Each cell's host runs a model of the agent, so every fault of that host or of its links also
//! hits the site. The director creates the journal and manages the nodes.

mod agent;
mod container;
mod declaration;
mod site;
mod tasks;

pub(crate) use container::Arguments;

use crate::cluster::service::{Launch, Service};
use crate::cluster::{Cell, Cluster, Journal, Shared, leak};
use crate::machine::process::Main;
use agent::Agent;
use clap::Parser;
use declaration::Declaration;
use redoubt_operator::{Flags, HostSites};
use site::SimSite;
use std::path::Path;
use std::sync::Arc;
use tasks::Tasks;

/// The declaration's path on each operator's disk.
const DECLARATION_FILE: &str = "/etc/declaration.toml";

/// The operators of a journal's cells, and the agents that they use.
pub(crate) struct Instance {
    pub(crate) declaration: Shared<Declaration>,
    pub(crate) agents: Vec<&'static Agent>,
    /// The list begins with the operator that most recently took the lease, as far as the director knows.
    operators: Shared<Vec<&'static Service>>,
    pub(crate) tasks: Shared<Tasks>,
}

impl Instance {
    /// Changes the declaration, and writes it to the disk of every operator.
    pub(crate) fn edit(&self, change: impl FnOnce(&mut Declaration)) {
        change(&mut self.declaration.lock());
        let text = self.declaration.lock().to_toml();
        for operator in self.operators.get() {
            let files = operator.disk.get().files;
            files.put(Path::new(DECLARATION_FILE), text.as_bytes());
        }
    }
}

impl Journal {
    /// Returns the number of standbys that the journal should have now.
    pub(crate) fn standbys(&self) -> usize {
        let declared = self
            .instance
            .get()
            .map(|instance| instance.declaration.lock().cells());
        let cells = self.cells.get().into_iter().filter(|cell| !cell.is_read_replica);
        declared.unwrap_or(cells.count()).saturating_sub(1)
    }

    /// Whether more cells exist than are declared.
    pub(crate) fn has_spare_cells(&self) -> bool {
        let existing = self
            .cells
            .get()
            .into_iter()
            .filter(|it| !it.is_read_replica && !self.lacks(it));
        existing.count() > self.standbys() + 1
    }

    /// Whether the operators have not created `cell` yet, or have removed it.
    pub(crate) fn lacks(&self, cell: &Cell) -> bool {
        let mut agents = self
            .instance
            .get()
            .into_iter()
            .flat_map(|instance| &instance.agents);
        let agent = agents.find(|agent| agent.cell.host == cell.host);
        agent.is_some_and(|agent| {
            agent
                .container
                .lock()
                .report()
                .is_none_or(|deployed| deployed.removing)
        })
    }

    /// Returns one of the journal's operators. The number wraps around.
    pub(crate) fn operator(&self, number: usize) -> &'static Service {
        let instance = self.instance.get().expect("operators manage the journal");
        let operators = instance.operators.get();
        operators[number % operators.len()]
    }
}

impl Cluster {
    /// Starts the setup's operators, if it has any, and leaves the cells of `journal` to them. Call this before any program of these cells
    /// starts.
    pub(crate) fn add_operators(&'static self, journal: &'static Journal) {
        if self.setup.operators == 0 {
            return;
        }
        let cells = journal.cells.get();
        let add_operator = |_| {
            let (host, name) = self.new_host("operator");
            self.add_service(name, host, move |launch| run_operator(launch, journal))
        };
        let instance = leak(Instance {
            declaration: Shared::new(Declaration::draw(&journal.name, &cells)),
            agents: cells.iter().map(|cell| Agent::add(self, cell)).collect(),
            operators: Shared::new((0..self.setup.operators).map(add_operator).collect()),
            tasks: Shared::default(),
        });
        instance.edit(|_| {});
        journal.instance.set(Some(instance));
        self.spawn(tasks::follow(self.env.clone(), journal, instance));
    }
}

fn run_operator(launch: Launch, journal: &Journal) -> Main {
    let (name, endpoints) = (&launch.service.name, launch.endpoints(journal).join(","));
    let args =
        format!("redoubt-operator --name {name} --declaration {DECLARATION_FILE} --endpoints {endpoints}");
    let flags = Flags::parse_from(args.split(' '));
    let env = launch.env.clone();
    let hosts: HostSites =
        Box::new(move |executor, name, address| Arc::new(SimSite::new(&env, executor, name, address)));
    Box::pin(redoubt_operator::run(flags, launch.env, hosts, launch.stop))
}
