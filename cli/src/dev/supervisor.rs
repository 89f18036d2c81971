//! Runs the supervisor. It performs the actions that [`super::core`] decides on, and reports the results back to the core.
//!
//! One task owns all state. Its loop handles children, control requests, signals and timers, so no two decisions overlap. Slow work
//! (bootstrap, health checks) runs in other tasks, which only send messages to the loop.

use super::children::Children;
use super::cluster::{Cluster, Component};
use super::control::{Client, Control, ControlResponse, Request};
use super::core::{Action, Core, Event, Ticket};
use super::health::{Health, HealthChecker};
use super::kill_scripts;
use super::layout::{ComponentSpec, find};
use super::output::DevOutput;
use super::paths::Paths;
use super::programs::Programs;
use super::signals::Signals;
use super::starting::{self, TaskEvent};
use super::up::remove_cluster_file;
use crate::args::RestartPolicy;
use crate::failure::Failure;
use crate::output;
use redoubt_env::files::remove_if_present;
use redoubt_env::{Env, Task, planted};
use redoubt_types::BootTime;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum number of queued messages from background tasks.
const TASK_EVENTS_MAX: usize = 16;

/// The components to supervise, and their settings.
pub(crate) struct Setup {
    pub(crate) parts: Vec<ComponentSpec>,
    pub(crate) paths: Paths,
    pub(crate) programs: Programs,
    /// The policy for a component that dies.
    pub(crate) restart: RestartPolicy,
    /// The time limit for the cluster to become healthy.
    pub(crate) timeout: Duration,
}

/// Runs a cluster.
pub(crate) struct Supervisor {
    env: Env,
    setup: Setup,
    core: Core,
    children: Children,
    control: Control,
    printer: DevOutput,
    checker: HealthChecker,
    clients: BTreeMap<Ticket, Client>,
    /// The clients that requested the shutdown.
    shutdown_clients: Vec<Client>,
    next_ticket: u64,
    task_events: mpsc::Receiver<TaskEvent>,
    task_event_sender: mpsc::Sender<TaskEvent>,
    /// The background task. Dropping it cancels it.
    background_task: Option<Task<()>>,
    /// The tasks that kill running scripts on the servers that are being stopped.
    script_killers: Vec<Task<()>>,
    started_at: BootTime,
    failure: Option<Failure>,
    /// Whether all components have stopped.
    is_finished: bool,
}

impl Supervisor {
    /// Creates a supervisor without starting anything. The caller must have locked the cluster's directory, and `control` must listen on a
    /// socket in that directory.
    pub(crate) fn new(env: Env, setup: Setup, printer: DevOutput, control: Control) -> Self {
        let (task_event_sender, task_events) = mpsc::channel(TASK_EVENTS_MAX);
        Supervisor {
            core: Core::new(&setup.parts, setup.restart),
            children: Children::default(),
            control,
            printer,
            checker: HealthChecker::new(&env, &setup.parts),
            clients: BTreeMap::new(),
            shutdown_clients: Vec::new(),
            next_ticket: 0,
            task_events,
            task_event_sender,
            background_task: None,
            script_killers: Vec::new(),
            started_at: env.now(),
            failure: None,
            is_finished: false,
            env,
            setup,
        }
    }

    /// Runs the cluster until all components have stopped.
    ///
    /// # Errors
    /// When the cluster can't start, is not healthy in time, or is killed.
    pub(crate) async fn run(mut self, mut signals: Signals) -> Result<(), Failure> {
        let dir = self.setup.paths.dir().display();
        output::note(&format!("starting a cluster in {dir}"));
        let starting = starting::start(
            self.env.clone(),
            self.checker.clone(),
            self.setup.paths.clone(),
            self.setup.timeout,
            self.task_event_sender.clone(),
        );
        self.background_task = Some(self.env.spawn(starting));
        self.handle(Event::Begin).await;
        while !self.is_finished {
            self.handle_next(&mut signals).await;
        }
        self.printer
            .report_shutdown("stopped", "all processes have stopped");
        let response = ControlResponse::from(match &self.failure {
            None => Ok("all processes have stopped cleanly".to_owned()),
            Some(failure) => Err(failure.to_string()),
        });
        for client in std::mem::take(&mut self.shutdown_clients) {
            client.respond(&self.env, &response).await;
        }
        self.failure.map_or(Ok(()), Err)
    }

    /// Waits until something happens, and handles it.
    async fn handle_next(&mut self, signals: &mut Signals) {
        let env = self.env.clone();
        let due = self.core.next_deadline();
        let tick = async {
            match due {
                Some(at) => env.sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = signals.next() => self.handle_signal().await,
            (part, why) = self.children.next_exit() => {
                let record = self.setup.paths.pid(&self.setup.parts[part].name);
                // A failure is harmless, because a later run recognizes a stale pid file.
                drop(remove_if_present(self.env.files().as_ref(), &record));
                self.handle(Event::Exited { part, why }).await;
            }
            Some(event) = self.task_events.recv() => self.handle_task_event(event).await,
            Some((request, client)) = self.control.next() => self.handle_request(request, client).await,
            () = tick => self.handle(Event::Tick).await,
        }
    }

    async fn handle_signal(&mut self) {
        if !self.core.is_ending() {
            let message = "stopping everything in order (press Ctrl-C again to kill everything)";
            return self.begin_shutdown(message).await;
        }
        output::note("killing everything at once");
        self.failure = Some(Failure::killed(
            "the processes were killed before the orderly shutdown had finished",
        ));
        self.handle(Event::KillAll).await;
    }

    async fn handle_task_event(&mut self, event: TaskEvent) {
        match event {
            TaskEvent::Core(event) => self.handle(event).await,
            TaskEvent::Healthy(health) => {
                self.handle(Event::Healthy).await;
                let took = self.env.now().since(self.started_at);
                self.printer
                    .report_healthy(&self.cluster(), &health, &self.setup.paths, took);
            }
            TaskEvent::Failed(failure) => self.fail(failure).await,
            TaskEvent::TimedOut(health) => self.fail(self.timeout_failure(&health)).await,
        }
    }

    async fn handle_request(&mut self, request: Request, client: Client) {
        let (Request::Start { name } | Request::Stop { name }) = &request else {
            self.shutdown_clients.push(client);
            let message = "stopping everything in order, as `dev down` asks";
            return self.begin_shutdown(message).await;
        };
        let part = match find(&self.setup.parts, name) {
            Ok(part) => part,
            Err(message) => return client.respond(&self.env, &Err(message).into()).await,
        };
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.clients.insert(ticket, client);
        if matches!(request, Request::Stop { .. }) {
            return self.handle(Event::Stop { part, ticket }).await;
        }
        let dying = self.children.is_dying(&self.env, part);
        self.handle(Event::Start { part, ticket, dying }).await;
    }

    async fn fail(&mut self, failure: Failure) {
        self.record_failure(&failure);
        self.begin_shutdown("stopping the components that have started")
            .await;
    }

    /// Records a failure and prints it at once, because the shutdown takes a while.
    fn record_failure(&mut self, failure: &Failure) {
        output::note(&format!("redoubt: {failure}"));
        self.failure = Some(failure.with_message("the cluster was stopped for the reason given above"));
    }

    async fn begin_shutdown(&mut self, message: &str) {
        if !self.core.is_ending() {
            self.background_task = None;
            self.printer.report_shutdown("stopping", message);
        }
        self.handle(Event::End).await;
    }

    /// Passes an event to the core and performs its actions.
    async fn handle(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for action in self.core.step(self.env.now(), event) {
                match action {
                    Action::Spawn(part) => events.push_back(self.spawn(part)),
                    Action::Terminate(part) if planted::on("stop_kills") => self.children.kill(part),
                    Action::Terminate(part) => {
                        self.children.terminate(part);
                        self.end_busy_script(part);
                    }
                    Action::Kill(part) => self.children.kill(part),
                    Action::Publish => self.publish(),
                    Action::Unpublish => self.unpublish(),
                    Action::WatchReplicas => self.watch_replicas(),
                    Action::Print(notice) => self.printer.report_notice(&notice),
                    Action::Respond(ticket, result) => {
                        if let Some(client) = self.clients.remove(&ticket) {
                            client.respond(&self.env, &result.into()).await;
                        }
                    }
                    Action::GiveUp { part, why } => {
                        self.record_failure(&self.startup_failure(part, &why));
                        self.background_task = None;
                        events.push_back(Event::End);
                    }
                    Action::Finished => self.is_finished = true,
                }
            }
        }
    }

    fn spawn(&mut self, part: usize) -> Event {
        let (parts, paths) = (&self.setup.parts, &self.setup.paths);
        let call = self.setup.programs.command_line(&parts[part], parts, paths);
        match self.children.spawn(&self.env, paths, part, &parts[part], &call) {
            Ok(pid) => Event::Spawned { part, pid },
            Err(e) => Event::NotSpawned {
                part,
                why: e.to_string(),
            },
        }
    }

    /// Ends any script that would keep a server from handling its stop signal.
    fn end_busy_script(&mut self, part: usize) {
        let part = &self.setup.parts[part];
        if part.kind.is_server() && !planted::on("busy_servers_are_waited_for") {
            let killer = kill_scripts::end_busy_script(self.env.clone(), part.name.clone(), part.address());
            self.script_killers.push(self.env.spawn(killer));
        }
    }

    fn watch_replicas(&mut self) {
        let (checker, task_events) = (self.checker.clone(), self.task_event_sender.clone());
        self.background_task = Some(self.env.spawn(async move {
            checker.wait_for_replicas().await;
            // A send fails only if the supervisor has finished.
            drop(task_events.send(TaskEvent::Core(Event::ReplicasCaughtUp)).await);
        }));
    }

    fn cluster(&self) -> Cluster {
        let component = |(part, p): (usize, &ComponentSpec)| Component {
            name: p.name.clone(),
            kind: p.kind,
            pid: self.core.pid(part),
            address: p.address(),
            log: self.setup.paths.log(p).to_string_lossy().into_owned(),
            metrics: p.metrics_address(),
            cell: p.cell.map(|cell| format!("cell-{cell}")),
            journal: output::name_of(&p.journal),
            is_read_replica: p.is_read_replica,
            region: (p.region > 0).then_some(p.region + 1),
        };
        Cluster {
            components: self.setup.parts.iter().enumerate().map(component).collect(),
        }
    }

    fn publish(&self) {
        let path = self.setup.paths.cluster();
        let content = self.cluster().to_json() + "\n";
        if let Err(e) =
            redoubt_env::files::write_private(self.env.files().as_ref(), &path, content.as_bytes())
        {
            output::note(&format!("can't write {}: {e}", path.display()));
        }
    }

    fn unpublish(&self) {
        if let Err(e) = remove_cluster_file(self.env.files().as_ref(), &self.setup.paths) {
            output::note(&e.to_string());
        }
    }

    /// Returns the end of a component's log, indented.
    fn end_of_log(&self, part: usize) -> String {
        let path = self.setup.paths.log(&self.setup.parts[part]);
        let lines = starting::last_lines(self.env.files().as_ref(), &path);
        format!("  the last lines of {}:\n{lines}", path.display())
    }

    fn startup_failure(&self, part: usize, why: &str) -> Failure {
        let name = &self.setup.parts[part].name;
        Failure::failed(format!("{name} can't run: {why}\n{}", self.end_of_log(part)))
    }

    fn timeout_failure(&self, health: &[Health]) -> Failure {
        let after = crate::duration::format(self.setup.timeout);
        let mut text = format!("not all components became healthy within {after} (see --timeout):");
        for (part, health) in health.iter().enumerate() {
            if let Err(why) = health {
                let name = &self.setup.parts[part].name;
                text.push_str(&format!("\n{name}: {why}\n{}", self.end_of_log(part)));
            }
        }
        Failure::unavailable(text)
    }
}
