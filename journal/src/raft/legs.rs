//! Replicates a named journal over the connection that suits its traffic.
//!
//! With a connection per journal, the number of open files would grow with the journals. With one connection for all, a journal that
//! catches up, or whose follower's disk hangs, could fill the HTTP/2 window that the others need. So openraft's one long stream is split
//! into *parts*, and each part is a separate call:
//!
//! ```text
//! idle       renewals only          writes                    idle
//! (no call)  [shared][shared][sha][dedicated............]     (no call)
//! ```
//!
//! A part on the shared connection carries at most [`LIGHT_BYTES`]. A part begins only once the previous part has all its responses, so
//! requests and responses keep their order.

use super::frames::Messages;
use super::peers::Peers;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use prost::Message;
use redoubt_env::Env;
use redoubt_proto::v1::{RaftAppendRequest, RaftAppendResponse};
use redoubt_types::BootTime;
use redoubt_types::limits::{GRPC_CONNECTION_WINDOW_BYTES, JOURNALS_MAX};
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Status;

/// Traffic is light if a [`PERIOD`] has no more bytes than this.
const LIGHT_BYTES: usize = 32 * 1024;
/// The period over which traffic is measured. A part also ends after this long without a request.
const PERIOD: Duration = Duration::from_secs(3);
/// The time without a response after which a part is abandoned.
const SILENCE_MAX: Duration = Duration::from_secs(30);

// The shared connection's window has space for heartbeats and votes even if every journal's part is stuck.
const _: () = assert!(JOURNALS_MAX * LIGHT_BYTES < GRPC_CONNECTION_WINDOW_BYTES as usize);

/// Decides where a part ends, and whether the next part gets a dedicated connection. It is pure.
struct Meter {
    is_dedicated: bool,
    since: BootTime,
    bytes: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum Next {
    SameLeg,
    NewLeg { is_heavy: bool },
}

impl Meter {
    fn count(&mut self, bytes: usize, now: BootTime) -> Next {
        self.bytes += bytes;
        let (is_much, is_over) = (self.bytes > LIGHT_BYTES, now.since(self.since) >= PERIOD);
        match self.is_dedicated {
            false if is_much => return Next::NewLeg { is_heavy: !is_over },
            true if is_over && !is_much => return Next::NewLeg { is_heavy: false },
            true if is_over => (self.since, self.bytes) = (now, 0),
            _ => {}
        }
        Next::SameLeg
    }
}

/// The requests that no part has carried yet.
struct Remainder {
    first: Option<RaftAppendRequest>,
    later: BoxStream<'static, RaftAppendRequest>,
    is_heavy: bool,
}

struct Legs<A> {
    env: Env,
    peers: Peers,
    address: A,
    /// The current part sends the remaining requests here when it ends. If there are no more requests, it drops the sender.
    remainder: oneshot::Receiver<Remainder>,
    answers: Option<Messages<RaftAppendResponse>>,
}

/// Sends `requests` to the peer, and yields its responses. Each part calls `address` to get the peer's current address. An error is the
/// last item.
pub(super) fn in_legs(
    env: Env,
    peers: Peers,
    address: impl Fn() -> String + Send,
    requests: BoxStream<'static, RaftAppendRequest>,
) -> impl Stream<Item = Result<RaftAppendResponse, Status>> + Send {
    let (leave, remainder) = oneshot::channel();
    drop(leave.send(Remainder {
        first: None,
        later: requests,
        is_heavy: false,
    }));
    let legs = Legs {
        env,
        peers,
        address,
        remainder,
        answers: None,
    };
    stream::try_unfold(Box::new(legs), |mut legs| async move {
        Ok(legs.answer().await?.map(|answer| (answer, legs)))
    })
}

impl<A: Fn() -> String> Legs<A> {
    async fn answer(&mut self) -> Result<Option<RaftAppendResponse>, Status> {
        let late = |elapsed: redoubt_env::Elapsed| Status::unavailable(elapsed.to_string());
        loop {
            if let Some(answers) = &mut self.answers {
                match self
                    .env
                    .timeout(SILENCE_MAX, answers.next())
                    .await
                    .map_err(late)?
                    .transpose()?
                {
                    Some(answer) => return Ok(Some(answer)),
                    None => self.answers = None,
                }
            }
            let Ok(Remainder {
                mut first,
                mut later,
                is_heavy,
            }) = self.remainder.try_recv()
            else {
                return Ok(None);
            };
            if first.is_none() {
                first = later.next().await;
            }
            let Some(first) = first else { return Ok(None) };
            let bytes = first.encoded_len();
            let meter = Meter {
                is_dedicated: is_heavy || bytes > LIGHT_BYTES,
                since: self.env.now(),
                bytes,
            };
            let (is_dedicated, address) = (meter.is_dedicated, (self.address)());
            let (leave, remainder) = oneshot::channel();
            self.remainder = remainder;
            let leg = Leg {
                env: self.env.clone(),
                meter,
                later,
                leave,
            };
            let requests = stream::iter([first])
                .chain(stream::unfold(leg, Leg::request))
                .fuse();
            self.answers = Some(match is_dedicated {
                true => self.peers.replicate(&address, requests).await?,
                false => {
                    self.peers
                        .append_entries(self.peers.at(&address), requests)
                        .await?
                }
            });
        }
    }
}

/// The requests of one call.
struct Leg {
    env: Env,
    meter: Meter,
    later: BoxStream<'static, RaftAppendRequest>,
    leave: oneshot::Sender<Remainder>,
}

impl Leg {
    async fn request(mut self) -> Option<(RaftAppendRequest, Leg)> {
        let next = tokio::select! {
            biased; // openraft can't begin another stream while this one waits for its next request
            () = self.leave.closed() => return None,
            next = self.env.timeout(PERIOD, self.later.next()) => next,
        };
        let (first, is_heavy) = match next {
            Ok(None) => return None,
            Ok(Some(request)) => match self.meter.count(request.encoded_len(), self.env.now()) {
                Next::SameLeg => return Some((request, self)),
                Next::NewLeg { is_heavy } => (Some(request), is_heavy),
            },
            Err(_idle) => (None, false),
        };
        drop(self.leave.send(Remainder {
            first,
            later: self.later,
            is_heavy,
        }));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds a part a request of `bytes` ten times a second. Returns how the part ends, and how many requests it has carried.
    fn end(is_dedicated: bool, bytes: usize) -> Option<(Next, u64)> {
        let mut meter = Meter {
            is_dedicated,
            since: BootTime::default(),
            bytes: 0,
        };
        let mut steps = (0..10_000).map(|n| {
            (
                meter.count(bytes, BootTime::new(Duration::from_millis(100 * n))),
                n,
            )
        });
        steps.find(|(next, _)| *next != Next::SameLeg)
    }

    #[test]
    fn only_heavy_traffic_gets_and_keeps_a_connection() {
        assert_eq!(end(false, 128), Some((Next::NewLeg { is_heavy: false }, 256)));
        assert_eq!(end(false, 8192), Some((Next::NewLeg { is_heavy: true }, 4)));
        assert_eq!(end(true, 8192), None);
        assert_eq!(end(true, 128), Some((Next::NewLeg { is_heavy: false }, 30)));
    }
}
