//! The interfaces between Redoubt and the machine: clocks, randomness, tasks, files and network.
//!
//! Every program's `run(config, env)` receives one [`Env`]. No service reads a clock, sleeps, spawns a task, or opens a file or socket
//! directly. Clippy's `disallowed-methods` enforces this. Tests can replace the files and the network, and a
//! [simulator](simulation) replaces the rest.
#![allow(
    clippy::disallowed_methods,
    reason = "this is the one place where the machine is touched"
)]

pub mod blocking;
mod child;
mod clock;
mod file_calls;
pub mod files;
mod large_files;
mod movable;
pub mod net;
mod open_files;
mod partial_file;
pub mod planted;
pub mod ports;
mod process;
mod rate_limit;
mod retries;
mod saved_files;
mod service_manager;
pub mod sim_files;
pub mod simulation;
mod task;
mod thread_number;
mod threads;
mod umask;

pub use child::Child;
pub use open_files::raise_open_files;
pub use partial_file::PartialFile;
pub use process::Process;
pub use rate_limit::RateLimit;
pub use retries::{Retry, backoff};
pub use service_manager::ServiceState;
pub use task::{Elapsed, Task};
pub use threads::ThreadGuard;
pub use umask::close_new_files_to_others;

use files::{Files, RealFiles};
use net::{BoxFuture, Conn, NameCache, Net};
use redoubt_types::{BootTime, WallTime};
use simulation::{simulator, timer_delay};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tracing::Instrument;

/// A timer future that borrows nothing. See [`Env::timer`].
pub type Timer = BoxFuture<'static, ()>;

/// Access to the machine, cheap to clone.
#[derive(Clone)]
pub struct Env {
    files: Arc<dyn Files>,
    net: Arc<dyn Net>,
    /// Replaces `net` for connections to journal nodes.
    net_to_nodes: Option<Arc<dyn Net>>,
    /// The list is empty until [`Env::with_threads`] is called.
    threads: Arc<[threads::Thread]>,
    /// See [`Env::confined_to`].
    own_thread: Option<usize>,
    retries: Arc<retries::Retries>,
    file_calls: Arc<file_calls::FileCalls>,
    /// See [`Env::with_limited_cleanups`].
    limits_cleanups: bool,
    /// If set, [`Env::now`] counts from this moment on tokio's clock.
    tokio_start: Option<tokio::time::Instant>,
}

impl Env {
    /// Returns the environment of the real machine. It must be used inside a tokio runtime.
    pub fn real() -> Self {
        Env {
            files: Arc::new(RealFiles),
            net: Arc::new(NameCache::system()),
            net_to_nodes: None,
            threads: Arc::default(),
            own_thread: None,
            retries: Arc::default(),
            file_calls: Arc::default(),
            limits_cleanups: false,
            tokio_start: None,
        }
    }

    /// Makes [`Env::now`] follow tokio's clock. A test that pauses that clock then runs its timers in simulated time.
    #[must_use]
    pub fn with_tokio_clock(mut self) -> Self {
        self.tokio_start = Some(tokio::time::Instant::now());
        self
    }

    /// Replaces the file system.
    #[must_use]
    pub fn with_files(mut self, files: Arc<dyn Files>) -> Self {
        self.files = files;
        self
    }

    /// Replaces the network for all connections, including those to journal nodes.
    #[must_use]
    pub fn with_net(mut self, net: Arc<dyn Net>) -> Self {
        self.net = net;
        self.net_to_nodes = None;
        self
    }

    /// Replaces the network for connections to journal nodes only.
    #[must_use]
    pub fn with_net_to_nodes(mut self, net: Arc<dyn Net>) -> Self {
        self.net_to_nodes = Some(net);
        self
    }

    /// Reads the clock that counts the time since the machine booted. Leases and deadlines are measured with this clock.
    pub fn now(&self) -> BootTime {
        self.tokio_start
            .map_or_else(clock::boot_time, |start| BootTime::new(start.elapsed()))
    }

    /// Reads the same clock as [`Env::now`], for a metric or a warning. No decision about data may depend on the result.
    ///
    /// This clock stands still in a simulation. Each reading advances a simulated clock, so a new metric would change the run of every seed.
    pub fn now_for_monitoring(&self) -> BootTime {
        match simulation::is_active() {
            true => BootTime::default(),
            false => self.now(),
        }
    }

    /// Reads the wall clock. Use this time only to show it to people.
    pub fn wall(&self) -> WallTime {
        clock::wall_time()
    }

    /// Waits for `d`.
    pub async fn sleep(&self, d: Duration) {
        tokio::time::sleep(timer_delay(d)).await;
    }

    /// Waits for a random time between half of `d` and one and a half times `d`.
    pub async fn sleep_about(&self, d: Duration) {
        let jitter = d / 1024 * (self.random_nonzero() % 1024) as u32;
        self.sleep(d / 2 + jitter).await;
    }

    /// Waits until the clock reads `at`.
    pub async fn sleep_until(&self, at: BootTime) {
        self.sleep(at.since(self.now())).await;
    }

    /// Returns a timer that fires after `d`. A state machine can keep and poll it.
    pub fn timer(&self, d: Duration) -> Timer {
        Box::pin(tokio::time::sleep(timer_delay(d)))
    }

    /// Returns a timer that fires when the clock reads `at`.
    pub fn timer_until(&self, at: BootTime) -> Timer {
        self.timer(at.since(self.now()))
    }

    /// Runs `f` for at most `d`.
    ///
    /// # Errors
    /// [`Elapsed`] when `d` passes first. `f` is then dropped.
    pub async fn timeout<F: Future>(&self, d: Duration, f: F) -> Result<F::Output, Elapsed> {
        let limited = tokio::time::timeout(timer_delay(d), f);
        limited.await.map_err(|_| Elapsed(d))
    }

    /// Repeats `ask` until it succeeds, and sleeps for `pause` after each failure. It asks at least once, and never interrupts `ask`.
    ///
    /// `ask` is no `AsyncFnMut`, because the compiler then can't prove that a spawned caller is `Send`.
    ///
    /// # Errors
    /// Returns the first failure that ends at or after `deadline`. So a timeout always has a cause.
    pub async fn poll_until<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        deadline: BootTime,
        pause: Duration,
        mut ask: impl FnMut() -> F,
    ) -> Result<T, E> {
        loop {
            match ask().await {
                Err(_) if self.now() < deadline => {}
                answer => return answer,
            }
            self.sleep(pause).await;
        }
    }

    /// Returns random bytes from the operating system.
    ///
    /// # Panics
    /// When the operating system has no randomness, because identities made without it would be unsafe.
    pub fn random_bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        if let Err(e) = getrandom::fill(&mut bytes) {
            panic!("the operating system gave no random bytes: {e}");
        }
        bytes
    }

    /// Returns a random number that is not 0.
    pub fn random_nonzero(&self) -> u64 {
        u64::from_le_bytes(self.random_bytes()).max(1)
    }

    /// Runs `f` as a new task, which ends when the returned handle is dropped. The task logs within the caller's span.
    pub fn spawn<F>(&self, f: F) -> Task<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        Task(tokio::spawn(f.in_current_span()))
    }

    /// Runs blocking work on a new thread, such as a journal node's storage thread.
    ///
    /// # Errors
    /// When the operating system can't start a thread.
    pub fn spawn_thread(&self, name: &str, f: impl FnOnce() + Send + 'static) -> io::Result<()> {
        if let Some(simulator) = simulator() {
            simulator.spawn_thread(Box::new(f));
            return Ok(());
        }
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(f)
            .map(drop)
    }

    /// Blocks the calling thread for `d`. It is meant for threads from [`Env::spawn_thread`].
    pub fn block(&self, d: Duration) {
        match simulator() {
            Some(simulator) => simulator.wait(None, d),
            None => std::thread::sleep(d),
        }
    }

    /// Reports `state` to the service manager that started this program, if there is one.
    pub fn notify_service_manager(&self, state: ServiceState<'_>) {
        if simulator().is_none() {
            service_manager::notify(state);
        }
    }

    /// Returns the file system.
    pub fn files(&self) -> &Arc<dyn Files> {
        &self.files
    }

    /// Returns the network.
    pub fn net(&self) -> &Arc<dyn Net> {
        &self.net
    }

    /// Returns the network for connections to journal nodes. It uses TLS if the nodes do.
    pub fn net_to_nodes(&self) -> &Arc<dyn Net> {
        self.net_to_nodes.as_ref().unwrap_or(&self.net)
    }

    /// Connects to the journal node at `address`.
    ///
    /// # Errors
    /// When the connection fails, or takes longer than `within`.
    pub async fn connect_to_node(&self, address: &str, within: Duration) -> io::Result<Box<dyn Conn>> {
        let connected = self.timeout(within, self.net_to_nodes().connect(address)).await;
        connected.map_err(|elapsed| io::Error::new(io::ErrorKind::TimedOut, elapsed))?
    }
}

impl std::fmt::Debug for Env {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Env")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn polling_ends_with_the_first_success_or_the_first_failure_after_the_deadline() {
        let env = Env::real();
        let (passed, distant) = (env.now(), env.now().plus(Duration::from_secs(3600)));
        for (deadline, expected) in [(distant, Ok(3)), (passed, Err(1))] {
            let mut tries = 0;
            let ask = || {
                tries += 1;
                std::future::ready(if tries == 3 { Ok(tries) } else { Err(tries) })
            };
            assert_eq!(env.poll_until(deadline, Duration::ZERO, ask).await, expected);
        }
    }
}
