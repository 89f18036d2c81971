//! Runs tasks on additional threads. Each thread has its own runtime and polls its own sockets. No task changes threads, but
//! a task can pass its work on (`movable.rs`).

use crate::net::BoxFuture;
use crate::simulation::simulator;
use crate::simulation::timer_delay;
use crate::thread_number::THREAD_NUMBER;
use crate::{Env, Task};
use futures_util::future::join_all;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};
use tracing::Instrument;

pub(crate) struct Thread {
    runtime: Handle,
    /// Sending a value or dropping this sender ends the thread. The thread keeps the receiver until it has dropped its tasks.
    ending: watch::Sender<()>,
}

/// Ends the threads from [`Env::with_threads`] when it is dropped, even if their own tasks keep clones of the environment.
#[must_use]
pub struct ThreadGuard(Arc<[Thread]>);

impl ThreadGuard {
    /// Ends the threads, and waits until they have dropped their tasks.
    pub async fn end(self) {
        let threads = self.0.clone();
        drop(self);
        for thread in threads.iter() {
            thread.ending.closed().await;
        }
    }
}

impl Drop for ThreadGuard {
    fn drop(&mut self) {
        for thread in self.0.iter() {
            thread.ending.send_replace(());
        }
    }
}

impl Env {
    /// Returns this environment with `count` threads for tasks. Thread 0 is the caller's. The others are named `NAME-1` and so on, and end
    /// when the last clone of the environment is dropped.
    ///
    /// # Errors
    /// When the operating system can't start a thread or a runtime.
    pub async fn with_threads(mut self, name: &str, count: usize) -> io::Result<Self> {
        let own_thread = || Thread {
            runtime: Handle::current(),
            ending: watch::Sender::new(()),
        };
        let mut threads = vec![own_thread()];
        for index in 1..count {
            if simulator().is_some() {
                // A simulated process has one runtime, which runs the tasks of all its threads.
                threads.push(own_thread());
                continue;
            }
            let (started, runtime) = oneshot::channel();
            let (ending, mut is_ending) = watch::channel(());
            self.spawn_thread(&format!("{name}-{index}"), move || {
                THREAD_NUMBER.set(index);
                match Builder::new_current_thread().enable_all().build() {
                    Ok(runtime) => {
                        drop(started.send(Ok(runtime.handle().clone())));
                        drop(runtime.block_on(is_ending.changed()));
                    }
                    Err(error) => drop(started.send(Err(error))),
                }
                drop(is_ending);
            })?;
            threads.push(Thread {
                runtime: runtime.await.map_err(io::Error::other)??,
                ending,
            });
        }
        self.threads = threads.into();
        Ok(self)
    }

    /// Returns a guard that ends the threads.
    pub fn thread_guard(&self) -> ThreadGuard {
        ThreadGuard(self.threads.clone())
    }

    /// Returns the number of cores that this process may use. A simulated machine has two.
    pub fn cores(&self) -> usize {
        match simulator() {
            Some(_) => 2,
            None => std::thread::available_parallelism().map_or(1, usize::from),
        }
    }

    /// Returns the number of threads that run tasks.
    pub fn threads(&self) -> usize {
        self.threads.len().max(1)
    }

    /// Works like [`Env::spawn`], but on the thread numbered `thread`, which is less than [`Env::threads`]. Tasks that `f` spawns run there
    /// too.
    pub fn spawn_on<F>(&self, thread: usize, f: F) -> Task<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        match self.threads.get(thread) {
            Some(thread) => Task(thread.runtime.spawn(f.in_current_span())),
            None => self.spawn(f),
        }
    }

    /// Runs `f` on `thread`, without a task if the caller is there already. Dropping the result cancels `f`, and a panic of `f` reaches the
    /// caller.
    pub fn run_on<T: Send + 'static>(
        &self,
        thread: usize,
        f: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        match self.is_on(thread) {
            true => Box::pin(f),
            false => Box::pin(self.spawn_on(thread, f).output()),
        }
    }

    /// Calls `make` on the caller's thread. The tasks that `make` spawns run on `thread`.
    pub fn spawning_on<T>(&self, thread: usize, make: impl FnOnce() -> T) -> T {
        let _entered = self.threads.get(thread).map(|thread| thread.runtime.enter());
        make()
    }

    /// Marks this environment as that of code which must run only on `thread`. [`Env::debug_assert_confined`] checks the mark.
    #[must_use]
    pub fn confined_to(mut self, thread: usize) -> Self {
        self.own_thread = Some(thread);
        self
    }

    /// Checks in a debug build that the caller runs on the thread from [`Env::confined_to`], if there is one.
    #[track_caller]
    pub fn debug_assert_confined(&self) {
        debug_assert!(
            self.own_thread.is_none_or(|thread| self.is_on(thread)) || simulator().is_some(),
            "thread {} uses state that is confined to thread {:?}",
            THREAD_NUMBER.get(),
            self.own_thread
        );
    }

    /// Whether the caller runs on `thread`. A simulated process seems to run on thread 0.
    pub(crate) fn is_on(&self, thread: usize) -> bool {
        self.threads.len() <= 1 || THREAD_NUMBER.get() == thread
    }

    /// Sleeps for `d` on every thread. When this function returns, each task that was running at the time of the call has yielded, and each
    /// thread has polled its sockets.
    pub async fn sleep_on_all_threads(&self, d: Duration) {
        let sleep = |thread| self.spawn_on(thread, async move { tokio::time::sleep(timer_delay(d)).await });
        join_all((0..self.threads()).map(sleep)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::sync::mpsc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_sleep_on_all_threads_outlasts_a_task_that_is_running() {
        let env = Env::real().with_threads("test", 3).await.unwrap();
        let (release, released) = mpsc::channel::<()>();
        let _running = env.spawn_on(2, async move { released.recv() });
        let mut sleep = std::pin::pin!(env.sleep_on_all_threads(Duration::from_millis(1)));
        assert!(env.timeout(Duration::from_millis(50), &mut sleep).await.is_err());
        drop(release);
        sleep.await;
    }

    #[tokio::test]
    async fn a_connection_is_served_while_the_thread_that_accepted_it_is_blocked() {
        let env = Env::real().with_threads("test", 2).await.unwrap();
        let mut listener = env.net().listen("127.0.0.1:0").await.unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr()).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let (mut conn, _) = listener.accept().await.unwrap();
        let _echo_server = env.spawn_on(1, async move {
            while let Ok(byte) = conn.read_u8().await {
                conn.write_u8(byte).await.unwrap();
            }
        });
        for byte in 0..10 {
            let mut echo = [0];
            client.write_all(&[byte]).unwrap();
            client.read_exact(&mut echo).unwrap();
            assert_eq!(echo, [byte]);
        }
    }
}
