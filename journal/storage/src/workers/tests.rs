//! Tests the thread pool, recurring jobs and their alarms.

use super::pool::Pool;
use super::*;
use redoubt_test_server::block_until;
use std::sync::{Arc, Barrier, mpsc};
use std::thread;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn no_job_waits_for_another_and_a_panic_is_an_error() {
    let env = Env::real();
    assert!(run(&env, || panic!("on purpose")).await.is_err());
    let all_run = Arc::new(Barrier::new(40));
    let start = |number| {
        let all_run = all_run.clone();
        run(&env, move || (all_run.wait(), number).1)
    };
    let jobs: Vec<_> = (0..40).map(start).collect();
    for (number, job) in jobs.into_iter().enumerate() {
        assert_eq!(env.timeout(DEADLINE, job).await.unwrap().unwrap(), number);
    }
}

#[test]
fn the_thread_that_became_idle_last_gets_the_next_job() {
    static POOL: Pool = Pool::new(Duration::from_secs(600));
    let start = || {
        let (release, released) = mpsc::channel::<()>();
        let (sender, receiver) = mpsc::channel();
        let job = move || {
            sender.send(thread::current().id()).unwrap();
            released.recv().unwrap_err();
        };
        POOL.start(&Env::real(), Box::new(job)).unwrap();
        (receiver.recv_timeout(DEADLINE).unwrap(), release)
    };
    let ((_, first), (last_thread, last)) = (start(), start());
    drop(first);
    block_until("one is idle", DEADLINE, || POOL.idle_threads() == 1);
    drop(last);
    block_until("both are idle", DEADLINE, || POOL.idle_threads() == 2);
    assert_eq!(start().0, last_thread);
}

#[test]
fn idle_threads_end_without_losing_a_job() {
    static POOL: Pool = Pool::new(Duration::from_micros(50));
    let env = Env::real();
    for round in 0..1000 {
        let (sender, receiver) = mpsc::channel();
        POOL.start(&env, Box::new(move || sender.send(()).unwrap()))
            .unwrap();
        receiver.recv_timeout(DEADLINE).unwrap();
        env.block(Duration::from_micros(round % 100));
    }
    block_until("all have ended", DEADLINE, || POOL.idle_threads() == 0);
}

#[test]
fn a_recurring_job_keeps_the_order_and_misses_no_wake_up() {
    let job = RecurringJob::new(&Env::real());
    let (jobs, inbox) = mpsc::channel::<(u64, mpsc::Sender<u64>)>();
    let step = move || {
        inbox
            .try_iter()
            .for_each(|(number, result_sender)| result_sender.send(number).unwrap());
        // The next job often arrives here: after the last check of the inbox, and before the run ends.
        thread::yield_now();
        None
    };
    job.assign(step).unwrap();
    let submit = || {
        let (result_sender, results) = mpsc::channel();
        for round in 0..300 {
            for number in 0..3 {
                jobs.send((number, result_sender.clone())).unwrap();
                job.wake_within(Duration::from_micros(round % 2 * 20));
            }
            assert_eq!(
                [(); 3].map(|()| results.recv_timeout(DEADLINE).unwrap()),
                [0, 1, 2]
            );
        }
    };
    // Submit from a single thread first. With several threads, a lost wake-up could go unnoticed, because another thread would wake the job
    // anyway.
    submit();
    thread::scope(|scope| drop([(); 3].map(|()| scope.spawn(submit))));
    block_until("it sleeps", DEADLINE, || job.is_asleep());
}

#[test]
fn the_earliest_alarm_wins_and_does_not_keep_its_job_alive() {
    let (env, soon) = (Env::real(), Duration::from_millis(10));
    let job = RecurringJob::new(&env);
    let (sender, receiver) = mpsc::channel();
    let mut delays = [soon, Duration::MAX].into_iter();
    job.assign(move || sender.send(()).ok().and(delays.next()))
        .unwrap();
    let began = env.now();
    for delay in [Duration::MAX, soon, 10 * DEADLINE] {
        job.wake_within(delay);
    }
    receiver.recv_timeout(DEADLINE).unwrap();
    receiver.recv_timeout(DEADLINE).unwrap();
    assert!(env.now().since(began) >= 2 * soon);
    drop(job);
    assert_eq!(
        receiver.recv_timeout(DEADLINE),
        Err(mpsc::RecvTimeoutError::Disconnected)
    );
}
