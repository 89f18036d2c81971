//! Raises an alarm when the executor gives up on a command, or when its caller reports a problem. The alarm goes to the log. It also goes to each route (a webhook or a program)
//! that is configured for the command's weight. The weight is the command's priority.
//!
//! Raising an alarm never waits. Each pair of route and weight has its own queue and task, so neither a hung route nor a flood of
//! low-weight alarms delays other alarms. No message shows the webhook's URL, since any part of it may be a secret.

use crate::{Command, ExecutorFlags, Weight, program, root_cause};
use redoubt_env::files::{decode_text, read_through};
use redoubt_env::{Env, Task};
use redoubt_security::redact;
use serde::Serialize;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::mpsc;
use url::Url;

const QUEUE_MAX: usize = 128;
const DELIVERY_TRIES: u32 = 3;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
const DELIVERY_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of characters that an alarm quotes from one text.
const TEXT_CHARS_MAX: usize = 500;

/// An alarm about something other than a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The weight, which selects the log level and the routes.
    pub weight: Weight,
    /// The thing that has the problem.
    pub target: String,
    /// The problem's kind, for programs that sort alarms.
    pub kind: String,
    /// A description for people.
    pub text: String,
    /// The part of the problem's life that the alarm reports.
    pub state: NoticeState,
}

/// Says whether the problem of a [`Notice`] has begun, has ended, or was a single event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoticeState {
    /// A problem has begun. A notice with the state `Ended` will follow.
    Firing,
    /// The problem has ended.
    Ended,
    /// Something has happened. No further notice follows.
    Event,
}

pub(crate) struct Alarms {
    env: Env,
    queues: Vec<AlarmQueue>,
    lost: Arc<AtomicU64>,
}

struct AlarmQueue {
    weight: Weight,
    queue: mpsc::Sender<String>,
    _delivery_task: Task<()>,
}

#[derive(Clone)]
enum AlarmRoute {
    Webhook(reqwest::Client, Url),
    Program(PathBuf),
}

/// The fields that every alarm has, whether a command or a [`Notice`] has raised it.
#[derive(Serialize)]
struct Alarm<'a> {
    at_ms: u64,
    weight: &'a str,
    target: &'a str,
    what: &'a str,
    error: &'a str,
    tries: u32,
    failures: u64,
    text: &'a str,
    kind: &'a str,
    state: &'a str,
}

impl Alarms {
    pub(crate) fn start(env: &Env, flags: &ExecutorFlags) -> io::Result<Self> {
        let mut alarms = Alarms {
            env: env.clone(),
            queues: Vec::new(),
            lost: Arc::default(),
        };
        if let Some(file) = &flags.alarm_webhook_file {
            let route = AlarmRoute::webhook(file)
                .map_err(|why| io::Error::other(redact(&format!("--alarm-webhook-file: {why}"))))?;
            alarms.add(&route, &flags.alarm_webhook_weights);
        }
        if let Some(program) = &flags.alarm_command {
            let route = AlarmRoute::Program(program.clone());
            alarms.add(&route, &flags.alarm_command_weights);
        }
        Ok(alarms)
    }

    fn add(&mut self, route: &AlarmRoute, weights: &[Weight]) {
        for weight in Weight::ALL.into_iter().filter(|weight| weights.contains(weight)) {
            let (queue, mut queued) = mpsc::channel::<String>(QUEUE_MAX);
            let (env, route, lost) = (self.env.clone(), route.clone(), Arc::clone(&self.lost));
            let _delivery_task = self.env.spawn(async move {
                while let Some(alarm) = queued.recv().await {
                    if let Err(why) = route.deliver(&env, &alarm).await {
                        tracing::warn!("an alarm was not delivered: {}", sanitize(&why));
                        lost.fetch_add(1, Relaxed);
                    }
                }
            });
            self.queues.push(AlarmQueue {
                weight,
                queue,
                _delivery_task,
            });
        }
    }

    /// Reports that the executor has given up on `command`. `tries` is the number of attempts that it made this time. `failures` counts how
    /// often it has given up on this command since the last report.
    pub(crate) fn raise(&self, command: &Command, error: &str, tries: u32, failures: u64) {
        let [target, action, error] = [&command.target, &command.what, error].map(sanitize);
        let text = format!("{target}: could not {action}: {error}");
        let weight = command.weight.name();
        match command.weight {
            Weight::Low => tracing::info!(weight, tries, failures, "{text}"),
            Weight::Normal => tracing::warn!(weight, tries, failures, "{text}"),
            Weight::High | Weight::Critical => tracing::error!(weight, tries, failures, "{text}"),
        }
        let alarm = Alarm {
            at_ms: self.env.wall().ms(),
            weight,
            target: &target,
            what: &action,
            error: &error,
            tries,
            failures,
            text: &text,
            kind: "command",
            state: "event",
        };
        self.enqueue(command.weight, &alarm);
    }

    pub(crate) fn notify(&self, notice: &Notice) {
        let [target, error] = [&notice.target, &notice.text].map(|text| sanitize(text));
        let (state, text) = match notice.state {
            NoticeState::Firing => ("firing", format!("{target}: {error}")),
            NoticeState::Ended => ("ended", format!("{target}: this problem has ended: {error}")),
            NoticeState::Event => ("event", format!("{target}: {error}")),
        };
        let (weight, kind) = (notice.weight.name(), &notice.kind);
        match (notice.state, notice.weight) {
            (NoticeState::Ended, _) | (_, Weight::Low) => tracing::info!(weight, kind, "{text}"),
            (_, Weight::Normal) => tracing::warn!(weight, kind, "{text}"),
            (_, Weight::High | Weight::Critical) => tracing::error!(weight, kind, "{text}"),
        }
        let alarm = Alarm {
            at_ms: self.env.wall().ms(),
            weight,
            target: &target,
            what: "stay well",
            error: &error,
            tries: 0,
            failures: 0,
            text: &text,
            kind,
            state,
        };
        self.enqueue(notice.weight, &alarm);
    }

    fn enqueue(&self, weight: Weight, alarm: &Alarm<'_>) {
        let json = serde_json::json!(alarm);
        for route in self.queues.iter().filter(|route| route.weight == weight) {
            if route.queue.try_send(json.to_string()).is_err() {
                self.lost.fetch_add(1, Relaxed);
            }
        }
    }

    /// The number of alarms that found their queue full or could not be delivered.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }
}

impl AlarmRoute {
    fn webhook(file: &Path) -> Result<AlarmRoute, String> {
        const FILE_BYTES_MAX: usize = 64 * 1024;
        let bytes =
            read_through(file, FILE_BYTES_MAX).map_err(|error| format!("can't read the file: {error}"))?;
        let url = Url::parse(decode_text(&bytes).trim())
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or("the file must hold an http or https URL")?;
        // An error means that a provider is installed already.
        #[expect(deprecated, reason = "the other provider needs more than a C compiler")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut client = reqwest::Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none());
        if url.scheme() == "http" {
            // Plain HTTP must work on a machine without root certificates.
            client = client.tls_certs_only([]);
        }
        Ok(AlarmRoute::Webhook(client.build().map_err(request_error)?, url))
    }

    async fn deliver(&self, env: &Env, alarm: &str) -> Result<(), String> {
        let send = || async {
            let sent = env.timeout(DELIVERY_TIMEOUT, self.send(alarm)).await;
            sent.unwrap_or_else(|elapsed| Err(elapsed.to_string()))
        };
        for _ in 1..DELIVERY_TRIES {
            if send().await.is_ok() {
                return Ok(());
            }
            env.sleep(DELIVERY_PAUSE).await;
        }
        send().await.map_err(|why| match self {
            AlarmRoute::Webhook(..) => format!("webhook: {why}"),
            AlarmRoute::Program(_) => format!("command: {why}"),
        })
    }

    async fn send(&self, alarm: &str) -> Result<(), String> {
        match self {
            AlarmRoute::Webhook(client, url) => {
                let request = client.post(url.clone()).body(alarm.to_owned());
                let request = request.header("content-type", "application/json");
                match request.send().await.map_err(request_error)?.status() {
                    status if status.is_success() => Ok(()),
                    status => Err(status.to_string()),
                }
            }
            AlarmRoute::Program(path) => {
                let output = program::run(path, &[alarm.into()]).await;
                output.map(drop).map_err(|failure| failure.to_string())
            }
        }
    }
}

/// Describes a failed request without its URL.
fn request_error(error: reqwest::Error) -> String {
    root_cause(&error.without_url())
}

/// Returns `text` as one short line without credentials. The text may contain arbitrary output of a target.
pub(crate) fn sanitize(text: &str) -> String {
    // Redact before truncating: truncation could remove the `@` by which credentials are recognized.
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    redact(text).chars().take(TEXT_CHARS_MAX).map(printable).collect()
}
