//! Keeps a program running on its host, as a service manager does.

use super::{Cluster, Shared, leak};
use crate::check::facts;
use crate::machine;
use crate::machine::disk::Disk;
use crate::machine::host::Host;
use crate::machine::process::{self, Main, Pid};
use crate::machine::{clock, random};
use crate::operator::Arguments;
use crate::simulation::fail;
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use std::time::Duration;
use tokio::sync::oneshot;

/// The pause before a program that has exited with an error is started again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// Counts the exits of a node whose small file has one torn copy and one rotten copy.
pub(crate) const LOSES_BOTH_COPIES: &str = "a node loses both copies of a file";

/// The arguments of one start of a program.
pub(crate) struct Launch {
    pub(crate) env: Env,
    pub(crate) pid: u32,
    pub(crate) service: &'static Service,
    /// Becomes ready at `SIGTERM`.
    pub(crate) stop: BoxFuture<'static, ()>,
}

pub(crate) struct Service {
    pub(crate) name: String,
    pub(crate) host: Host,
    pub(crate) disk: Shared<Disk>,
    /// The nodes that the running process was given in `--endpoints`.
    pub(crate) endpoints: Shared<Vec<String>>,
    /// The other nodes that a running node was given in `--peers`.
    pub(crate) peers: Shared<Vec<String>>,
    /// The arguments that an agent has chosen, or `None` if no agent starts the program.
    pub(crate) arguments: Shared<Option<Arguments>>,
    /// Whether a fault explains an exit with an error.
    pub(crate) may_fail: Shared<bool>,
    /// When the newest process has started.
    pub(crate) started_at: Shared<Duration>,
    main: Box<dyn Fn(Launch) -> Main + Send + Sync>,
    running: Shared<Option<(Pid, Option<oneshot::Sender<()>>)>>,
    /// The number of faults that keep the program from starting.
    holds: Shared<u32>,
}

impl Cluster {
    /// Adds a service, and starts it.
    pub(crate) fn add_service(
        &self,
        name: String,
        host: Host,
        main: impl Fn(Launch) -> Main + Send + Sync + 'static,
    ) -> &'static Service {
        let service = leak(Service {
            name,
            host,
            disk: Shared::new(self.new_disk()),
            endpoints: Shared::default(),
            peers: Shared::default(),
            arguments: Shared::default(),
            may_fail: Shared::default(),
            started_at: Shared::default(),
            main: Box::new(main),
            running: Shared::default(),
            holds: Shared::default(),
        });
        self.services.lock().push(service);
        self.spawn(service.supervise(self.env.clone()));
        service
    }

    pub(crate) fn services_on(&self, host: Host) -> Vec<&'static Service> {
        let services = self.services.get().into_iter();
        services.filter(|service| service.host == host).collect()
    }
}

impl Service {
    async fn supervise(&'static self, env: Env) {
        loop {
            if let Some(pid) = self.pid().filter(|pid| !process::is_running(*pid)) {
                self.kill();
                if let Some(Err(message)) = process::exit_of(pid) {
                    tracing::info!("{} exits: {message}", self.name);
                    if message.contains("both copies of the data") {
                        machine::count(LOSES_BOTH_COPIES);
                    }
                    // The stream has no other `RENAME` that may fail.
                    let is_explained = message.ends_with("stream failed: ERR no such key")
                        && facts::cluster().setup.repairs.is_some();
                    if !self.may_fail.get() && !is_explained {
                        fail(&format!("a program exits: {}: {message}", self.name));
                    }
                    env.sleep(RESTART_PAUSE).await;
                }
            }
            if self.pid().is_none() && self.holds.get() == 0 && self.host.is_on() {
                self.start();
            }
            env.sleep(random::draw(("restarts", &self.name), |random| {
                random.millis(100..=255)
            }))
            .await;
        }
    }

    fn start(&'static self) {
        let (stop_sender, stop) = oneshot::channel();
        let stop = Box::pin(async { drop(stop.await) });
        let main = |env, pid| {
            (self.main)(Launch {
                env,
                pid,
                service: self,
                stop,
            })
        };
        let pid = process::start(&self.name, self.host, &self.disk.get(), main);
        self.running.set(Some((pid, Some(stop_sender))));
        self.started_at.set(clock::now());
    }

    /// Returns the process, which may have just exited.
    pub(crate) fn pid(&self) -> Option<Pid> {
        self.running.lock().as_ref().map(|(pid, _)| *pid)
    }

    /// Sends `SIGKILL`. The program starts again soon, unless it is held.
    pub(crate) fn kill(&self) {
        let running = self.running.lock().take();
        if let Some((pid, _)) = running {
            process::kill(pid);
            self.disk.lock().files.kill();
        }
    }

    /// Sends `SIGTERM`.
    pub(crate) fn stop(&self) {
        if let Some((_, stop)) = self.running.lock().as_mut() {
            stop.take();
        }
    }

    /// Keeps the program from starting again. Each call needs a call of [`Service::release`].
    pub(crate) fn hold(&self) {
        *self.holds.lock() += 1;
    }

    pub(crate) fn release(&self) {
        *self.holds.lock() -= 1;
    }

    /// Kills the program, and keeps it from starting again until a call of [`Service::release`].
    pub(crate) fn retire(&self) {
        self.hold();
        self.kill();
    }
}
