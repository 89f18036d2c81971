//! Runs tasks on additional threads. Each thread has its own runtime and polls its own sockets. No task changes threads.

use crate::clock::timer_delay;
use crate::simulation::simulator;
use crate::thread_number::THREAD_NUMBER;
use crate::{Env, Task};
use futures_util::future::join_all;
use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tracing::Instrument;

pub(crate) struct Thread {
    runtime: Handle,
    /// Dropping this sender ends the thread.
    _running: Option<oneshot::Sender<()>>,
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
            _running: None,
        };
        let mut threads = vec![own_thread()];
        for index in 1..count {
            if simulator().is_some() {
                // A simulated process has one runtime, which runs the tasks of all its threads.
                threads.push(own_thread());
                continue;
            }
            let (started, runtime) = oneshot::channel();
            let (running, ended) = oneshot::channel();
            self.spawn_thread(&format!("{name}-{index}"), move || {
                THREAD_NUMBER.set(index);
                match Builder::new_current_thread().enable_all().build() {
                    Ok(runtime) => {
                        drop(started.send(Ok(runtime.handle().clone())));
                        drop(runtime.block_on(ended));
                    }
                    Err(error) => drop(started.send(Err(error))),
                }
            })?;
            threads.push(Thread {
                runtime: runtime.await.map_err(io::Error::other)??,
                _running: Some(running),
            });
        }
        self.threads = threads.into();
        Ok(self)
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
