//! Lets a group serve a client that has just come from another master, before the client has a dedicated connection.
//!
//! After a takeover, all [kept](crate::serve::keep) clients need their login at the same time. A new connection costs the proxy and the
//! server more than ten commands do. So these clients share one check of their login, and open their connections later.

use crate::serve::accept::thread_state::{ThreadContext, leave_requested};
use crate::serve::forward::moving_client::MovingClient;
use crate::serve::forward::shared::{AnchorConnection, Groups};
use crate::serve::keep::login_delay;
use crate::session::Session;
use crate::session::watched::wait_until;
use redoubt_env::simulation;
use redoubt_types::limits::PROVE_DEADLINE;

/// Returns the client when it needs a dedicated connection, or `None` when it is gone. Returns the client at once if no group takes it.
pub(super) async fn serve_in_group(
    common: &ThreadContext,
    session: &Session,
    groups: &Groups,
    mut moving: MovingClient,
) -> Option<MovingClient> {
    let (env, commands) = (&common.env, &moving.shareable);
    // A client that has left its worker during a stall may have a table without commands.
    let may_share = commands.knows_commands() && !commands.is_suspended();
    let Some(identity) = moving.state.identity().filter(|_| may_share) else {
        return Some(moving);
    };
    let mut busy = session.hold.busy_tracker().subscribe();
    let reservation = tokio::select! {
        biased;
        reservation = groups.reserve_after_check(identity, commands) => reservation,
        () = wait_until(&mut busy, Option::is_some) => None,
        () = leave_requested(common, session) => None,
        () = env.sleep(PROVE_DEADLINE) => None,
    };
    let Some(reservation) = reservation else {
        return Some(moving);
    };
    simulation::reached("a kept client joins a group before it has a connection");
    moving.arrival.login = None;
    let anchor = AnchorConnection::Later(env.timer(login_delay(env)));
    let (mut back, _) = reservation.join(moving.arrival, anchor).await?;
    (back.shareable, back.state) = (moving.shareable, moving.state);
    Some(back)
}
