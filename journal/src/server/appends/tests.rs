use super::*;
use futures_util::FutureExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::oneshot;

#[test]
fn a_stream_proposes_up_to_its_limits_and_its_error_follows_all_responses() {
    for (payload_bytes, limit) in [(1, PROPOSED_ENTRIES_MAX), (PROPOSED_BYTES_MAX / 4, 4)] {
        let (mut verdicts, mut proposals) = (Vec::new(), Vec::new());
        for request_id in 0..=limit as u64 {
            let (verdict, receiver) = oneshot::channel();
            verdicts.push(verdict);
            let proposed = Ok(PendingProposal(receiver));
            proposals.push(Ok(Unanswered {
                request_id,
                payload_bytes,
                received_at: BootTime::default(),
                proposed,
            }));
        }
        proposals.push(Err(Status::internal("undecodable")));
        let taken = Arc::new(AtomicUsize::new(0));
        let counter = taken.clone();
        let proposals = stream::iter(proposals).map(move |proposal| {
            counter.fetch_add(1, Ordering::Relaxed);
            proposal
        });
        let mut responses = respond_in_order(proposals.boxed(), |_| panic!("nothing is committed"));
        // Raft drops the second proposal. Its response must wait for the first response.
        drop(verdicts.remove(1));
        assert!(responses.next().now_or_never().is_none());
        assert_eq!(taken.load(Ordering::Relaxed), limit);
        drop(verdicts.remove(0));
        let mut next_id = || Some(responses.next().now_or_never()??.map(|r| r.request_id).ok());
        assert_eq!(
            [next_id(), next_id(), next_id()],
            [Some(Some(0)), Some(Some(1)), None]
        );
        drop(verdicts);
        for id in 2..=limit as u64 {
            assert_eq!(next_id(), Some(Some(id)));
        }
        assert_eq!(next_id(), Some(None), "the error comes last");
    }
}
