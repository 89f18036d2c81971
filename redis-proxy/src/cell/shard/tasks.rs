//! Starts the tasks of a shard's session.

use super::bus::Mode;
use super::moves::{Mover, relay_questions};
use super::session::{Prepared, ShardSession};
use super::{ShardCell, publish};
use crate::session::Session;
use redoubt_env::Task;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Marks the routes as unused when it is dropped.
struct ServingGuard(Arc<ShardCell>);

impl Drop for ServingGuard {
    fn drop(&mut self) {
        self.0.routes.send_modify(|routes| routes.sessions -= 1);
    }
}

/// Attaches the shard to `session`. Its tasks run until the result is dropped.
pub(crate) fn start(cell: Arc<ShardCell>, session: &Arc<Session>, prepared: Prepared) -> Task<()> {
    let (jobs, asked) = mpsc::channel(1);
    let [(arrivals, arrived), (publications, published)] =
        [(); 2].map(|()| mpsc::channel(publish::BATCH_MAX));
    let shard = ShardSession::new(Arc::clone(&cell), &prepared, jobs.clone(), arrivals);
    let shard = Arc::new(shard);
    session.learn_commands(&prepared.commands);
    session
        .services
        .before_append
        .get_or_init(|| Arc::clone(&shard) as _);
    session.peers.set_shard(Arc::new(cell.view()));
    cell.stand_in.mode.send_replace(Mode::Relaying(publications));
    cell.routes.send_modify(|routes| {
        routes.sessions += 1;
        routes.frozen = Default::default();
    });
    let guards = (
        ServingGuard(Arc::clone(&cell)),
        session.end_with_guard("the proxy's task that manages the shard's slots has ended"),
    );
    let mover = Mover::new(Arc::clone(session), shard, prepared.slots.clone());
    let session = Arc::clone(session);
    cell.env.clone().spawn(async move {
        let _guards = guards;
        let others = async {
            tokio::join!(
                cell.list_standbys(session.epoch),
                relay_questions(&cell, session.epoch, &jobs),
                publish::send(&cell, &session, published),
                publish::deliver(&cell, prepared.bus, arrived)
            )
        };
        tokio::select! {
            biased;
            _ = session.wait_end() => {}
            reason = mover.run(prepared.control, asked) => session.end(reason),
            _ = others => {}
        }
    })
}
