//! Lists every step that the modelled system can take from a state.
//!
//! Each part of the system has its own file. A write passes through the parts in this order: [`clients`], [`session`], [`journal`] and
//! [`servers`]. [`takeover`] has the steps by which a cell starts to serve.

mod clients;
mod journal;
mod servers;
mod session;
mod takeover;

use crate::config::{Config, Fault};
use crate::message::{Body, Message};
use crate::state::{Phase, Proxy, World};
use std::fmt;

/// The actor of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Actor {
    Time,
    Journal,
    /// The journal, when it handles a message of this proxy.
    JournalFor(u8),
    Server(usize),
    Cell(usize),
    Client(usize),
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Actor::Time => f.write_str("time"),
            Actor::Journal => f.write_str("journal"),
            Actor::JournalFor(proxy) if *proxy < 3 => write!(f, "journal, for cell {proxy}"),
            Actor::JournalFor(_) => f.write_str("journal, for a cell's past"),
            Actor::Server(at) => write!(f, "server {at}"),
            Actor::Cell(at) => write!(f, "cell {at}"),
            Actor::Client(at) => write!(f, "request {at}"),
        }
    }
}

/// A step, and the state after it.
pub(crate) struct Step {
    pub(crate) actor: Actor,
    pub(crate) description: &'static str,
    pub(crate) is_fault: bool,
    pub(crate) next: World,
}

/// Appends all steps from `state`, always in the same order.
pub(crate) fn steps(state: &World, config: &Config, steps: &mut Vec<Step>) {
    let mut all = Steps { state, config, steps };
    all.time();
    all.journal();
    (0..state.servers.len()).for_each(|at| all.server(at));
    for at in 0..state.proxies.len() {
        all.takeover(at);
        all.session(at);
    }
    (0..state.requests.len()).for_each(|at| all.client(at));
}

struct Steps<'a> {
    state: &'a World,
    config: &'a Config,
    steps: &'a mut Vec<Step>,
}

impl Steps<'_> {
    fn add(&mut self, actor: Actor, description: &'static str, next: World) {
        self.steps.push(Step {
            actor,
            description,
            is_fault: false,
            next: next.normalized(self.config),
        });
    }

    /// Returns a copy of the state in which one fewer fault of the kind `fault` may still occur. Returns `None` if no more faults of that
    /// kind are allowed. The caller applies the fault's effect.
    fn fault(&self, fault: Fault) -> Option<World> {
        let mut next = *self.state;
        let left = &mut next.faults[fault as usize];
        *left = left.checked_sub(1)?;
        Some(next)
    }

    fn add_fault(&mut self, actor: Actor, description: &'static str, next: World) {
        self.add(actor, description, next);
        self.mark_as_fault();
    }

    /// Marks the last step as a fault.
    fn mark_as_fault(&mut self) {
        if let Some(step) = self.steps.last_mut() {
            step.is_fault = true;
        }
    }

    /// Adds a step in which `proxy` sends a request to the journal. `next` already holds the step's other changes.
    fn send(&mut self, proxy: usize, description: &'static str, mut next: World, body: Body) {
        let requests = next.network.iter().filter(|m| !m.body.is_response()).count();
        if requests >= self.config.messages as usize {
            return;
        }
        let (lease, covers) = match body.renews() {
            true => (self.config.lease, next.covered(proxy, self.config)),
            false => (0, 0),
        };
        next.network.push(Message {
            proxy: proxy as u8,
            epoch: next.proxies[proxy].epoch,
            lease,
            covers,
            body,
        });
        self.add(Actor::Cell(proxy), description, next);
    }

    /// Advances the clock. All actors share one clock, because the lease's safety margin covers the differences between real clocks.
    fn time(&mut self) {
        // During a takeover, a proxy holds the epoch and waits for its replay to feed the journal's stream to its server. If the replay
        // hangs, the proxy itself is still healthy and renews its lease in time. The lease then never expires, and ends only if the proxy
        // releases it. To model this case, the clock does not advance while a proxy waits for a hanging replay.
        let renews = |(at, proxy): (usize, &Proxy)| {
            let is_current = proxy.epoch == self.state.journal.epoch;
            proxy.phase == Phase::Feeding && is_current && self.state.server_of(at).is_unfed
        };
        if self.config.is_calm || self.state.proxies.iter().enumerate().any(renews) {
            return;
        }
        let mut next = *self.state;
        let leases = next.proxies.iter_mut().map(|p| &mut p.lease);
        let messages = next.network.iter_mut().chain(next.log.iter_mut());
        let sent = messages.map(|m| &mut m.lease);
        let mut passes = false;
        for lease in leases.chain(sent).chain([&mut next.journal.lease]) {
            passes |= *lease > 0;
            *lease = lease.saturating_sub(1);
        }
        if passes {
            self.add(Actor::Time, "passes", next);
        }
    }
}
