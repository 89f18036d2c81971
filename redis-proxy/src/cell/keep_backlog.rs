//! Keeps the backlog of a cell's server in step with its `maxmemory`, and the session's backpressure in step with the backlog.
//!
//! It changes only a server that this cell serves, or that is a fit standby. So it leaves the server of an unfinished adoption alone.

use crate::cell::server::Server;
use crate::cell::server_state::ServerState;
use crate::session::Session;
use crate::session::backlog::Backlog;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the proxy inspects an adopted master whose backlog uses memory that the data may need.
const SPARE_CHECK_EVERY: Duration = Duration::from_millis(100);

/// The cell's session, if it has one.
type Serving = watch::Receiver<Option<Arc<Session>>>;

/// Fits the backlog of a server that has just been inspected.
pub(crate) async fn follow(server: &mut Server, state: &ServerState, serving: &Serving, is_standby: bool) {
    let session = serving.borrow().clone();
    let session = session
        .as_deref()
        .filter(|session| session.run_id == state.server.run_id && state.is_master());
    if session.is_none() && (!is_standby || state.is_master()) {
        return;
    }
    server.backlog.is_adopted = session.is_some_and(|session| lock(&session.services.backlog).is_adopted);
    // A failure needs no report. The next inspection tries again, and a takeover reports the same failure.
    let _ = server
        .set_backlog(server.backlog.followed(state.is_master()))
        .await;
    if let Some(session) = session {
        publish(server.backlog, session);
    }
}

/// Tells the session about its server's backlog.
pub(crate) fn publish(backlog: Backlog, session: &Session) {
    *lock(&session.services.backlog) = backlog;
    session.pressure.fit_to_backlog(backlog.parameters.size);
}

/// Waits for `pause`. Meanwhile it gives an adopted master's spare memory back as soon as the data needs it.
pub(crate) async fn pause(env: &Env, pause: Duration, server: &mut Server, serving: &Serving) {
    let until = env.now().plus(pause);
    while server.backlog.has_spare_memory()
        && serving.borrow().is_some()
        && env.now().plus(SPARE_CHECK_EVERY) < until
    {
        env.sleep(SPARE_CHECK_EVERY).await;
        if let Ok(state) = server.inspect().await {
            follow(server, &state, serving, false).await;
        }
    }
    env.sleep_until(until).await;
}
