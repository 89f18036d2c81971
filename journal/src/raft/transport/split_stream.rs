//! Replicates a named journal over a shared connection while its traffic is light, and over a dedicated connection while its traffic is
//! heavy.
//!
//! With a connection per journal, the number of open files would grow with the number of journals. With one connection for all journals,
//! one journal could fill the HTTP/2 window that the others need. That could happen while the journal catches up, or while its follower's
//! disk hangs. So this module splits openraft's one long stream into *parts*, and each part is a separate call:
//!
//! ```text
//! idle       renewals only          writes                    idle
//! (no call)  [shared][shared][sha][dedicated............]     (no call)
//! ```
//!
//! A part on the shared connection carries at most [`LIGHT_BYTES`]. A part begins only once the previous part has all its responses, so
//! requests and responses keep their order.
//!
//! The shared connection polls a part's requests on its own thread. So the stream of requests may use only openraft and the storage, which
//! are safe on any thread.

use super::connections::Peers;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use prost::Message;
use redoubt_env::Env;
use redoubt_frames::Messages;
use redoubt_proto::v1::{RaftAppendRequest, RaftAppendResponse};
use redoubt_types::BootTime;
use redoubt_types::limits::{GRPC_CONNECTION_WINDOW_BYTES, JOURNALS_MAX};
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Status;

/// Traffic is light if at most this many bytes are sent in one [`PERIOD`].
const LIGHT_BYTES: usize = 32 * 1024;
/// The period over which traffic is measured. A part also ends after this long without a request.
const PERIOD: Duration = Duration::from_secs(3);
/// The time without a response after which a part is abandoned.
const SILENCE_MAX: Duration = Duration::from_secs(30);

// Even if every journal has a stuck part on the shared connection, that connection's HTTP/2 window still has space for heartbeats and
// votes.
const _: () = assert!(JOURNALS_MAX * LIGHT_BYTES < GRPC_CONNECTION_WINDOW_BYTES as usize);

/// Decides where a part ends, and whether the next part gets a dedicated connection. It is pure.
struct TrafficMeter {
    is_dedicated: bool,
    since: BootTime,
    bytes: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum PartDecision {
    SamePart,
    NewPart { is_heavy: bool },
}

impl TrafficMeter {
    fn count(&mut self, bytes: usize, now: BootTime) -> PartDecision {
        self.bytes += bytes;
        let (exceeds_limit, period_has_ended) = (self.bytes > LIGHT_BYTES, now.since(self.since) >= PERIOD);
        match self.is_dedicated {
            false if exceeds_limit => {
                return PartDecision::NewPart {
                    is_heavy: !period_has_ended,
                };
            }
            true if period_has_ended && !exceeds_limit => return PartDecision::NewPart { is_heavy: false },
            true if period_has_ended => (self.since, self.bytes) = (now, 0),
            _ => {}
        }
        PartDecision::SamePart
    }
}

/// The requests that no part has carried yet.
struct Remainder {
    first: Option<RaftAppendRequest>,
    later_requests: BoxStream<'static, RaftAppendRequest>,
    is_heavy: bool,
}

struct SplitStream<A> {
    env: Env,
    peers: Peers,
    address: A,
    /// When the current part ends, it sends the remaining requests to this receiver. If no requests remain, the part drops the sender.
    remainder: oneshot::Receiver<Remainder>,
    responses: Option<Messages<RaftAppendResponse>>,
}

/// Sends `requests` to the peer, and yields its responses. Each part calls `address` to get the peer's current address. An error is the
/// last item.
pub(crate) fn send_as_split_stream(
    env: Env,
    peers: Peers,
    address: impl Fn() -> String + Send,
    requests: BoxStream<'static, RaftAppendRequest>,
) -> impl Stream<Item = Result<RaftAppendResponse, Status>> + Send {
    let (remainder_sender, remainder) = oneshot::channel();
    drop(remainder_sender.send(Remainder {
        first: None,
        later_requests: requests,
        is_heavy: false,
    }));
    let split_stream = SplitStream {
        env,
        peers,
        address,
        remainder,
        responses: None,
    };
    stream::try_unfold(Box::new(split_stream), |mut parts| async move {
        Ok(parts.next_response().await?.map(|response| (response, parts)))
    })
}

impl<A: Fn() -> String> SplitStream<A> {
    async fn next_response(&mut self) -> Result<Option<RaftAppendResponse>, Status> {
        let timeout_status = |elapsed: redoubt_env::Elapsed| Status::unavailable(elapsed.to_string());
        loop {
            if let Some(responses) = &mut self.responses {
                let next = self.env.timeout(SILENCE_MAX, responses.next()).await;
                match next.map_err(timeout_status)?.transpose()? {
                    Some(response) => return Ok(Some(response)),
                    None => self.responses = None,
                }
            }
            let Ok(mut rest) = self.remainder.try_recv() else {
                return Ok(None);
            };
            if rest.first.is_none() {
                rest.first = rest.later_requests.next().await;
            }
            let Some(first) = rest.first else { return Ok(None) };
            let bytes = first.encoded_len();
            let meter = TrafficMeter {
                is_dedicated: rest.is_heavy || bytes > LIGHT_BYTES,
                since: self.env.now(),
                bytes,
            };
            let (is_dedicated, address) = (meter.is_dedicated, (self.address)());
            let (remainder_sender, remainder) = oneshot::channel();
            self.remainder = remainder;
            let part = StreamPart {
                env: self.env.clone(),
                meter,
                later_requests: rest.later_requests,
                remainder_sender,
            };
            let requests = stream::iter([first])
                .chain(stream::unfold(part, StreamPart::next_request))
                .fuse();
            let peers = &self.peers;
            let call = match is_dedicated {
                true => peers.replicate(&address, requests),
                false => peers.append_entries(peers.shared_client(&address), requests),
            };
            self.responses = Some(call.await?);
        }
    }
}

/// The requests of one call.
struct StreamPart {
    env: Env,
    meter: TrafficMeter,
    later_requests: BoxStream<'static, RaftAppendRequest>,
    remainder_sender: oneshot::Sender<Remainder>,
}

impl StreamPart {
    async fn next_request(mut self) -> Option<(RaftAppendRequest, StreamPart)> {
        // End this part as soon as the `SplitStream` is dropped, which closes `remainder_sender`. Otherwise the part would keep waiting for
        // openraft's next request, and that wait would prevent openraft from beginning a new stream.
        let next = tokio::select! {
            biased; // a dropped `SplitStream` takes priority over the next request
            () = self.remainder_sender.closed() => return None,
            next = self.env.timeout(PERIOD, self.later_requests.next()) => next,
        };
        let (first, is_heavy) = match next {
            Ok(None) => return None,
            Ok(Some(request)) => match self.meter.count(request.encoded_len(), self.env.now()) {
                PartDecision::SamePart => return Some((request, self)),
                PartDecision::NewPart { is_heavy } => (Some(request), is_heavy),
            },
            Err(_idle) => (None, false),
        };
        drop(self.remainder_sender.send(Remainder {
            first,
            later_requests: self.later_requests,
            is_heavy,
        }));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts ten requests a second for one part, each of size `bytes`. Returns how the part ends, and how many requests it has carried.
    fn first_part_end(is_dedicated: bool, bytes: usize) -> Option<(PartDecision, u64)> {
        let mut meter = TrafficMeter {
            is_dedicated,
            since: BootTime::default(),
            bytes: 0,
        };
        let at = |n: u64| BootTime::new(Duration::from_millis(100 * n));
        let mut steps = (0..10_000).map(|n| (meter.count(bytes, at(n)), n));
        steps.find(|(next, _)| *next != PartDecision::SamePart)
    }

    #[test]
    fn only_heavy_traffic_gets_and_keeps_a_connection() {
        let new_part = |is_heavy, requests| Some((PartDecision::NewPart { is_heavy }, requests));
        assert_eq!(first_part_end(false, 128), new_part(false, 256));
        assert_eq!(first_part_end(false, 8192), new_part(true, 4));
        assert_eq!(first_part_end(true, 8192), None);
        assert_eq!(first_part_end(true, 128), new_part(false, 30));
    }
}
