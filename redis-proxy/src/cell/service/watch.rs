//! Asks the server on the probe's open connection, while the probe waits for another connection.

use super::activity::{Activity, ConnectionCounts};
use super::fault::PATIENCE;
use crate::session::Session;
use crate::session::upstream::{Control, OWN};
use futures_util::future::join;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use std::time::Duration;
use tokio::sync::oneshot;

/// The pause before each question.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// Collects the server's replies during one step of the probe.
pub(super) struct ServerWatch<'a> {
    pub(super) env: &'a Env,
    pub(super) session: &'a Session,
    pub(super) control: &'a mut Option<Control>,
    pub(super) activity: Activity,
}

impl ServerWatch<'_> {
    /// Runs `step`, and keeps asking the server meanwhile. A quick step causes no question.
    pub(super) async fn during<T>(&mut self, step: impl Future<Output = T>) -> T {
        let (running, mut ended) = oneshot::channel::<()>();
        let step = async {
            let _running = running;
            step.await
        };
        // A question is never cancelled, because that would make the connection unusable.
        let asking = async {
            while self.env.timeout(ASK_EVERY, &mut ended).await.is_err() {
                self.ask().await;
            }
        };
        join(step, asking).await.0
    }

    /// Asks once. Drops the connection if no reply comes.
    pub(super) async fn ask(&mut self) {
        let (Some(control), sent_at) = (self.control.as_mut(), self.env.now()) else {
            return;
        };
        let reply = control.call(&[b"INFO", b"stats", OWN], PATIENCE).await;
        let stats = reply.as_ref().ok().and_then(Value::as_bytes);
        let waited = self.env.now().since(sent_at);
        self.activity.record(stats.map(ConnectionCounts::of), waited);
        if stats.is_some() {
            self.session.hold.busy_tracker().on_free();
        } else if reply.is_err() {
            *self.control = None;
        }
    }
}
