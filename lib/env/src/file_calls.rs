//! Lets a task use a file without blocking its thread, because a call on a frozen file system may never return.
//!
//! Each call runs on a thread of its own. Calls that name the same path run one at a time and in order, so a path that hangs holds only one
//! thread. A call that has begun goes on if its caller stops waiting. A call that still waits for its turn is then dropped.

use crate::blocking::lock;
use crate::files::read_password;
use crate::{Env, Task};
use redoubt_types::warning::{Topic, Warning};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a service waits for a file that it can do without.
const OPTIONAL_WAIT: Duration = Duration::from_secs(1);
/// That wait is counted in steps, so that a pause of the whole process does not use it up.
const OPTIONAL_WAIT_STEPS: u32 = 5;
/// A call that hangs counts as a failure this often. The second failure is reported.
const HANG_CHECK_EVERY: Duration = Duration::from_secs(5);
const THAW: &str = "If that file system is frozen, run `fsfreeze --unfreeze MOUNTPOINT`. Otherwise repair its disk or its file server.";

type Turn = tokio::sync::Mutex<()>;

/// The calls of one program.
#[derive(Default)]
pub(crate) struct FileCalls {
    turns: Mutex<BTreeMap<PathBuf, Weak<Turn>>>,
    /// The number of running calls of [`Env::clean_up`].
    cleanups: AtomicUsize,
}

impl FileCalls {
    fn turn_of(&self, path: &Path) -> Arc<Turn> {
        let mut turns = lock(&self.turns);
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(path).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(path.to_owned(), Arc::downgrade(&turn));
        turn
    }
}

impl Env {
    /// Runs `work` for `path` on another thread, and waits however long that takes. After 10 s, [`Env::failing_loops`] lists the call.
    ///
    /// # Errors
    /// When `work` fails or panics, or no thread can be started.
    pub async fn on_file_thread<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce(&Env, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let mut call = pin!(async move {
            let turn = self.file_calls.turn_of(path).lock_owned().await;
            let (done, result) = oneshot::channel::<io::Result<T>>();
            let (env, path) = (self.clone(), path.to_owned());
            self.spawn_thread("file", move || {
                // The send fails if the caller has stopped waiting.
                drop(done.send(work(&env, &path)));
                drop(turn);
            })?;
            result.await.map_err(io::Error::other)?
        });
        let mut retry = self.retry();
        loop {
            if let Ok(result) = self.timeout(HANG_CHECK_EVERY, &mut call).await {
                return result;
            }
            let cause = format!("the file system of {} does not answer", path.display());
            retry.failed(self.now(), Warning::new(Topic::Retry, cause, THAW));
        }
    }

    /// Works like [`Env::on_file_thread`], for a file that the service can do without.
    ///
    /// # Errors
    /// Also after a second.
    pub async fn on_optional_file<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce(&Env, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let mut call = pin!(self.on_file_thread(path, work));
        for _ in 0..OPTIONAL_WAIT_STEPS {
            if let Ok(result) = self.timeout(OPTIONAL_WAIT / OPTIONAL_WAIT_STEPS, &mut call).await {
                return result;
            }
        }
        let why = format!("its file system has not answered for {OPTIONAL_WAIT:?}");
        Err(io::Error::new(io::ErrorKind::TimedOut, why))
    }

    /// Reads the password in `file` for a service that is running.
    ///
    /// # Errors
    /// The same as for [`read_password`] and [`Env::on_optional_file`].
    pub async fn read_password_again(&self, file: &Path) -> io::Result<String> {
        self.on_optional_file(file, |env, file| read_password(&**env.files(), file))
            .await
    }

    /// Works like [`Env::on_file_thread`], in a new task. A caller that replaces this task with that of a later write skips the outdated
    /// write, unless it has begun.
    #[must_use]
    pub fn write_in_background(
        &self,
        path: &Path,
        write: impl FnOnce(&Env, &Path) + Send + 'static,
    ) -> Task<()> {
        let (env, path) = (self.clone(), path.to_owned());
        self.spawn(async move {
            let written = env.on_file_thread(&path, move |env, path| {
                write(env, path);
                Ok(())
            });
            if let Err(error) = written.await {
                tracing::warn!("can't write {}: {error}", path.display());
            }
        })
    }

    /// Limits the wait of [`Env::clean_up`]. A service does that. A short command must remove its files before it exits.
    #[must_use]
    pub fn with_limited_cleanups(mut self) -> Self {
        self.limits_cleanups = true;
        self
    }

    /// Runs `work`, which removes temporary files for a destructor. After [`Env::with_limited_cleanups`], another thread does that. The caller
    /// then blocks for at most a second, and not at all while an earlier cleanup still runs.
    pub fn clean_up(&self, work: impl FnOnce(&Env) + Send + 'static) {
        if !self.limits_cleanups {
            return work(self);
        }
        let cleanups = &self.file_calls.cleanups;
        let is_alone = cleanups.fetch_add(1, Ordering::SeqCst) == 0;
        let (env, (done, ended)) = (self.clone(), mpsc::channel::<()>());
        let started = self.spawn_thread("cleanup", move || {
            work(&env);
            env.file_calls.cleanups.fetch_sub(1, Ordering::SeqCst);
            drop(done);
        });
        if let Err(error) = started {
            cleanups.fetch_sub(1, Ordering::SeqCst);
            tracing::warn!("can't start a thread, so temporary files stay: {error}");
        } else if is_alone {
            let _ended_or_late = ended.recv_timeout(OPTIONAL_WAIT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a write of `path` that hangs until the sender is dropped.
    async fn hang(env: &Env, path: &Path) -> (mpsc::Sender<()>, Task<()>) {
        let ((thaw, frozen), (begins, has_begun)) = (mpsc::channel::<()>(), oneshot::channel::<()>());
        let task = env.write_in_background(path, move |_, _| {
            drop(begins);
            let _thawed = frozen.recv();
        });
        let _closed = has_begun.await;
        (thaw, task)
    }

    #[tokio::test]
    async fn a_path_that_hangs_delays_no_other_path_and_gets_only_the_last_write() {
        let (env, path) = (Env::real(), Path::new("frozen"));
        let (thaw, hanging) = hang(&env, path).await;
        drop(hanging);
        let (written, writes) = mpsc::channel();
        let write = |number: u32| {
            let written = written.clone();
            env.write_in_background(path, move |_, _| written.send(number).unwrap())
        };
        let outdated = write(1);
        let late = env.on_optional_file(path, |_, _| Ok(())).await;
        assert_eq!(late.unwrap_err().kind(), io::ErrorKind::TimedOut);
        env.on_file_thread(Path::new("other"), |_, _| Ok(()))
            .await
            .unwrap();
        drop(outdated);
        let last = write(2);
        drop(thaw);
        last.await.unwrap();
        assert_eq!(Vec::from_iter(writes.try_iter()), [2]);
    }

    #[tokio::test]
    async fn a_call_that_hangs_is_reported_until_it_returns() {
        let env = Env::real().with_tokio_clock();
        let (thaw, hanging) = hang(&env, Path::new("frozen")).await;
        tokio::time::pause();
        env.sleep(3 * HANG_CHECK_EVERY).await;
        tokio::time::resume();
        assert_eq!(env.failing_loops()[0].remedy, THAW);
        drop(thaw);
        hanging.await.unwrap();
        assert_eq!(env.failing_loops(), []);
    }

    #[test]
    fn a_service_does_not_wait_for_a_cleanup_that_hangs() {
        let (thaw, frozen) = mpsc::channel::<()>();
        Env::real().with_limited_cleanups().clean_up(move |_| {
            let _thawed = frozen.recv();
        });
        thaw.send(()).unwrap();
    }
}
