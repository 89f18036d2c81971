use super::*;

const KIB: usize = 1024;

fn is_closed(closed: &mut oneshot::Receiver<()>) -> bool {
    closed.try_recv().is_ok()
}

#[test]
fn the_connection_with_the_oldest_waiting_bytes_is_closed() {
    let budget = Budget::new(1024 * KIB);
    let [mut healthy, mut first, mut second] = [(); 3].map(|()| budget.account());
    drop(healthy.0.hold(KIB));
    let stalled = [first.0.hold(100 * KIB), second.0.hold(300 * KIB)];
    assert!(!healthy.0.is_half_used());

    let largest = healthy.0.reserve(400 * KIB).unwrap();
    assert!(healthy.0.is_half_used());
    assert!(is_closed(&mut first.1) && !is_closed(&mut second.1) && !is_closed(&mut healthy.1));
    assert!(first.0.reserve(1).is_err() && first.0.call().is_err());
    drop((stalled, largest));
    assert_eq!(budget.used(), 0);
}

#[test]
fn reads_are_refused_until_closed_connections_have_ended() {
    let budget = Budget::new(1024 * KIB);
    let [(stalled, _), (healthy, _)] = [(); 2].map(|()| budget.account());
    let unsent = stalled.hold(1024 * KIB);
    assert!(healthy.reserve(KIB).is_err());
    drop(unsent);
    assert!(healthy.reserve(KIB).is_ok());
}

#[test]
fn idle_calls_close_the_connection_that_has_most_of_them() {
    let budget = Budget::new(1024 * KIB);
    let [mut healthy, mut greedy] = [(); 2].map(|()| budget.account());
    let mut tail = healthy.0.call().unwrap();
    tail.cover_buffer(64 * KIB);
    let in_flight = healthy.0.hold(64 * KIB);
    let calls: Vec<_> = (0..1000).map_while(|_| greedy.0.call().ok()).collect();
    assert!(calls.len() * CALL_BYTES < 1024 * KIB);
    assert!(is_closed(&mut greedy.1) && !is_closed(&mut healthy.1));
    drop((tail, in_flight, calls));
    assert_eq!(budget.used(), 0);
}

#[test]
fn many_connections_with_a_few_idle_calls_close_no_healthy_tail() {
    let budget = Budget::new(1024 * KIB);
    let (healthy, mut closed) = budget.account();
    let mut tail = healthy.call().unwrap();
    tail.cover_buffer(64 * KIB);
    let idle: Vec<_> = (0..40).map(|_| budget.account().0).collect();
    let _calls: Vec<_> = idle
        .iter()
        .map(|account| [account.call(), account.call()])
        .collect();
    assert!(!is_closed(&mut closed));
}
