//! Connects the masters of two shards.
//!
//! The caller sends the first half of the secret in the receiver's slot record, and the receiver answers with the second half. Each session
//! has a new secret. So a link reaches that session and no other program at its address (H26), and no client can open a link.
//!
//! Each message is an array of strings. The first string is its name.

use super::moves::Job;
use super::server::Command;
use super::{Failure, ShardCell};
use crate::accept::incoming::IncomingClient;
use crate::accept::thread_state::{ThreadContext, drain_requested, wait_for_session};
use crate::standby::relay::begins_with;
use crate::upstream::write_commands;
use bytes::Bytes;
use redoubt_env::net::Net;
use redoubt_resp::reply::ReplyScanner;
use redoubt_resp::stream::commands;
use redoubt_resp_client::Connection;
use redoubt_shards::Master;
use std::fmt::Display;
use std::time::Duration;

/// The start of the first message. A server would refuse it.
const GREETING: &[u8] = b"*2\r\n$13\r\nREDOUBT-SHARD\r\n";
const GREETING_DEADLINE: Duration = Duration::from_secs(3);
const GREETING_BYTES_MAX: usize = 256;
const READ_BYTES: usize = 64 * 1024;

/// One end of a link.
pub(super) struct Link(Connection);

pub(super) fn broken(error: impl Display) -> Failure {
    Failure::Interrupted(format!("the link to the other shard failed: {error}"))
}

fn halves(secret: &str) -> [Command; 2] {
    let (first, second) = secret.as_bytes().split_at(secret.len() / 2);
    [first, second].map(|half| vec!["REDOUBT-SHARD".into(), Bytes::copy_from_slice(half)])
}

impl Link {
    pub(super) async fn connect(cell: &ShardCell, master: &Master) -> Result<Link, Failure> {
        let greet = async {
            let net: &dyn Net = cell
                .peer_port
                .as_ref()
                .map_or(&**cell.env.net(), |port| &port.net);
            let conn = net.connect(&master.link_address).await.map_err(broken)?;
            let mut link = Link(Connection::new(conn, READ_BYTES));
            if cell.proxy_protocol || cell.peer_port.is_some() {
                link.0.write(b"PROXY UNKNOWN\r\n").await.map_err(broken)?;
            }
            let [greeting, answer] = halves(&master.secret);
            link.send(&greeting).await?;
            link.expect_secret(&answer).await
        };
        cell.env.timeout(GREETING_DEADLINE, greet).await.map_err(broken)?
    }

    async fn expect_secret(self, expected: &Command) -> Result<Link, Failure> {
        let mut link = Link(self.0.with_reply_limit(GREETING_BYTES_MAX));
        let (received, expected) = (link.receive().await?.concat(), expected.concat());
        // Compare all bytes, so that the time does not show how many were right.
        match received
            .iter()
            .zip(&expected)
            .fold(received.len() ^ expected.len(), |differences, (a, b)| {
                differences | usize::from(a ^ b)
            }) {
            0 => Ok(Link(link.0.with_reply_limit(usize::MAX))),
            _ => Err(broken("another program answers there")),
        }
    }

    pub(super) async fn send(&mut self, message: &[Bytes]) -> Result<(), Failure> {
        let parts = Vec::from_iter(message.iter().map(|part| &part[..]));
        write_commands(&mut self.0, &[&parts]).await.map_err(broken)
    }

    /// Returns the next message, which has at least its name.
    pub(super) async fn receive(&mut self) -> Result<Command, Failure> {
        let frame = self.0.frame(ReplyScanner::shallow()).await.map_err(broken)?;
        let message = commands(&frame).next().and_then(Result::ok);
        let parts = message.ok_or_else(|| broken("it sent no message"))?.args;
        Ok(parts.into_iter().map(|part| frame.slice_ref(part)).collect())
    }
}

/// Serves the connection if it is a link. Otherwise returns the client.
pub(super) async fn serve_if_link(
    common: &ThreadContext,
    mut arrival: IncomingClient,
) -> Option<IncomingClient> {
    let serve = async {
        if !begins_with(&mut arrival.conn, &mut arrival.input, GREETING).await? {
            return Some(arrival);
        }
        let mut link = Link(Connection::new(arrival.conn, READ_BYTES));
        link.0.input = arrival.input;
        serve_link(common, link).await.and(None)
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
        let [greeting, answer] = halves(&session.shard.get()?.secret);
        let mut link = link.expect_secret(&greeting).await.ok()?;
        link.send(&answer).await.ok()?;
        Some((session, link))
    };
    let (session, mut link) = common.env.timeout(GREETING_DEADLINE, greet).await.ok()??;
    let shard = session.shard.get()?;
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
