//! Deals one tail's messages to its lanes. [`redoubt_proto::lanes`] has the protocol.

use futures_util::stream::{BoxStream, Stream, StreamExt};
use redoubt_env::blocking::lock;
use redoubt_proto::lanes::{COUNT, Turn};
use redoubt_proto::v1::TailResponse;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker, ready};
use tonic::Status;

type Responses = BoxStream<'static, Result<TailResponse, Status>>;

/// The tails of one journal that have lanes, by their ids.
#[derive(Default)]
pub(crate) struct Lanes(Mutex<BTreeMap<u64, Weak<Mutex<SharedTail>>>>);

#[derive(Default)]
struct SharedTail {
    /// `None` once any lane has ended.
    responses: Option<Responses>,
    turn: Turn,
    waiting: [Option<Waker>; COUNT],
}

struct Lane(Arc<Mutex<SharedTail>>, usize);

impl Lanes {
    /// Returns lane 0 of `responses`.
    pub(crate) fn open(&self, id: u64, responses: Responses) -> Responses {
        let (tail, mut tails) = (Arc::<Mutex<SharedTail>>::default(), lock(&self.0));
        lock(&tail).responses = Some(responses);
        tails.retain(|_, tail| tail.strong_count() > 0);
        tails.insert(id, Arc::downgrade(&tail));
        Lane(tail, 0).boxed()
    }

    /// Returns a further lane.
    pub(crate) fn join(&self, id: u64, lane: usize) -> Result<Responses, Status> {
        let tail = lock(&self.0).get(&id).and_then(Weak::upgrade);
        let tail = tail.ok_or_else(|| Status::not_found("the tail has ended, or another node serves it"))?;
        Ok(Lane(tail, lane).boxed())
    }
}

impl Stream for Lane {
    type Item = Result<TailResponse, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let (tail, lane) = (&mut *lock(&self.0), self.1);
        tail.waiting[lane] = Some(cx.waker().clone());
        let response = match &mut tail.responses {
            Some(_) if tail.turn.lane() != lane => return Poll::Pending,
            Some(responses) => ready!(responses.poll_next_unpin(cx)),
            None => None,
        };
        tail.waiting[lane] = None;
        if let Some(Ok(message)) = &response {
            tail.turn.pass(message);
            tail.waiting[tail.turn.lane()]
                .take()
                .into_iter()
                .for_each(Waker::wake);
        }
        Poll::Ready(response)
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        let tail = std::mem::take(&mut *lock(&self.0));
        tail.waiting.into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt, stream};
    use redoubt_proto::v1::{TailEntry, tail_response::Event};

    /// Returns an entry of 40 KiB, or a mark for the number 0.
    fn message(first_txid: u64) -> TailResponse {
        let mut tailed = TailEntry {
            first_txid,
            ..TailEntry::default()
        };
        tailed.entry.get_or_insert_default().payload = vec![0; 40 << 10].into();
        let event = if first_txid == 0 {
            Event::Mark(Default::default())
        } else {
            Event::Entry(tailed)
        };
        TailResponse { event: Some(event) }
    }

    #[test]
    fn a_backlog_uses_the_lanes_in_turn_and_the_end_of_one_lane_ends_all() {
        let sent = [
            (1, 0),
            (2, 0),
            (3, 1),
            (0, 1),
            (4, 1),
            (0, 1),
            (5, 1),
            (6, 1),
            (7, 2),
        ];
        let responses = stream::iter(sent.map(|(txid, _)| Ok(message(txid)))).chain(stream::pending());
        let tails = Lanes::default();
        let mut lanes = vec![tails.open(7, responses.boxed())];
        lanes.extend((1..COUNT).map(|lane| tails.join(7, lane).unwrap()));
        for (txid, lane) in sent {
            assert!(lanes[lane + 1].next().now_or_never().is_none());
            assert!(lanes[lane].next().now_or_never().unwrap().unwrap().unwrap() == message(txid));
        }
        lanes.pop();
        assert!(
            lanes
                .drain(..)
                .all(|mut lane| matches!(lane.next().now_or_never(), Some(None)))
        );
        assert!(tails.join(7, 1).is_err());
    }
}
