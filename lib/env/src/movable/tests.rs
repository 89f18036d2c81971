use super::*;
use crate::thread_number::THREAD_NUMBER;
use futures_util::FutureExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

async fn three_threads() -> Env {
    Env::real().with_threads("test", 3).await.unwrap()
}

/// Returns a stream that moves to thread 2, and then yields `items`.
fn on_thread_2(env: &Env, items: impl Stream<Item = usize> + Send + 'static) -> BoxStream<'static, usize> {
    let own = env.clone();
    let moved = async move {
        own.move_to(2).await;
        items
    };
    env.movable_stream(moved.flatten_stream())
}

#[tokio::test]
async fn a_future_continues_on_each_thread_that_it_moves_to() {
    let env = three_threads().await;
    let own = env.clone();
    let visits = env.movable(async move {
        let mut visited = Vec::new();
        for thread in [2, 2, 1, 0] {
            own.move_to(thread).await;
            visited.push(THREAD_NUMBER.get());
        }
        visited
    });
    assert_eq!(visits.await, [2, 2, 1, 0]);
}

#[tokio::test]
async fn a_future_that_stays_on_its_thread_does_not_yield() {
    let env = three_threads().await;
    let own = env.clone();
    let stays = env.movable(async move { own.move_to(0).await });
    assert_eq!(stays.now_or_never(), Some(()));
    assert_eq!(env.run_on(0, async { 7 }).now_or_never(), Some(7));
}

#[tokio::test]
async fn a_moved_future_ends_when_its_caller_drops_it() {
    let env = three_threads().await;
    let (own, (running, mut has_moved)) = (env.clone(), mpsc::channel(1));
    let caller = env.spawn(env.movable(async move {
        own.move_to(1).await;
        running.send(()).await.unwrap();
        running.closed().await;
    }));
    assert_eq!(has_moved.recv().await, Some(()));
    drop(caller);
    assert_eq!(has_moved.recv().await, None);
}

#[tokio::test]
async fn a_moved_stream_keeps_its_order_and_waits_for_its_consumer() {
    let env = three_threads().await;
    let produced = Arc::new(AtomicUsize::new(0));
    let counter = produced.clone();
    let numbers = stream::repeat_with(move || {
        assert_eq!(THREAD_NUMBER.get(), 2);
        counter.fetch_add(1, Ordering::SeqCst)
    });
    let mut numbers = on_thread_2(&env, numbers.take(100));
    assert_eq!(numbers.next().await, Some(0));
    env.sleep_on_all_threads(Duration::from_millis(1)).await;
    assert!(produced.load(Ordering::SeqCst) <= 1 + ITEMS_AHEAD);
    assert_eq!(numbers.collect::<Vec<_>>().await, Vec::from_iter(1..100));
}

#[tokio::test]
async fn a_panic_on_another_thread_reaches_the_consumer() {
    let env = three_threads().await;
    let failing = stream::repeat_with(|| -> usize { panic!("the test's stream fails") });
    let consumer = env.spawn(on_thread_2(&env, failing).count());
    assert_eq!(consumer.await, None);
}

#[tokio::test]
async fn the_guard_ends_a_thread_whose_task_keeps_the_environment() {
    let env = three_threads().await;
    let (own, (running, mut ended)) = (env.clone(), oneshot::channel::<()>());
    let _task = env.spawn_on(1, async move {
        let _kept = (own, running);
        std::future::pending::<()>().await;
    });
    env.thread_guard().end().await;
    assert_eq!(ended.try_recv(), Err(oneshot::error::TryRecvError::Closed));
}
