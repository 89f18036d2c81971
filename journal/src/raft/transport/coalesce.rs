//! Reduces the number of requests to followers. A request that only announces a commit waits briefly for the next entries.
//!
//! Whenever the commit index moves, openraft sends each follower a request without entries. Under load, the next entries follow a moment
//! later and announce the commit again. So a request without entries is held for up to [`COMMIT_HOLD`]. If a newer request arrives
//! meanwhile, the held request is dropped. Nothing is lost, because the newer request has the same previous log id and the same or a later
//! commit index. openraft needs no separate acknowledgement for the dropped request, because it applies an acknowledgement to all earlier
//! requests that the acknowledgement covers.
//!
//! When a journal goes idle, the followers learn of its last commit up to `COMMIT_HOLD` later. This delays only the clients that read from
//! followers.

use crate::raft::types::TypeConfig;
use futures_util::future::{Either, select};
use futures_util::stream::{Stream, StreamExt, unfold};
use openraft::raft::AppendEntriesRequest;
use redoubt_env::Env;
use std::pin::pin;
use std::time::Duration;

/// The longest time that a request without entries is held. This is longer than a busy client needs to send its next write after a reply.
/// It is much shorter than the heartbeat interval.
const COMMIT_HOLD: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<TypeConfig>;

/// Returns the requests of `input`, except those that a later request replaces. The returned stream may be polled after its end. It never
/// polls `input` after `input` has ended.
pub(crate) fn coalesced<S>(env: Env, input: S) -> impl Stream<Item = Request> + Send
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let requests = unfold((env, input.fuse()), |(env, mut input)| async move {
        let request = next_request(&env, &mut input).await?;
        Some((request, (env, input)))
    });
    requests.fuse()
}

async fn next_request<S: Stream<Item = Request> + Unpin>(env: &Env, input: &mut S) -> Option<Request> {
    let mut request = input.next().await?;
    while request.entries.is_empty() {
        let sleep = pin!(env.sleep(COMMIT_HOLD));
        match select(input.next(), sleep).await {
            Either::Left((Some(newer), _)) => request = newer,
            // Send the held request even if nothing follows: it may be the leader's only request.
            Either::Left((None, _)) | Either::Right(_) => break,
        }
    }
    Some(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{blank, log_id, new_vote};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    fn request(committed: u64, entries: u64) -> Request {
        AppendEntriesRequest {
            vote: new_vote(1, 1, true),
            prev_log_id: Some(log_id(1, 9)),
            entries: (0..entries).map(|i| blank(10 + i)).collect(),
            leader_commit: Some(log_id(1, committed)),
        }
    }

    fn commit_and_entry_count(r: &Request) -> (u64, usize) {
        (r.leader_commit.unwrap().index, r.entries.len())
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_sent_with_the_next_entries() {
        let (tx, rx) = mpsc::channel(8);
        let mut out = Box::pin(coalesced(Env::real(), ReceiverStream::new(rx)));
        for r in [request(5, 0), request(6, 0), request(6, 2), request(7, 1)] {
            tx.send(r).await.unwrap();
        }
        assert_eq!(commit_and_entry_count(&out.next().await.unwrap()), (6, 2));
        assert_eq!(commit_and_entry_count(&out.next().await.unwrap()), (7, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_sent_even_if_no_entries_follow() {
        let (tx, rx) = mpsc::channel(8);
        let mut out = Box::pin(coalesced(Env::real(), ReceiverStream::new(rx)));
        tx.send(request(5, 0)).await.unwrap();
        assert_eq!(commit_and_entry_count(&out.next().await.unwrap()), (5, 0));
        tx.send(request(6, 0)).await.unwrap();
        drop(tx);
        assert_eq!(commit_and_entry_count(&out.next().await.unwrap()), (6, 0));
        assert!(out.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn the_stream_may_be_polled_after_its_end() {
        // This stream panics if it is polled after its end, as openraft's own stream does.
        let input = Box::pin(unfold(
            Some(request(5, 0)),
            |r| async move { r.map(|r| (r, None)) },
        ));
        let mut out = Box::pin(coalesced(Env::real(), input));
        assert_eq!(commit_and_entry_count(&out.next().await.unwrap()), (5, 0));
        assert!(out.next().await.is_none());
        assert!(out.next().await.is_none());
    }
}
