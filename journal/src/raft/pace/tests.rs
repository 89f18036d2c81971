use super::*;
use crate::raft::types::{blank, log_id, vote_of};
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream};
use proptest::prelude::*;

const NEVER: Duration = Duration::from_secs(3600);

/// A surplus follower, and a request for each of the entries 10 to 14.
fn surplus(pause: Duration, committed: u64) -> (Pace, BoxStream<'static, Request>) {
    let requests = (10..15).map(move |index| AppendEntriesRequest {
        vote: vote_of(1, 1, true),
        prev_log_id: Some(log_id(1, index - 1)),
        entries: vec![blank(index)],
        leader_commit: Some(log_id(1, committed)),
    });
    let mut pace = Pace::default();
    pace.answered(log_id(1, 9), 10);
    let paced = pace.apply(Env::real(), pause, stream::iter(requests));
    (pace, paced.boxed())
}

/// The entries that leave without waiting.
fn ready(paced: &mut BoxStream<'static, Request>) -> Vec<u64> {
    let requests = std::iter::from_fn(|| paced.next().now_or_never().flatten());
    requests.map(|request| request.entries[0].log_id.index).collect()
}

#[tokio::test]
async fn a_pause_ends_as_soon_as_the_follower_is_needed() {
    let (mut pace, mut paced) = surplus(NEVER, 9);
    assert_eq!(ready(&mut paced), [10]);
    pace.answered(log_id(1, 10), 10);
    assert_eq!(ready(&mut paced), [11, 12, 13, 14]);
}

#[tokio::test]
async fn a_follower_catches_up_without_pauses() {
    let (_pace, mut paced) = surplus(NEVER, 13);
    assert_eq!(ready(&mut paced), [10, 11, 12, 13]);
}

#[tokio::test]
async fn a_surplus_follower_gets_every_entry() {
    let (_pace, paced) = surplus(PAUSE, 9);
    let sent = paced.map(|request| request.entries[0].log_id.index);
    assert_eq!(sent.collect::<Vec<_>>().await, [10, 11, 12, 13, 14]);
}

proptest! {
    #[test]
    fn a_quorum_is_never_surplus(
        needed in 1..=2usize,
        answers in prop::collection::vec((0..4usize, 0..4u64), 0..60),
    ) {
        let mut followers: Vec<_> = (0..2 * needed).map(|_| Pace::default()).collect();
        let end = |pace: &Pace| pace.matched.map_or(0, |id| id.index + 1);
        for (who, entries) in answers {
            let mut ends: Vec<_> = followers.iter().map(end).collect();
            ends.sort_unstable();
            let pace = &mut followers[who % (2 * needed)];
            pace.answered(log_id(1, end(pace).saturating_sub(1) + entries), ends[needed]);
            let at_once = followers.iter().filter(|pace| !*pace.is_surplus.borrow());
            prop_assert!(at_once.count() >= needed);
        }
    }
}
