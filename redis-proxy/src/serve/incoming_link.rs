//! Serves the links that the masters of other shards open at this cell's client port.

use crate::cell::shard::link::{GREETING_DEADLINE, Link, halves};
use crate::cell::shard::session::Job;
use crate::serve::accept::incoming::IncomingClient;
use crate::serve::accept::thread_state::{ThreadContext, drain_requested, wait_for_session};
use crate::serve::relay::begins_with;

/// The start of the first message. A server would refuse it.
const GREETING: &[u8] = b"*2\r\n$13\r\nREDOUBT-SHARD\r\n";

/// Serves the connection if it is a link. Otherwise returns the client.
pub(crate) async fn serve_if_link(
    common: &ThreadContext,
    mut arrival: IncomingClient,
) -> Option<IncomingClient> {
    let serve = async {
        if !begins_with(&mut arrival.conn, &mut arrival.input, GREETING).await? {
            return Some(arrival);
        }
        serve_link(common, Link::accepted(arrival.conn, arrival.input)).await;
        None
    };
    tokio::select! {
        biased;
        client = serve => client,
        () = drain_requested(common) => None,
    }
}

async fn serve_link(common: &ThreadContext, link: Link) -> Option<()> {
    let greet = async {
        let session = wait_for_session(&mut common.serving.clone()).await?;
        let [greeting, answer] = halves(&session.shard()?.secret);
        let mut link = link.expect_secret(&greeting).await.ok()?;
        link.send(&answer).await.ok()?;
        Some((session, link))
    };
    let (session, mut link) = common.env.timeout(GREETING_DEADLINE, greet).await.ok()??;
    let shard = session.shard()?;
    loop {
        let mut message = tokio::select! {
            biased;
            _ = session.wait_end() => return None,
            message = link.receive() => message.ok()?.into_iter(),
        };
        match &message.next()?[..] {
            b"PUBLISH" => {
                for body in message {
                    shard.arrivals.send(body).await.ok()?;
                }
            }
            // Two shards that offer moves to each other must not wait for each other.
            b"OFFER" if shard.cell.record().open_move().is_none() => {
                let wants_all_limits = message.next().is_some();
                return shard.jobs.try_send(Job::Offer(link, wants_all_limits)).ok();
            }
            _ => return None,
        }
    }
}
