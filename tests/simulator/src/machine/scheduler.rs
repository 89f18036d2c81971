//! Keeps the future events, and runs them in the order of their times.

use super::process::{self, Pid};
use super::{clock, socket, thread};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

pub(super) enum Event {
    /// The process runs its tasks.
    Run(Pid),
    /// The process runs its tasks, and does so again a moment later.
    Tick(Pid),
    /// A task of the process continues.
    Wake(Pid, Waker),
    /// A thread of the process continues, if it is still in the same wait.
    Resume(Pid, thread::Wait),
    /// The next packet that the socket has sent arrives.
    Arrive(socket::Id),
    /// Keepalive fails the socket, because the peer's host has lost its power.
    Probe(socket::Id),
    /// The socket checks whether its peer's host still answers.
    Watch(socket::Id),
}

#[derive(Default)]
struct Events {
    /// The key is the event's time and its number. The number orders events that have the same time.
    due: BTreeMap<(Duration, u64), Event>,
    count: u64,
}

thread_local! {
    static EVENTS: RefCell<Events> = RefCell::default();
}

pub(super) fn schedule(after: Duration, event: Event) {
    EVENTS.with_borrow_mut(|events| {
        events.count += 1;
        events.due.insert((clock::now() + after, events.count), event);
    });
}

/// Returns the number of events so far.
pub(crate) fn event_count() -> u64 {
    EVENTS.with_borrow(|events| events.count)
}

/// Runs events until none is left.
pub(crate) fn run() {
    while let Some(((time, _), event)) = EVENTS.with_borrow_mut(|events| events.due.pop_first()) {
        clock::advance_to(time);
        match event {
            Event::Arrive(socket) => socket::on_arrival(socket),
            Event::Probe(socket) => socket::on_probe(socket),
            Event::Watch(socket) => socket::on_watch(socket),
            Event::Run(pid) | Event::Tick(pid) | Event::Wake(pid, _) | Event::Resume(pid, _) => {
                process::handle(pid, event);
            }
        }
    }
}

/// Waits for `delay` of true time. Unlike a runtime's timer, it does not round up to milliseconds.
pub(crate) async fn delay(delay: Duration) {
    let (until, mut scheduled) = (clock::now() + delay, None::<Waker>);
    poll_fn(|context| match until.checked_sub(clock::now()) {
        Some(left) if !left.is_zero() => {
            // With one event for each poll, the delays of one task would multiply each other's events.
            if !scheduled
                .as_ref()
                .is_some_and(|waker| waker.will_wake(context.waker()))
            {
                let waker = scheduled.insert(context.waker().clone());
                schedule(left, Event::Wake(process::current(), waker.clone()));
            }
            Poll::Pending
        }
        _ => Poll::Ready(()),
    })
    .await;
}
