//! The startup task. It runs beside the supervisor's loop, bootstraps the journal and waits until the cluster is healthy.

use super::core::Event;
use super::health::{Health, HealthChecker};
use super::paths::Paths;
use super::shards;
use crate::failure::Failure;
use crate::mirror::{self, Region};
use crate::output;
use crate::{bootstrap, duration, journal};
use futures_util::future::{FutureExt, try_join_all};
use redoubt_client::ClientError;
use redoubt_env::Env;
use redoubt_env::files::{Files, Mode, read_end};
use redoubt_types::{BootTime, Quota};
use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc;

/// The pause between health checks. Startup should take only a second or two.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between messages about components that are not ready.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
/// The servers start only when the replay listens, or when this time has passed. A server that started before the replay would lose time,
/// because it retries a failed connection only once a second.
const REPLAY_WAIT: Duration = Duration::from_secs(2);
/// `last_lines` shows at most `LOG_LINES` lines, and takes them from the last `LOG_BYTES` bytes of the log.
const LOG_LINES: usize = 15;
const LOG_BYTES: u64 = 8 * 1024;

/// A message from a background task to the supervisor.
pub(crate) enum TaskEvent {
    /// An event that the supervisor only passes on to its core.
    Core(Event),
    /// Everything is healthy.
    Healthy(Vec<Health>),
    /// The timeout passed before all components were healthy.
    TimedOut(Vec<Health>),
    /// The cluster can't become healthy.
    Failed(Failure),
}

/// Bootstraps the journal, and waits at most `timeout` until everything is healthy.
pub(crate) async fn start(
    env: Env,
    checker: HealthChecker,
    paths: Paths,
    timeout: Duration,
    events: mpsc::Sender<TaskEvent>,
) {
    let until = env.now().plus(timeout);
    // A send fails only if the supervisor is gone, which also ends this task.
    let send = |event| events.send(event).map(drop);
    let bootstrapping = try_join_all(Vec::from_iter(
        checker.regions().map(|nodes| nodes.bootstrap(timeout)),
    ));
    match with_progress_message(&env, "waiting for the journal nodes", bootstrapping).await {
        Ok(_) => {}
        Err(ClientError::Unavailable(_)) => {
            return send(TaskEvent::TimedOut(checker.check_all().await)).await;
        }
        Err(error) => return send(TaskEvent::Failed(bootstrap::failure(error))).await,
    }
    let creating = create_journals(&env, &checker, &paths, until);
    if let Err(failure) = with_progress_message(&env, "creating the journals", creating).await {
        return send(TaskEvent::Failed(failure)).await;
    }
    send(TaskEvent::Core(Event::Bootstrapped)).await;
    checker.wait_for_replays(REPLAY_WAIT).await;
    send(TaskEvent::Core(Event::ReplayListens)).await;
    send(until_healthy(&env, &checker, until).await).await;
}

async fn create_journals(
    env: &Env,
    checker: &HealthChecker,
    paths: &Paths,
    until: BootTime,
) -> Result<(), Failure> {
    if checker.is_sharded() {
        return shards::create(env, checker, paths, until.since(env.now())).await;
    }
    for nodes in Vec::from_iter(checker.regions()) {
        for names in checker.named_journals().chunks(journal::CREATIONS_MAX) {
            let create = |name| journal::create(env, nodes, name, Quota::default(), until);
            try_join_all(names.iter().map(create)).await?;
        }
    }
    for ((region, name), client) in &checker.journals {
        let source = Region::new(env, checker.journals[&(0, name.clone())].clone());
        // The user may have changed the roles since an earlier start, or ended the pair.
        if *region == 1 && source.read().await?.status.own.revision == 0 {
            mirror::add::add_for_dev(&source, &Region::new(env, client.clone()), until.since(env.now()))
                .await?;
        }
    }
    Ok(())
}

/// Runs `work`, and prints `message` every few seconds until it finishes.
async fn with_progress_message<F: Future>(env: &Env, message: &str, work: F) -> F::Output {
    let mut work = pin!(work);
    loop {
        match env.timeout(PROGRESS_INTERVAL, work.as_mut()).await {
            Ok(done) => return done,
            Err(_) => output::note(&format!("  {message}")),
        }
    }
}

async fn until_healthy(env: &Env, checker: &HealthChecker, until: BootTime) -> TaskEvent {
    let mut next_report_at = env.now().plus(PROGRESS_INTERVAL);
    let mut reported_healthy = BTreeSet::new();
    loop {
        let health = checker.check_all().await;
        for (part, health) in checker.parts.iter().zip(&health) {
            if let Ok(state) = health
                && reported_healthy.insert(&part.name)
            {
                output::note(&format!("  {}: {state}", part.name));
            }
        }
        if health.iter().all(Result::is_ok) {
            // Wait for the replicas, because a replica shows old values until it has caught up (H29).
            let _late = env
                .timeout(until.since(env.now()), checker.wait_for_replicas())
                .await;
            return TaskEvent::Healthy(health);
        }
        let now = env.now();
        if now >= until {
            return TaskEvent::TimedOut(health);
        }
        if now >= next_report_at {
            next_report_at = now.plus(PROGRESS_INTERVAL);
            for (part, health) in checker.parts.iter().zip(&health) {
                if let Err(why) = health {
                    output::note(&format!("  waiting for {}: {why}", part.name));
                }
            }
            output::note(&format!("  ({} left)", duration::format(until.since(now))));
        }
        env.sleep(HEALTH_CHECK_INTERVAL).await;
    }
}

/// Returns the last lines of a log, indented. If the log can't be read, returns a sentence with the reason.
pub(crate) fn last_lines(files: &dyn Files, path: &Path) -> String {
    let log = files.open(path, Mode::Read);
    let text = match log.and_then(|log| read_end(&*log, LOG_BYTES)) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(e) => return format!("    (the log can't be read: {e})"),
    };
    let lines: Vec<_> = text.lines().collect();
    let from = lines.len().saturating_sub(LOG_LINES);
    let indented: Vec<_> = lines[from..].iter().map(|l| format!("    {l}")).collect();
    indented.join("\n")
}
