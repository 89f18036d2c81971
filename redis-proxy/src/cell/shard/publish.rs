//! Relays the messages of `PUBLISH` to the other shards. As in a stock cluster, a message arrives at most once.

use super::ShardCell;
use super::link::{Link, broken};
use super::server::{Command, words};
use crate::session::Session;
use bytes::Bytes;
use redoubt_env::net::Conn;
use redoubt_env::{Task, planted};
use redoubt_security::PacedLog;
use redoubt_shards::Master;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The most messages that share a barrier.
pub(super) const BATCH_MAX: usize = 1024;
/// The limits of the queue for each other shard. A slow shard loses further messages, and delays no other shard.
const QUEUED_BATCHES_MAX: usize = 16 * 1024;
const QUEUED_BYTES_MAX: usize = 64 * 1024 * 1024;
const SEND_DEADLINE: Duration = Duration::from_secs(10);

type Batch = (Arc<Command>, OwnedSemaphorePermit);

/// The queue for one session of another shard.
struct Peer {
    batches: mpsc::Sender<Batch>,
    free_bytes: Arc<Semaphore>,
    _sending: Task<()>,
}

/// Sends the messages that the server has published to all other shards.
pub(super) async fn send(cell: &Arc<ShardCell>, session: &Session, mut published: mpsc::Receiver<Bytes>) {
    let (mut peers, log) = (BTreeMap::new(), PacedLog::new(&cell.env));
    loop {
        let mut batch = words("PUBLISH");
        if published.recv_many(&mut batch, BATCH_MAX).await == 0 {
            return;
        }
        if !planted::on("s15_relays_before_the_barrier") {
            session.commit_barrier().await;
        }
        let bytes = batch.iter().map(Bytes::len).sum::<usize>().min(QUEUED_BYTES_MAX) as u32;
        let (batch, routes, mut earlier) =
            (Arc::new(batch), cell.routes.borrow(), std::mem::take(&mut peers));
        for (shard, master, _) in routes.shards().filter(|(shard, ..)| shard.journal != routes.own) {
            let peer = earlier.remove(&master.secret).unwrap_or_else(|| {
                let (batches, queued) = mpsc::channel(QUEUED_BATCHES_MAX);
                let sending = send_to(Arc::clone(cell), master.clone(), queued, log.clone());
                Peer {
                    batches,
                    free_bytes: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
                    _sending: cell.env.spawn(sending),
                }
            });
            let space = Arc::clone(&peer.free_bytes).try_acquire_many_owned(bytes);
            if !space.is_ok_and(|space| peer.batches.try_send((Arc::clone(&batch), space)).is_ok()) {
                log.warn(format!(
                    "forwarding Pub/Sub messages to the shard {} is too slow, so its subscribers miss some",
                    shard.journal
                ));
            }
            peers.insert(master.secret.clone(), peer);
        }
    }
}

async fn send_to(cell: Arc<ShardCell>, master: Master, mut queued: mpsc::Receiver<Batch>, log: PacedLog) {
    let mut open_link: Option<Link> = None;
    loop {
        let (batch, _space) = tokio::select! {
            biased;
            // The other end sends nothing, so the read ends only with the link.
            Some(_) = async { Some(open_link.as_mut()?.receive().await) } => {
                open_link = None;
                continue;
            }
            Some(batch) = queued.recv() => batch,
            else => return,
        };
        let send = async {
            let mut link = match open_link.take() {
                Some(link) => link,
                None => Link::connect(&cell, &master).await?,
            };
            link.send(&batch).await.map(|()| link)
        };
        let sent = cell.env.timeout(SEND_DEADLINE, send).await;
        match sent.map_err(broken).flatten() {
            Ok(link) => open_link = Some(link),
            Err(error) => log.warn(format!(
                "can't forward Pub/Sub messages to the shard at {}, so its subscribers miss them: {error}",
                master.link_address
            )),
        }
    }
}

/// Passes the other shards' messages to the server.
pub(super) async fn deliver(
    cell: &ShardCell,
    mut bus: Option<(Box<dyn Conn>, u16)>,
    mut arrived: mpsc::Receiver<Bytes>,
) {
    let mut bodies = Vec::new();
    while arrived.recv_many(&mut bodies, BATCH_MAX).await > 0 {
        let packets = Vec::from_iter(bodies.drain(..).map(|body| cell.stand_in.publish(&body))).concat();
        if let Some((conn, port)) = &mut bus
            && conn.write_all(&packets).await.is_err()
            && let Ok(new) = cell.stand_in.connect(&cell.env, *port, 0).await
        {
            *conn = new;
        }
    }
}
