use super::*;

fn heard(caches: &Caches) -> Round {
    caches.step();
    *caches.heard().borrow()
}

#[test]
fn a_round_is_heard_when_everybody_was() {
    let caches = Arc::new(Caches::default());
    assert_eq!(caches.begin(), heard(&caches), "nobody caches");
    let (one, other) = (caches.join(), caches.join());
    let (first, second) = (caches.begin(), caches.begin());
    caches.ask(second);
    assert!(heard(&caches) < first);
    one.heard(second);
    assert!(heard(&caches) < first);
    other.heard(first);
    assert_eq!(heard(&caches), first);
    let late = caches.join();
    assert_eq!(heard(&caches), first, "who comes later is not waited for");
    drop(other);
    assert_eq!(heard(&caches), second);
    let third = caches.begin();
    caches.ask(third);
    one.heard(third);
    assert_eq!(heard(&caches), second);
    drop((one, late));
    assert_eq!(heard(&caches), third, "nobody caches any more");
}

#[tokio::test]
async fn who_caches_is_asked_once_the_network_was_listened_to() {
    let caches = Arc::new(Caches::default());
    let cache = caches.join();
    let round = caches.begin();
    let asked = std::future::poll_fn(|cx| {
        let asked = cache.asked(cx.waker());
        if asked == round {
            std::task::Poll::Ready(())
        } else {
            std::task::Poll::Pending
        }
    });
    let env = redoubt_env::Env::real();
    let runs = caches.run(|d| env.sleep(d));
    tokio::select! {
        biased;
        () = runs => {}
        () = asked => {}
    }
    cache.heard(round);
    assert_eq!(heard(&caches), round);
}

#[test]
fn a_round_waits_for_no_resting_client_until_that_is_woken() {
    let caches = Arc::new(Caches::default());
    let clients: Vec<_> = (0..2000).map(|_| caches.join()).collect();
    let wakers: Vec<_> = clients.iter().map(|cache| cache.waker(Waker::noop())).collect();
    clients.iter().for_each(|cache| cache.rest(cache.begin_turn()));
    let first = caches.begin();
    assert!(heard(&caches) < first, "an invalidation may be on its way");
    caches.ask(first);
    assert_eq!((heard(&caches), caches.lock().active.len()), (first, 0));

    let second = caches.begin();
    wakers[7].wake_by_ref();
    let early = clients[7].begin_turn();
    wakers[7].wake_by_ref();
    clients[7].rest(early);
    caches.ask(second);
    assert_eq!(heard(&caches), first, "bytes came during its turn");
    clients[7].rest(clients[7].begin_turn());
    assert_eq!(heard(&caches), second);

    drop(clients);
    wakers[7].wake_by_ref();
    assert!(
        caches.lock().active.is_empty(),
        "a client that is gone stays gone"
    );
}
