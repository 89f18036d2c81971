//! Tests that bad hosts delay no healthy host, and that connections stay within their limits.

use super::fake_host::{Behaviour, FakeHost, bad_hosts};
use super::{finish_in_time, flags_without_timeouts, metric, start, wait_for};
use futures_util::future::{join_all, try_join_all};
use redoubt_executor::{ExecutorFlags, Failure, Pool, Weight};
use std::time::Instant;
use tokio::sync::Semaphore;

#[tokio::test]
async fn bad_hosts_stall_a_naive_executor_but_not_the_real_executor() {
    let (bad, healthy) = (bad_hosts(), FakeHost::start(Behaviour::Healthy));

    // The naive executor has as many slots as the real executor, but only one queue and a fixed timeout.
    let flags = ExecutorFlags::default();
    let slots = Semaphore::new(flags.command_slots.into());
    let began = Instant::now();
    let naive = async |host: &FakeHost| {
        let _slot = slots.acquire().await.unwrap();
        let waited = began.elapsed();
        let _ = tokio::time::timeout(flags.command_timeout, host.ping(None)).await;
        waited
    };
    // Disable Tokio's cooperative budget, which would let the healthy host enter the queue ahead of the bad ones.
    let all = join_all(bad.iter().chain([&healthy]).map(&naive));
    let waited = tokio::task::unconstrained(all).await.pop().unwrap();
    assert!(
        waited >= flags.command_timeout,
        "it waits until hung hosts time out"
    );
    println!("naive: a poll of the healthy host waits {waited:.1?}");

    // In this part, no attempt ever times out. So an answer proves that the poll of the healthy host did not wait for a hung host.
    let (executor, pool) = (start(&flags_without_timeouts()), Pool::default());
    let measure = async |phase: &str| {
        let began = Instant::now();
        try_join_all((0..100).map(|_| healthy.poll(&executor, &pool)))
            .await
            .unwrap();
        println!(
            "executor: 100 polls of the healthy host take {:.1?} {phase}",
            began.elapsed()
        );
    };
    measure("alone").await;
    let measure_beside_bad_hosts = async {
        measure("as the others begin to hang").await;
        wait_for("100 suspects", || metric(&executor, "suspects") >= 100).await;
        measure("once they are suspects").await;
    };
    tokio::select! {
        biased;
        _ = join_all(bad.iter().map(|host| host.poll(&executor, &pool))) => panic!("the hung polls ended"),
        () = finish_in_time(measure_beside_bad_hosts) => {}
    }
    assert_eq!(metric(&executor, "timeouts_total"), 0);
}

#[tokio::test]
async fn errors_name_each_fault_and_a_slow_host_eventually_succeeds() {
    let (executor, pool) = (start(&ExecutorFlags::default()), Pool::default());
    let fails = async |behaviour, expected: &str| {
        let host = FakeHost::start(behaviour);
        let failure = host.poll(&executor, &pool).await.unwrap_err();
        assert!(failure.to_string().contains(expected), "{behaviour:?}: {failure}");
    };
    let slow = async {
        let (host, began) = (FakeHost::start(Behaviour::Slow), Instant::now());
        while host.poll(&executor, &pool).await.is_err() {}
        println!("a host that needs 3 s is heard after {:.1?}", began.elapsed());
    };
    tokio::join!(
        fails(Behaviour::Hangs, "no answer within"),
        fails(Behaviour::Refuses, "refused"),
        fails(Behaviour::Garbage, "garbage"),
        finish_in_time(slow),
    );
}

#[tokio::test]
async fn each_weight_has_its_own_limited_pool() {
    let (executor, pool) = (start(&flags_without_timeouts()), Pool::default());
    let host = FakeHost::start(Behaviour::Healthy);
    try_join_all((0..100).map(|_| host.poll(&executor, &pool)))
        .await
        .unwrap();
    assert_eq!(host.accepted(), 8);
    let critical = || executor.run_pooled(host.command(Weight::Critical), &pool, |idle| host.ping(idle));
    critical().await.unwrap();
    critical().await.unwrap();
    assert_eq!(host.accepted(), 9);

    // A failed poll closes the host's idle connections in the pools of all weights (priorities). The next failover then does not try a dead
    // connection.
    let broken = |_| async { Err::<((), _), _>(Failure::Transient("reset".into())) };
    executor
        .run_pooled(host.command(Weight::Low).once(), &pool, broken)
        .await
        .unwrap_err();
    critical().await.unwrap();
    assert_eq!(host.accepted(), 10);
}

#[tokio::test]
async fn cancelled_commands_free_their_slots_and_leave_the_queue() {
    let (executor, pool) = (start(&flags_without_timeouts()), Pool::default());
    let host = FakeHost::start(Behaviour::Hangs);
    let running_and_waiting =
        || ["running", "waiting"].map(|name| metric(&executor, &format!("{name}{{weight=\"low\"}}")));
    tokio::select! {
        biased;
        _ = join_all((0..20).map(|_| host.poll(&executor, &pool))) => panic!("the hung polls ended"),
        () = wait_for("a full pool", || running_and_waiting() == [8, 12]) => {}
    }
    assert_eq!(running_and_waiting(), [0, 0]);
    assert_eq!(metric(&executor, "given_up_total"), 0);
}
