//! The startup task. It runs beside the supervisor's loop, bootstraps the journal and waits until the cluster is healthy.

use super::health::{Doctor, Health};
use crate::failure::Failure;
use crate::output;
use crate::plain_files;
use crate::{bootstrap, duration, journal};
use futures_util::future::try_join_all;
use redoubt_env::Env;
use redoubt_env::files::Files;
use redoubt_types::{BootTime, Quota};
use std::collections::BTreeSet;
use std::future::Future;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc;

/// The pause between health checks. Startup should take only a second or two.
const EXAMINE_EVERY: Duration = Duration::from_millis(100);
/// The interval between messages about components that are not ready.
const SAY_EVERY: Duration = Duration::from_secs(3);
/// The longest time for which the servers are held back until the replay listens. A server retries a failed connection only once a second.
const REPLAY_WAIT: Duration = Duration::from_secs(2);
/// The number of log lines that are shown, and the number of bytes that are searched for them.
const LOG_LINES: usize = 15;
const LOG_BYTES: usize = 8 * 1024;

/// A message from a background task to the supervisor.
pub(crate) enum Note {
    /// The journal nodes have formed a cluster.
    Bootstrapped,
    /// The replay accepts connections.
    ReplayListens,
    /// Everything is healthy.
    Healthy(Vec<Health>),
    /// Not everything was healthy in time.
    Late(Vec<Health>),
    /// The cluster can't become healthy.
    Failed(Failure),
    /// The replicas have reached the journal's tail.
    ReplicasHaveAll,
}

/// Bootstraps the journal, and waits at most `timeout` until everything is healthy.
pub(crate) async fn start(env: Env, doctor: Doctor, timeout: Duration, notes: mpsc::Sender<Note>) {
    let until = env.now().plus(timeout);
    // A send fails only if the supervisor is gone, which also ends this task.
    let bootstrapped = with_a_word(
        &env,
        "waiting for the journal nodes",
        bootstrap::bootstrap(doctor.client(), timeout),
    );
    match bootstrapped.await {
        Ok(_) => {}
        Err(bootstrap::Error::Unavailable(_)) => {
            drop(notes.send(Note::Late(doctor.examine().await)).await);
            return;
        }
        Err(bootstrap::Error::Final(failure)) => {
            drop(notes.send(Note::Failed(failure)).await);
            return;
        }
    }
    let created = with_a_word(
        &env,
        "creating the journals",
        create_journals(&env, &doctor, until),
    );
    if let Err(failure) = created.await {
        drop(notes.send(Note::Failed(failure)).await);
        return;
    }
    drop(notes.send(Note::Bootstrapped).await);
    doctor.replay_listens(REPLAY_WAIT).await;
    drop(notes.send(Note::ReplayListens).await);
    drop(notes.send(until_healthy(&env, &doctor, until).await).await);
}

async fn create_journals(env: &Env, doctor: &Doctor, until: BootTime) -> Result<(), Failure> {
    for names in doctor.named_journals().chunks(journal::CREATIONS_MAX) {
        let create = |name| journal::create(env, doctor.client(), name, Quota::default(), until);
        try_join_all(names.iter().map(create)).await?;
    }
    Ok(())
}

/// Runs `work`, and prints `what` every few seconds until it finishes.
async fn with_a_word<F: Future>(env: &Env, what: &str, work: F) -> F::Output {
    let mut work = pin!(work);
    loop {
        match env.timeout(SAY_EVERY, work.as_mut()).await {
            Ok(done) => return done,
            Err(_) => output::note(&format!("  {what}")),
        }
    }
}

async fn until_healthy(env: &Env, doctor: &Doctor, until: BootTime) -> Note {
    let mut say_at = env.now().plus(SAY_EVERY);
    let mut progress = Progress::default();
    loop {
        let health = doctor.examine().await;
        for (part, what) in progress.newly_healthy(&health) {
            output::note(&format!("  {}: {what}", doctor.name(part)));
        }
        if health.iter().all(Result::is_ok) {
            // Wait for the replicas, because a replica shows old values until it has caught up (H29).
            let _late = env
                .timeout(until.since(env.now()), doctor.replicas_have_all())
                .await;
            return Note::Healthy(health);
        }
        let now = env.now();
        if now >= until {
            return Note::Late(health);
        }
        if now >= say_at {
            say_at = now.plus(SAY_EVERY);
            for (part, health) in health.iter().enumerate() {
                if let Err(why) = health {
                    output::note(&format!("  {} is waited for: {why}", doctor.name(part)));
                }
            }
            output::note(&format!("  ({} left)", duration::shown(until.since(now))));
        }
        env.sleep(EXAMINE_EVERY).await;
    }
}

/// The components that were already reported as healthy.
#[derive(Default)]
struct Progress {
    said: BTreeSet<usize>,
}

impl Progress {
    /// Returns the components that are healthy for the first time, with their states.
    fn newly_healthy<'a>(&mut self, health: &'a [Health]) -> Vec<(usize, &'a str)> {
        let healthy = health
            .iter()
            .enumerate()
            .filter_map(|(part, h)| Some((part, h.as_ref().ok()?.as_str())));
        healthy.filter(|(part, _)| self.said.insert(*part)).collect()
    }
}

/// Returns the last lines of a log, indented, or a sentence that says why it can't be read.
pub(crate) fn last_lines(files: &dyn Files, path: &Path) -> String {
    let text = match plain_files::read_end(files, path, LOG_BYTES) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(e) => return format!("    (it can't be read: {e})"),
    };
    let lines: Vec<_> = text.lines().collect();
    let from = lines.len().saturating_sub(LOG_LINES);
    lines[from..]
        .iter()
        .map(|l| format!("    {l}"))
        .collect::<Vec<_>>()
        .join("\n")
}
