//! Tests that every path from a promotion ends the server's pause, and that capture ends no other pause (H13).

use super::*;

/// Passes `event` to the takeover, which must ask for capture. Returns whether that ends the pause of a master with the replid `replid`.
fn ends_pause(core: &mut Takeover, event: Event, replid: u8) -> bool {
    match core.step(event, second(0)) {
        Action::Capture(attach) => attach.ends_pause_of(id(replid)),
        action => panic!("{action}"),
    }
}

/// Lets the takeover resume `server`. Returns whether capture ends its pause.
fn resuming_ends_pause(mut core: Takeover, server: ServerState, journal: LastWriter, replid: u8) -> bool {
    core.play(&[
        (Event::Done, "look"),
        (inspected(server.clone()), "describe"),
        (described(journal.clone()), "acquire"),
        (granted(2, journal), "look"),
    ]);
    ends_pause(&mut core, inspected(server), replid)
}

/// Returns a takeover that has asked for the promotion.
fn promoting() -> Takeover {
    let mut core = core();
    core.play(&first_start()[..6]);
    core
}

fn new_master() -> ServerState {
    master(50, 2, Some((1, 0)), 0)
}

#[test]
fn h13_capture_directly_follows_the_promotion_and_ends_its_pause() {
    assert!(ends_pause(&mut promoting(), promoted(new_master()), 2));
}

#[test]
fn h13_the_next_attempt_ends_the_pause_of_an_interrupted_promotion() {
    let lost = || (Event::Failed("timed out".into()), "begin again");
    let (mut without_reply, mut without_link) = (promoting(), promoting());
    without_reply.play(&[lost()]);
    without_link.play(&[(promoted(new_master()), "capture 1 at 0 overlap 0"), lost()]);
    // The third takeover is that of a restarted proxy.
    for core in [without_reply, without_link, core()] {
        let journal = last_writer(record(1, 50, 0), &[(1, 0)], 0);
        assert!(resuming_ends_pause(core, new_master(), journal, 2));
    }
}

#[test]
fn h13_capture_leaves_the_pause_of_a_served_or_adopted_master_alone() {
    let served = master(50, 2, Some((1, 0)), 500);
    assert!(!resuming_ends_pause(core(), served, served_by(50), 2));
    let (adopted, journal) = (master(50, 2, None, 500), last_writer(None, &[(2, 0)], 500));
    assert!(!resuming_ends_pause(core(), adopted, journal, 2));
}
