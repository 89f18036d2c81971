use super::CompactionState::{Done, Failed};
use super::*;

fn at(seconds: u64) -> BootTime {
    BootTime::new(Duration::from_secs(seconds))
}

fn offer(n: u64, load: u32, compaction: CompactionState) -> Offer {
    Offer {
        replay: format!("replay-{n}"),
        holder: HolderId::new(n).unwrap(),
        load,
        state: compaction,
        differing: Vec::new(),
    }
}

fn idle(n: u64, load: u32) -> Offer {
    offer(n, load, CompactionState::Idle)
}

fn compaction(n: u64) -> Offer {
    offer(n, 0, CompactionState::Running("10 %".into()))
}

#[test]
fn the_last_resort_waits_for_another_replay_but_not_for_ever() {
    let mut schedule = CompactionSchedule::default();
    assert!(!schedule.hear(idle(1, Offer::LAST_RESORT), false, at(0)));
    assert!(!schedule.hear(idle(1, Offer::LAST_RESORT), true, at(10)));
    assert!(!schedule.hear(idle(1, Offer::LAST_RESORT), true, at(15)));
    assert!(schedule.clone().hear(idle(2, 1), true, at(15)));
    assert!(schedule.hear(idle(1, Offer::LAST_RESORT), true, at(16)));
}

#[test]
fn a_replay_whose_load_has_risen_passes_its_turn_on() {
    let mut schedule = CompactionSchedule::default();
    assert!(!schedule.hear(idle(2, 5), false, at(0)));
    schedule.want();
    assert!(schedule.hear(idle(1, 1), false, at(3)));
    assert!(!schedule.hear(idle(1, 9), false, at(3)) && schedule.hear(idle(2, 5), false, at(3)));
    assert_eq!(schedule.failures(), 0);
}

#[test]
fn the_state_is_failed_when_no_replay_can_compact() {
    let mut schedule = CompactionSchedule::default();
    let unable = |n| offer(n, 0, Failed("too old".into()));
    assert!(!schedule.hear(unable(1), true, at(0)) && !schedule.hear(unable(1), true, at(5)));
    assert_eq!(
        (schedule.state(), schedule.last()),
        ("failed", ("replay-1", "too old"))
    );
    // Another replay can compact, so it gets the assignment.
    schedule.hear(idle(2, 9), false, at(5));
    assert_eq!((schedule.state(), schedule.failures()), ("idle", 0));
    assert!(schedule.hear(idle(2, 9), true, at(6)) && !schedule.hear(unable(1), true, at(6)));
    assert_eq!((schedule.state(), schedule.last().0), ("folding", "replay-2"));
}

#[test]
fn a_divergent_replica_is_reported_until_its_replay_confirms() {
    let mut schedule = CompactionSchedule::default();
    let found = Offer {
        differing: vec!["h:1".into(), "h:2".into()],
        ..idle(1, 0)
    };
    schedule.hear(found, false, at(0));
    assert!(schedule.differing().eq(["h:1", "h:2"]));
    schedule.heard_differing("h:1");
    schedule.heard_differing("h:3");
    assert!(schedule.differing().eq(["h:2"]));
    schedule.hear(idle(1, 0), false, at(0).plus(DIVERGENT_REPLICA_TTL));
    assert!(schedule.differing().eq([""; 0]), "nobody feeds it");
}

#[test]
fn only_the_least_loaded_replay_is_assigned() {
    let mut schedule = CompactionSchedule::default();
    for second in 0..3 {
        assert!(!schedule.hear(idle(1, 2), true, at(second)), "it listens first");
        assert!(!schedule.hear(idle(2, 1), true, at(second)));
    }
    assert!(!schedule.hear(idle(1, 2), true, at(3)));
    assert!(schedule.hear(idle(2, 1), true, at(3)));
    assert!(schedule.hear(compaction(2), true, at(4)));
    assert!(!schedule.hear(idle(1, 0), true, at(4)), "one at a time");
    assert_eq!(
        (schedule.state(), schedule.last()),
        ("folding", ("replay-2", "10 %"))
    );
    assert!(!schedule.hear(offer(2, 0, Done), false, at(5)));
    assert_eq!(schedule.state(), "idle");
    assert!(!schedule.hear(idle(2, 1), false, at(6)), "nothing is due");
}

#[test]
fn a_request_during_a_compaction_causes_another_compaction() {
    let mut schedule = CompactionSchedule::default();
    schedule.hear(idle(1, 0), false, at(0));
    schedule.want();
    assert!(schedule.hear(idle(1, 0), false, at(5)));
    assert!(schedule.hear(compaction(1), false, at(6)));
    schedule.want();
    assert!(!schedule.hear(offer(1, 0, Done), false, at(7)));
    assert!(
        schedule.hear(idle(1, 0), false, at(8)),
        "of what was written meanwhile"
    );
    assert!(!schedule.hear(offer(1, 0, Failed("x".into())), false, at(9)));
    schedule.want();
    assert!(
        schedule.hear(idle(1, 0), false, at(10)),
        "the one that failed was wanted"
    );
    assert!(!schedule.hear(offer(1, 0, Done), false, at(11)));
    assert!(!schedule.hear(idle(1, 0), false, at(12)));
    schedule.want();
    schedule.cancel_request();
    assert!(!schedule.hear(idle(1, 0), false, at(13)));
}

#[test]
fn a_failure_is_reported_and_retried_with_backoff() {
    let mut schedule = CompactionSchedule::default();
    schedule.hear(idle(1, 0), false, at(0));
    let mut now = 10;
    for pause in [5, 10, 20] {
        assert!(schedule.hear(idle(1, 0), true, at(now)));
        assert!(!schedule.hear(offer(1, 0, Failed("no disk".into())), true, at(now + 1)));
        assert_eq!((schedule.state(), schedule.last().1), ("failed", "no disk"));
        for second in 2..=pause {
            assert!(
                !schedule.hear(idle(1, 0), true, at(now + second)),
                "{second} of {pause}"
            );
        }
        now += pause + 1;
    }
    assert_eq!(schedule.failures(), 3);
    schedule.want();
    assert!(
        schedule.hear(idle(1, 0), false, at(now + 1)),
        "who asks for it need not wait"
    );
}

#[test]
fn an_assignment_ends_on_silence_but_survives_a_leader_change() {
    let mut schedule = CompactionSchedule::default();
    schedule.hear(idle(1, 0), false, at(0));
    assert!(schedule.hear(idle(1, 0), true, at(4)));
    for second in 5..9 {
        assert!(!schedule.hear(idle(2, 5), true, at(second)));
    }
    for second in 9..14 {
        assert!(
            !schedule.hear(idle(2, 5), true, at(second)),
            "the first is waited for, then a pause"
        );
    }
    assert_eq!((schedule.state(), schedule.failures()), ("failed", 1));
    assert!((14..20).any(|second| schedule.hear(idle(2, 5), true, at(second))));
    let mut next = CompactionSchedule::default();
    assert!(next.hear(compaction(2), false, at(20)), "taken at its word");
    assert!(!next.hear(compaction(1), false, at(20)));
}

#[test]
fn a_requested_compaction_runs_once() {
    let mut schedule = CompactionSchedule::default();
    schedule.hear(idle(1, 0), false, at(0));
    schedule.want();
    assert_eq!(schedule.state(), "wanted");
    assert!(schedule.hear(idle(1, 0), false, at(4)));
    assert!(!schedule.hear(offer(1, 0, Done), false, at(5)));
    assert!(!schedule.hear(idle(1, 0), false, at(6)));
}

#[test]
fn the_last_resort_takes_over_from_a_failing_replay() {
    for name in ["replay-1", "replay-2"] {
        let (mut schedule, mut attempts) = (CompactionSchedule::default(), 0);
        let last_resort = Offer {
            replay: name.to_owned(),
            ..idle(2, Offer::LAST_RESORT)
        };
        let last_resort_begins = (0..60).map(at).any(|now| {
            if schedule.hear(idle(1, 1), true, now) {
                attempts += 1;
                schedule.hear(offer(1, 1, Failed("no server".to_owned())), true, now);
            }
            schedule.hear(last_resort.clone(), true, now)
        });
        assert_eq!(
            (last_resort_begins, attempts),
            (true, ATTEMPTS_PER_REPLAY),
            "{name}"
        );
    }
}

/// Returns a schedule whose compaction has failed at second 5.
fn failed() -> CompactionSchedule {
    let mut schedule = CompactionSchedule::default();
    schedule.hear(idle(1, 0), true, at(0));
    assert!(schedule.hear(idle(1, 0), true, at(4)));
    schedule.hear(offer(1, 0, Failed("x".into())), true, at(5));
    assert_eq!(schedule.failures(), 1);
    schedule
}

#[test]
fn a_new_base_ends_the_failures_before_its_replay_reports() {
    let mut schedule = failed();
    assert!(schedule.hear(idle(1, 0), true, at(10)));
    schedule.observe(None, Some(Offset::new(9)));
    assert_eq!((schedule.state(), schedule.failures()), ("folding", 0));
}

#[test]
fn a_failure_ends_when_no_compaction_is_needed() {
    let mut schedule = failed();
    schedule.hear(idle(1, 0), false, at(9));
    assert_eq!(schedule.state(), "failed");
    schedule.hear(idle(1, 0), false, at(10));
    assert_eq!(schedule.state(), "idle");
}

#[test]
fn a_leader_that_returns_forgets_a_compaction_that_ended_under_another_leader() {
    let mut schedule = failed();
    assert!(schedule.hear(idle(1, 0), true, at(10)));
    schedule.observe(Some(3), None);
    schedule.hear(idle(2, 0), false, at(30));
    schedule.hear(idle(1, 0), false, at(30));
    assert_eq!((schedule.state(), schedule.failures()), ("idle", 0));
}

#[test]
fn offers_are_lacking_only_while_replays_report_without_one() {
    let mut schedule = CompactionSchedule::default();
    for second in 0..=6 {
        assert!(!schedule.lacks_offers(at(second)));
        schedule.hear_report(at(second));
    }
    assert!(schedule.lacks_offers(at(7)));
    assert!(!schedule.lacks_offers(at(9)), "no replay runs");
    schedule.hear(idle(1, 0), false, at(7));
    assert!(!schedule.lacks_offers(at(7)));
}
