use super::*;

fn run_id(digit: &str) -> RunId {
    RunId::parse(digit.repeat(40).as_bytes()).unwrap()
}

fn replid(number: u8) -> ReplId {
    ReplId::from_random([number; 20])
}

fn at(seconds: u64) -> BootTime {
    BootTime::new(Duration::from_secs(seconds))
}

fn check(change: impl FnOnce(&mut Situation)) -> Result<(), Obstacle> {
    let master = Some((run_id("a"), replid(1)));
    let mut situation = Situation {
        serving: master,
        reached: master,
        forked: None,
        master: "redis 8.8.0".to_owned(),
        scratch: "redis 8.8.0".to_owned(),
        extra_module: None,
        dataset_bytes: 400,
        free_bytes: Some(100),
        slots_move: false,
    };
    change(&mut situation);
    situation.check()
}

#[test]
fn h36_only_the_master_of_the_current_epoch_supplies_a_repair() {
    assert_eq!(check(|_| {}), Ok(()));
    assert_eq!(check(|it| it.forked = Some(replid(1))), Ok(()));
    let deposals: [fn(&mut Situation); 6] = [
        // The next epoch is granted, and has no session yet.
        |it| it.serving = None,
        // Another server has the session, and has not recorded its replid yet.
        |it| it.serving = Some((run_id("b"), replid(1))),
        |it| it.serving = Some((run_id("a"), replid(2))),
        |it| it.reached = None,
        |it| (it.serving, it.reached) = (None, None),
        // The server has reloaded since its fork, and is the master again.
        |it| it.forked = Some(replid(2)),
    ];
    for depose in deposals {
        assert_eq!(check(depose), Err(Obstacle::NotCurrent));
    }
}

#[test]
fn h36_a_repair_needs_the_masters_program_room_for_the_fork_and_resting_slots() {
    let newer = check(|it| it.scratch = "redis 8.8.1".to_owned());
    assert!(matches!(newer, Err(Obstacle::OtherServer { .. })));
    let module = check(|it| it.extra_module = Some("bf 1".to_owned()));
    assert_eq!(module, Err(Obstacle::OtherModule("bf 1".to_owned())));
    assert_eq!(check(|it| it.slots_move = true), Err(Obstacle::SlotsMove));
    let (needed, free) = (100, 99);
    let short = check(|it| it.free_bytes = Some(free));
    assert_eq!(short, Err(Obstacle::NoRoomForFork { needed, free }));
    let after_fork = check(|it| (it.free_bytes, it.forked) = (Some(0), Some(replid(1))));
    assert_eq!(after_fork, Ok(()));
}

#[test]
fn h36_both_kinds_of_repair_have_the_same_limits() {
    for (has_failure, repair) in [(true, Plan::BaseFromMaster), (false, Plan::RewriteKeys)] {
        let plan = |change: fn(&mut Comparison)| {
            let mut comparison = Comparison {
                has_failure,
                differs: true,
                differing_keys: 1000,
                ..Comparison::default()
            };
            change(&mut comparison);
            comparison.plan()
        };
        assert_eq!(plan(|_| {}), Ok(repair));
        assert_eq!(plan(|it| it.differing_keys = 1001), Err(Obstacle::ManyKeys));
        assert_eq!(plan(|it| it.has_unknown_type = true), Err(Obstacle::UnknownType));
        assert_eq!(plan(|it| it.has_other_functions = true), Err(Obstacle::Functions));
        assert_eq!(plan(|it| it.differing_keys = 0), Err(Obstacle::Functions));
    }
}

#[test]
fn h36_a_repair_needs_its_own_confirmation() {
    let plan = |expects_failure, has_failure| {
        let comparison = Comparison {
            expects_failure,
            has_failure,
            ..Comparison::default()
        };
        comparison.plan()
    };
    assert_eq!(plan(false, false), Ok(Plan::Nothing));
    assert_eq!(plan(true, false), Err(Obstacle::Unconfirmed));
    // A later write may have hidden the difference. The command still fails.
    assert_eq!(plan(true, true), Ok(Plan::BaseFromMaster));
}

#[test]
fn h36_the_pause_grows_while_a_fault_repeats() {
    let (mut pace, mut now) = (Pace::default(), 0);
    for seconds in [10, 20, 40, 80, 160, 320, 640, 1280, 2560, 3600, 3600] {
        assert_eq!(pace.check(at(now)), Ok(()));
        pace.record_repair(at(now), at(now));
        now += seconds;
        let pause = Duration::from_secs(seconds);
        assert_eq!(pace.check(at(now - 1)), Err(Obstacle::Repeats(pause)));
    }
    // After a quiet hour, the pause is only as long as the repair.
    now += 3601;
    pace.record_repair(at(now), at(now + 30));
    assert_eq!(
        [59, 60].map(|later| pace.check(at(now + later)).is_ok()),
        [false, true]
    );
}

#[test]
fn h36_an_obstacle_delays_only_its_own_fault() {
    let mut pace = Pace::default();
    for (has_forked, seconds) in [(false, 10), (true, 10), (true, 20), (false, 10), (true, 40)] {
        pace.record_obstacle(Obstacle::ManyKeys, has_forked, at(0));
        assert_eq!(pace.check(at(seconds - 1)), Err(Obstacle::ManyKeys));
        assert_eq!(pace.check(at(seconds)), Ok(()));
    }
    pace.end_fault();
    assert_eq!(pace.check(at(0)), Ok(()));
}

#[test]
fn h36_one_of_the_replays_that_reach_the_master_repairs() {
    use Claim::{Hindered, Offers, Repairs, Reports};
    assert!(!yields((Offers, 1), &[(Reports, 2), (Hindered, 3)]));
    assert!(yields((Offers, 1), &[(Offers, 2)]) && !yields((Offers, 2), &[(Offers, 1)]));
    assert!(yields((Offers, 2), &[(Repairs, 1)]), "the other one has begun");
    assert!(yields((Hindered, 2), &[(Offers, 1)]) && !yields((Hindered, 1), &[(Hindered, 2)]));
}

#[test]
fn the_remedy_for_a_refusal_names_the_user_and_its_rights() {
    let warning = Obstacle::Refused("NOPERM".to_owned()).warning(Some("redoubt"));
    assert!(
        warning
            .remedy
            .contains(&format!("`ACL SETUSER redoubt {RIGHTS}`"))
    );
}
