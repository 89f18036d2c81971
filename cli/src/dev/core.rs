//! Decides when the supervisor starts, restarts, stops and kills each component.
//!
//! This is a pure core: it takes events and returns actions. It does no I/O and reads no clock. The code in [`super::supervisor`] performs
//! the actions and reports the results. A `part` is the index of a component.
//!
//! Guarantees:
//! - A component that dies is restarted after the delay of the restart policy, unless the component was asked to stop.
//! - Components stop in the order of [`ComponentKind::SHUTDOWN_ORDER`]. The components of one kind are stopped only after all components of
//!   the previous kind have exited. Every wait has a time limit.
//! - cluster.json is published only after the cluster has first become healthy, and only until the shutdown starts.

mod actions;

pub(crate) use actions::{Action, Event, Notice, Ticket};

use super::layout::ComponentSpec;
use crate::args::ComponentKind::{self, Front, Journal, Master, Proxy, Replay, Replica};
use crate::args::RestartPolicy;
use redoubt_types::BootTime;
use std::time::Duration;

/// Startup fails when one component dies this many times before the cluster is healthy.
const DEATHS_MAX: u32 = 5;
/// How long the shutdown waits for the replicas to receive the master's last writes.
pub(crate) const LAST_BYTES_WAIT: Duration = Duration::from_secs(5);

/// Returns how long a component may take to stop before it is killed. A server waits up to 10 s for its replicas (`shutdown-timeout`) and
/// then writes its RDB.
pub(crate) fn stop_timeout(kind: ComponentKind) -> Duration {
    Duration::from_secs(match kind {
        Master | Replica => 30,
        // A proxy sends its last replies, appends the last captured bytes and releases the lease.
        Proxy => 15,
        Journal | Front => 10,
        Replay => 5,
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessState {
    /// Has no process, and will not be started automatically.
    Down,
    /// [`Action::Spawn`] was requested.
    Spawning,
    Up {
        pid: u32,
    },
    /// The process was asked to stop, and will be killed at `kill_at`. If `kill_at` is `None`, the process was already killed.
    Ending {
        pid: u32,
        kill_at: Option<BootTime>,
    },
    /// Has died, and will be restarted at `at`.
    Waiting {
        at: BootTime,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClusterPhase {
    Starting,
    Healthy,
    /// The cluster is shutting down. All kinds before index `stage` in [`ComponentKind::SHUTDOWN_ORDER`] have stopped.
    Ending {
        stage: usize,
    },
    Finished,
}

#[derive(Clone, Debug)]
struct SupervisedComponent {
    kind: ComponentKind,
    name: String,
    state: ProcessState,
    deaths: u32,
    started_before: bool,
    stop_ticket: Option<Ticket>,
    start_ticket: Option<Ticket>,
}

/// The supervisor's state.
#[derive(Clone, Debug)]
pub(crate) struct Core {
    members: Vec<SupervisedComponent>,
    restart: RestartPolicy,
    phase: ClusterPhase,
    /// While the shutdown waits for the replicas to catch up, the deadline of that wait.
    replicas_until: Option<BootTime>,
    /// The actions that the current step will return.
    actions: Vec<Action>,
}

impl Core {
    /// Creates a core in which no component runs.
    pub(crate) fn new(parts: &[ComponentSpec], restart: RestartPolicy) -> Self {
        let member = |p: &ComponentSpec| SupervisedComponent {
            kind: p.kind,
            name: p.name.clone(),
            state: ProcessState::Down,
            deaths: 0,
            started_before: false,
            stop_ticket: None,
            start_ticket: None,
        };
        Core {
            members: parts.iter().map(member).collect(),
            restart,
            phase: ClusterPhase::Starting,
            replicas_until: None,
            actions: Vec::new(),
        }
    }

    /// Returns the process id of a component.
    pub(crate) fn pid(&self, part: usize) -> Option<u32> {
        match self.members[part].state {
            ProcessState::Up { pid } | ProcessState::Ending { pid, .. } => Some(pid),
            _ => None,
        }
    }

    /// Whether the cluster has become healthy and is not shutting down.
    pub(crate) fn is_up(&self) -> bool {
        self.phase == ClusterPhase::Healthy
    }

    /// Whether a shutdown was requested.
    pub(crate) fn is_ending(&self) -> bool {
        matches!(self.phase, ClusterPhase::Ending { .. } | ClusterPhase::Finished)
    }

    /// Returns when the next [`Event::Tick`] is due.
    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        let member_deadline = |m: &SupervisedComponent| match m.state {
            ProcessState::Waiting { at } => Some(at),
            ProcessState::Ending { kill_at, .. } => kill_at,
            _ => None,
        };
        let members = self.members.iter().filter_map(member_deadline);
        members.chain(self.replicas_until).min()
    }

    /// Applies an event and returns the actions to perform.
    pub(crate) fn step(&mut self, now: BootTime, event: Event) -> Vec<Action> {
        match event {
            Event::Begin => self.spawn_kinds(&[Journal]),
            Event::Bootstrapped => self.spawn_kinds(&[Replay]),
            Event::ReplayListens => self.spawn_kinds(&[Master, Replica, Proxy, Front]),
            Event::Healthy => {
                if self.phase == ClusterPhase::Starting {
                    self.phase = ClusterPhase::Healthy;
                    self.actions.push(Action::Publish);
                }
            }
            Event::Spawned { part, pid } => self.spawned(now, part, pid),
            Event::NotSpawned { part, why } => self.not_spawned(now, part, &why),
            Event::Exited { part, why } => self.exited(now, part, why),
            Event::Start { part, ticket, dying } => self.start(part, ticket, dying),
            Event::Stop { part, ticket } => self.stop(now, part, ticket),
            Event::End => self.end(now),
            Event::KillAll => self.kill_all(),
            Event::ReplicasCaughtUp => self.replicas_done(now),
            Event::Tick => self.tick(now),
        }
        std::mem::take(&mut self.actions)
    }

    fn spawn_kinds(&mut self, kinds: &[ComponentKind]) {
        if self.is_ending() {
            return;
        }
        for (part, member) in self.members.iter_mut().enumerate() {
            if kinds.contains(&member.kind) && member.state == ProcessState::Down {
                member.state = ProcessState::Spawning;
                self.actions.push(Action::Spawn(part));
            }
        }
    }

    fn publish(&mut self) {
        if self.is_up() {
            self.actions.push(Action::Publish);
        }
    }

    fn spawned(&mut self, now: BootTime, part: usize, pid: u32) {
        let ending = self.is_ending();
        let member = &mut self.members[part];
        member.state = ProcessState::Up { pid };
        if member.started_before {
            self.actions.push(Action::Print(Notice::Started { part, pid }));
        }
        member.started_before = true;
        let outcome = Ok(format!("{} runs as pid {pid}", member.name));
        let response = member.start_ticket.take().map(|t| Action::Respond(t, outcome));
        // Publish cluster.json before responding, because the client may read the file at once.
        self.publish();
        self.actions.extend(response);
        if ending {
            self.request_stop(now, part);
        }
    }

    fn not_spawned(&mut self, now: BootTime, part: usize, why: &str) {
        let restart_in = self.after_death(now, part, why);
        let member = &mut self.members[part];
        if let Some(ticket) = member.start_ticket.take() {
            let refusal = format!("{} can't be started: {why}", member.name);
            self.actions.push(Action::Respond(ticket, Err(refusal)));
        }
        self.actions.push(Action::Print(Notice::NotStarted {
            part,
            why: why.to_owned(),
            restart_in,
        }));
        self.advance(now);
    }

    fn exited(&mut self, now: BootTime, part: usize, why: String) {
        let mut response = None;
        match self.members[part].state {
            ProcessState::Ending { pid, .. } => {
                let member = &mut self.members[part];
                member.state = ProcessState::Down;
                self.actions.push(Action::Print(Notice::Ended { part, pid }));
                let ended = Ok(format!("{} (pid {pid}) has ended", member.name));
                response = member.stop_ticket.take().map(|t| Action::Respond(t, ended));
            }
            ProcessState::Up { pid } => {
                let mut restart_in = self.after_death(now, part, &why);
                let start_requested = self.members[part].start_ticket.is_some() && !self.is_ending();
                if start_requested {
                    self.members[part].state = ProcessState::Spawning;
                    restart_in = Some(Duration::ZERO);
                }
                self.actions.push(Action::Print(Notice::Died {
                    part,
                    pid,
                    why,
                    restart_in,
                }));
                self.actions
                    .extend(start_requested.then_some(Action::Spawn(part)));
            }
            ProcessState::Down | ProcessState::Spawning | ProcessState::Waiting { .. } => {}
        }
        // Publish cluster.json before responding, because the client may read the file at once.
        self.publish();
        self.actions.extend(response);
        let member = &mut self.members[part];
        if member.state != ProcessState::Spawning
            && let Some(ticket) = member.start_ticket.take()
        {
            let why = format!("{} was stopped while this start was pending", member.name);
            self.actions.push(Action::Respond(ticket, Err(why)));
        }
        self.advance(now);
    }

    /// Decides whether and when a component without a process is restarted.
    fn after_death(&mut self, now: BootTime, part: usize, why: &str) -> Option<Duration> {
        let starting = self.phase == ClusterPhase::Starting;
        let ending = self.is_ending();
        let member = &mut self.members[part];
        member.state = ProcessState::Down;
        member.deaths += 1;
        if ending {
            return None;
        }
        if starting && (self.restart == RestartPolicy::Never || member.deaths >= DEATHS_MAX) {
            let why = why.to_owned();
            self.actions.push(Action::GiveUp { part, why });
            return None;
        }
        let RestartPolicy::After(delay) = self.restart else {
            return None;
        };
        member.state = ProcessState::Waiting { at: now.plus(delay) };
        Some(delay)
    }

    fn start(&mut self, part: usize, ticket: Ticket, dying: bool) {
        let ending = self.is_ending();
        let member = &mut self.members[part];
        let name = &member.name;
        let response = match member.state {
            _ if ending => Err("the cluster is shutting down".to_owned()),
            // A user who kills a component and then starts it wants a new process, not the dying one.
            ProcessState::Up { .. } if dying && member.start_ticket.is_none() => {
                member.start_ticket = Some(ticket);
                return;
            }
            ProcessState::Up { pid } if !dying => Ok(format!("{name} runs already, as pid {pid}")),
            ProcessState::Up { .. } | ProcessState::Spawning => Err(format!("{name} is being started")),
            ProcessState::Ending { pid, .. } => Err(format!(
                "{name} (pid {pid}) is still stopping; try again once it has exited"
            )),
            ProcessState::Down | ProcessState::Waiting { .. } => {
                member.state = ProcessState::Spawning;
                member.start_ticket = Some(ticket);
                self.actions.push(Action::Spawn(part));
                return;
            }
        };
        self.actions.push(Action::Respond(ticket, response));
    }

    fn stop(&mut self, now: BootTime, part: usize, ticket: Ticket) {
        let member = &mut self.members[part];
        let name = &member.name;
        let response = match member.state {
            ProcessState::Up { .. } => {
                member.stop_ticket = Some(ticket);
                self.request_stop(now, part);
                return;
            }
            ProcessState::Waiting { .. } => {
                member.state = ProcessState::Down;
                Ok(format!(
                    "{name} had already exited; its automatic restart is cancelled"
                ))
            }
            ProcessState::Down => Ok(format!("{name} does not run")),
            ProcessState::Ending { pid, .. } => Err(format!("{name} (pid {pid}) is being stopped already")),
            ProcessState::Spawning => Err(format!("{name} is being started")),
        };
        self.actions.push(Action::Respond(ticket, response));
    }

    fn request_stop(&mut self, now: BootTime, part: usize) {
        let member = &mut self.members[part];
        if let ProcessState::Up { pid } = member.state {
            let kill_at = Some(now.plus(stop_timeout(member.kind)));
            member.state = ProcessState::Ending { pid, kill_at };
            self.actions.push(Action::Terminate(part));
        }
    }

    fn begin_stage(&mut self, stage: usize) {
        self.phase = ClusterPhase::Ending { stage };
        self.replicas_until = None;
    }

    fn end(&mut self, now: BootTime) {
        if self.is_ending() {
            return;
        }
        self.begin_stage(0);
        self.actions.push(Action::Unpublish);
        for member in &mut self.members {
            if matches!(member.state, ProcessState::Waiting { .. }) {
                member.state = ProcessState::Down;
            }
        }
        self.advance(now);
    }

    fn kill_all(&mut self) {
        if !self.is_ending() {
            self.actions.push(Action::Unpublish);
        }
        // All components are killed at once, so no stage is left.
        self.begin_stage(ComponentKind::SHUTDOWN_ORDER.len());
        for (part, member) in self.members.iter_mut().enumerate() {
            match member.state {
                ProcessState::Up { pid } | ProcessState::Ending { pid, .. } => {
                    member.state = ProcessState::Ending { pid, kill_at: None };
                    self.actions.push(Action::Kill(part));
                }
                ProcessState::Waiting { .. } => member.state = ProcessState::Down,
                ProcessState::Down | ProcessState::Spawning => {}
            }
        }
        self.finish_if_empty();
    }

    /// Advances the shutdown as far as possible without waiting.
    fn advance(&mut self, now: BootTime) {
        while let ClusterPhase::Ending { stage } = self.phase {
            let Some(kind) = ComponentKind::SHUTDOWN_ORDER.get(stage).copied() else {
                self.finish_if_empty();
                return;
            };
            let parts: Vec<_> = (0..self.members.len())
                .filter(|p| self.members[*p].kind == kind)
                .collect();
            let up = parts
                .iter()
                .any(|p| matches!(self.members[*p].state, ProcessState::Up { .. }));
            if kind == Replica && up && self.replicas_until.is_none() && self.can_feed() {
                self.replicas_until = Some(now.plus(LAST_BYTES_WAIT));
                self.actions.push(Action::WatchReplicas);
                return;
            }
            if kind == Replica && up && self.replicas_until.is_some() {
                return;
            }
            for part in &parts {
                self.request_stop(now, *part);
            }
            if parts.iter().any(|p| self.members[*p].state != ProcessState::Down) {
                return;
            }
            self.begin_stage(stage + 1);
        }
    }

    /// Whether the replicas can still receive writes from the journal. That requires a running replay service and a quorum of journal
    /// nodes.
    fn can_feed(&self) -> bool {
        let of_kind = |kind| self.members.iter().filter(move |m| m.kind == kind);
        let up = |m: &&SupervisedComponent| matches!(m.state, ProcessState::Up { .. });
        of_kind(Replay).any(|m| up(&m)) && 2 * of_kind(Journal).filter(up).count() > of_kind(Journal).count()
    }

    /// Ends the wait for the replicas, because they have caught up or the time is up.
    fn replicas_done(&mut self, now: BootTime) {
        if self.replicas_until.take().is_none() {
            return;
        }
        for part in 0..self.members.len() {
            if self.members[part].kind == Replica {
                self.request_stop(now, part);
            }
        }
        self.advance(now);
    }

    fn finish_if_empty(&mut self) {
        if self.members.iter().all(|m| m.state == ProcessState::Down) {
            self.phase = ClusterPhase::Finished;
            self.actions.push(Action::Finished);
        }
    }

    fn tick(&mut self, now: BootTime) {
        for (part, member) in self.members.iter_mut().enumerate() {
            match member.state {
                ProcessState::Waiting { at } if at <= now => {
                    member.state = ProcessState::Spawning;
                    self.actions.push(Action::Spawn(part));
                }
                ProcessState::Ending { pid, kill_at } if kill_at.is_some_and(|at| at <= now) => {
                    member.state = ProcessState::Ending { pid, kill_at: None };
                    let after = stop_timeout(member.kind);
                    self.actions
                        .push(Action::Print(Notice::Killed { part, pid, after }));
                    self.actions.push(Action::Kill(part));
                }
                _ => {}
            }
        }
        if self.replicas_until.is_some_and(|until| until <= now) {
            self.actions.push(Action::Print(Notice::ReplicasBehind));
            self.replicas_done(now);
        }
    }
}

#[cfg(test)]
mod tests;
