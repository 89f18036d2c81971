use super::*;

fn confirmed_round(caches: &Caches) -> Round {
    caches.publish_progress();
    *caches.confirmed_round().borrow()
}

#[test]
fn a_round_is_confirmed_when_all_clients_confirm_it() {
    let caches = Arc::new(Caches::default());
    assert_eq!(caches.begin_round(), confirmed_round(&caches), "nobody caches");
    let (one, other) = (caches.join(), caches.join());
    let (first, second) = (caches.begin_round(), caches.begin_round());
    caches.request_confirmation(second);
    assert!(confirmed_round(&caches) < first);
    one.confirm_round(second);
    assert!(confirmed_round(&caches) < first);
    other.confirm_round(first);
    assert_eq!(confirmed_round(&caches), first);
    let late = caches.join();
    assert_eq!(
        confirmed_round(&caches),
        first,
        "who comes later is not waited for"
    );
    drop(other);
    assert_eq!(confirmed_round(&caches), second);
    let third = caches.begin_round();
    caches.request_confirmation(third);
    one.confirm_round(third);
    assert_eq!(confirmed_round(&caches), second);
    drop((one, late));
    assert_eq!(confirmed_round(&caches), third, "nobody caches any more");
}

#[tokio::test]
async fn caching_clients_are_asked_after_the_network_was_polled() {
    let caches = Arc::new(Caches::default());
    let cache = caches.join();
    let round = caches.begin_round();
    let requested = std::future::poll_fn(|cx| {
        let requested = cache.asked(cx.waker());
        if requested == round {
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
        () = requested => {}
    }
    cache.confirm_round(round);
    assert_eq!(confirmed_round(&caches), round);
}

#[test]
fn a_round_ignores_an_idle_client_until_it_is_woken() {
    let caches = Arc::new(Caches::default());
    let clients: Vec<_> = (0..2000).map(|_| caches.join()).collect();
    let wakers: Vec<_> = clients.iter().map(|cache| cache.waker(Waker::noop())).collect();
    clients
        .iter()
        .for_each(|cache| cache.confirm_and_go_idle(cache.begin_reading()));
    let first = caches.begin_round();
    assert!(
        confirmed_round(&caches) < first,
        "an invalidation may be on its way"
    );
    caches.request_confirmation(first);
    assert_eq!((confirmed_round(&caches), caches.lock().active.len()), (first, 0));

    let second = caches.begin_round();
    wakers[7].wake_by_ref();
    let early = clients[7].begin_reading();
    wakers[7].wake_by_ref();
    clients[7].confirm_and_go_idle(early);
    caches.request_confirmation(second);
    assert_eq!(confirmed_round(&caches), first, "bytes came during its turn");
    clients[7].confirm_and_go_idle(clients[7].begin_reading());
    assert_eq!(confirmed_round(&caches), second);

    drop(clients);
    wakers[7].wake_by_ref();
    assert!(
        caches.lock().active.is_empty(),
        "a client that is gone stays gone"
    );
}
