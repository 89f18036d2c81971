//! The stale-reads port serves reads and subscriptions from a standby's server, to clients that accept data of a bounded age.
//!
//! A replica holds only committed data, so no read is dirty. `commands` decides which commands may pass. `freshness` decides whether the
//! server's data is recent enough, and `logins` whether its users are. `connection` serves one client, and `replies` picks that client's replies from the server's bytes.

pub(super) mod commands;
mod connection;
mod freshness;
mod logins;
mod replies;
mod state;

use super::CellStatus;
use crate::accept::port;
use crate::context::CellContext;
use commands::fetch_read_commands;
pub(super) use freshness::IS_MASTER;
use freshness::{RecentTails, check_for_subscribers, follow_tails};
use redoubt_env::net::Listener;
use redoubt_security::limits::PortLimits;
use state::SharedState;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// Serves the port for ever.
pub(crate) async fn run(
    context: Arc<CellContext>,
    status: CellStatus,
    listener: Box<dyn Listener>,
    limits: PortLimits,
) {
    let env = &context.env;
    let (tails_sender, tails) = watch::channel(RecentTails::default());
    let (reads_sender, reads) = watch::channel(BTreeSet::new());
    let common = Arc::new(SharedState {
        env: env.clone(),
        context: Arc::clone(&context),
        status,
        tails,
        subscriber_status: watch::Sender::default(),
        read_commands: reads,
        marker: format!("REDOUBT-END-{:016x}", env.random_nonzero()),
    });
    let _tasks = [
        env.spawn(follow_tails(Arc::clone(&context), tails_sender)),
        env.spawn(fetch_read_commands(Arc::clone(&context), reads_sender)),
        env.spawn(check_for_subscribers(Arc::clone(&common))),
    ];
    let serve_connection = |conn, _| connection::serve(Arc::clone(&common), conn);
    port::serve(env, listener, limits, "stale reads", serve_connection).await;
}
