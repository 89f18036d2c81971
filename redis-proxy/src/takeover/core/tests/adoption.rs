//! Tests that a cell with `--wait-for-adoption` never begins a journal.

use super::*;

fn waiting() -> Takeover {
    let mut core = core();
    core.await_adoption();
    core
}

fn unused() -> LastWriter {
    last_writer(None, &[(1, 0)], 0)
}

fn adopted() -> LastWriter {
    last_writer(None, &[(2, 0)], 500)
}

#[test]
fn a_standby_asks_for_no_epoch_until_the_adopted_server_is_served() {
    waiting().play(&[
        (Event::Started, "look"),
        (inspected(replica(51, 1, 0)), "describe"),
        (described(unused()), "refused"),
        (Event::Done, "look"),
        (inspected(replica(51, 2, 500)), "describe"),
        (described(adopted()), "refused"),
        (Event::Done, "look"),
        (inspected(replica(51, 2, 500)), "describe"),
        (described(served_by(50)), "acquire"),
        (lease_held(100, "a"), "wait"),
        (Event::Done, "look"),
        (inspected(replica(51, 2, 500)), "acquire"),
    ]);
}

#[test]
fn the_old_master_is_left_alone_and_then_resumed() {
    let old_master = || inspected(master(50, 2, None, 500));
    let mut core = waiting();
    core.play(&[(Event::Started, "look"), (old_master(), "describe")]);
    let why = refusal(core.step(described(unused()), second(0)));
    assert!(
        why.contains("redoubt adopt") && !why.contains("--replicaof"),
        "{why}"
    );
    core.play(&[
        (Event::Done, "look"),
        (old_master(), "describe"),
        (described(adopted()), "acquire"),
        (granted(2, adopted()), "look"),
        (old_master(), "capture 2 at 500 overlap 40"),
    ]);
}

#[test]
fn an_epoch_of_a_journal_that_was_created_again_is_released() {
    waiting().play(&[
        (Event::Started, "look"),
        (inspected(replica(51, 2, 500)), "describe"),
        (described(served_by(50)), "acquire"),
        (granted(1, unused()), "look"),
        (inspected(replica(51, 1, 0)), "release 1"),
        (Event::Done, "refused"),
        (Event::Done, "look"),
        (inspected(replica(51, 1, 0)), "describe"),
    ]);
}
