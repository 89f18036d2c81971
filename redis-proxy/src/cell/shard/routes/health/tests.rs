use super::*;
use crate::cell::shard::routes::Routes;
use crate::cell::shard::routes::tests::{begin, two_shards};
use Health::{Failed, Loading, Online};
use redoubt_shards::shard_name;

pub(crate) fn at(seconds: u64) -> BootTime {
    BootTime::new(Duration::from_secs(seconds))
}

/// Returns a report that is `age_s` seconds old.
pub(crate) fn report(plain: &str, tls: &str, offset: u64, age_s: u64) -> LiveCell {
    let mut cell = LiveCell::default();
    (cell.address, cell.tls_address) = (plain.to_owned(), tls.to_owned());
    (cell.offset, cell.age) = (Offset::new(offset), Duration::from_secs(age_s));
    cell
}

pub(crate) fn live(number: u32, is_served: Option<bool>, cells: Vec<LiveCell>) -> LiveShard {
    let mut shard = LiveShard::default();
    (shard.journal, shard.is_served, shard.cells) = (shard_name("d", number).unwrap(), is_served, cells);
    shard
}

fn new_leader() -> LiveShard {
    let mut shard = live(1, None, Vec::new());
    shard.is_collecting = true;
    shard
}

fn cells(routes: &Routes) -> Vec<(&str, Health)> {
    let cells = routes.health(&routes.own).unwrap().cells.iter();
    Vec::from_iter(cells.map(|(address, cell)| (address.as_str(), cell.health)))
}

/// Updates the routes, and returns whether the first shard is down.
fn is_down(routes: &mut Routes, live: &[LiveShard], seconds: u64) -> bool {
    routes.update_health(live, at(seconds));
    routes.health(&routes.own).unwrap().down_in.is_some()
}

#[test]
fn the_youngest_report_decides_about_a_cell() {
    let mut routes = two_shards();
    let mut reports = Vec::from(["a:1", "b:1", "c:1", "", "d:1"].map(|address| report(address, "", 0, 0)));
    (reports[1].is_loading, reports[2].is_silent) = (true, true);
    reports.extend([report("d:1", "", 0, 40), report("e:1", "", 0, 3)]);
    routes.update_health(&[live(1, Some(true), reports)], at(0));
    let expected = [
        ("a:1", Online),
        ("b:1", Loading),
        ("c:1", Failed),
        ("d:1", Online),
        ("e:1", Failed),
    ];
    assert_eq!(cells(&routes), expected);
}

#[test]
fn a_master_that_serves_has_not_failed_because_of_one_observation() {
    let mut master = report("a:1", "", 0, 0);
    (master.is_writer, master.is_silent) = (true, true);
    for (is_served, health) in [(Some(true), Online), (Some(false), Failed)] {
        let mut routes = two_shards();
        routes.update_health(&[live(1, is_served, vec![master.clone()])], at(0));
        assert_eq!(cells(&routes), [("a:1", health)]);
    }
}

#[test]
fn a_silent_standby_keeps_its_readers_for_a_restart_but_a_dead_master_does_not() {
    let mut routes = two_shards();
    let mut readers_after = |seconds| {
        let reports = vec![report("a:1", "", 0, seconds), report("b:1", "", 0, seconds)];
        routes.update_health(&[live(1, Some(true), reports)], at(seconds));
        Vec::from_iter(
            routes
                .health(&routes.own)
                .unwrap()
                .cells
                .values()
                .map(KnownCell::takes_readers),
        )
    };
    assert_eq!(
        [0, 14, 15].map(&mut readers_after),
        [[true, true], [false, true], [false, false]]
    );
}

#[test]
fn cells_stay_as_they_are_until_a_new_leader_has_all_reports() {
    let mut routes = two_shards();
    let reports = vec![report("a:1", "", 0, 0), report("b:1", "", 0, 9)];
    routes.update_health(&[live(1, Some(true), reports)], at(0));
    for (state, seconds) in [(vec![], 2), (vec![new_leader()], 6)] {
        routes.update_health(&state, at(seconds));
        assert_eq!(cells(&routes), [("a:1", Online), ("b:1", Failed)]);
    }
    routes.update_health(&[live(1, Some(false), Vec::new())], at(7));
    assert_eq!(cells(&routes), [("a:1", Failed)]);
    // The leader passes on no reports.
    routes.update_health(&[live(1, None, Vec::new())], at(8));
    assert_eq!(cells(&routes), [("a:1", Online)]);
}

#[test]
fn a_cell_of_the_record_gets_time_for_its_first_report() {
    let mut routes = two_shards();
    for (seconds, health) in [(10, Online), (12, Online), (13, Failed)] {
        routes.update_health(&[live(1, Some(true), Vec::new())], at(seconds));
        assert_eq!(cells(&routes), [("a:1", health)]);
    }
}

#[test]
fn a_shard_is_down_after_some_seconds_without_service_or_leader() {
    for state in [vec![], vec![live(1, Some(false), Vec::new())]] {
        let mut routes = two_shards();
        let downs = [10, 12, 13].map(|seconds| is_down(&mut routes, &state, seconds));
        assert_eq!(downs, [false, false, true]);
        assert!(!is_down(&mut routes, &[new_leader()], 14));
        assert!(!is_down(&mut routes, &state, 15));
        // The next master does not inherit that time.
        begin(&mut routes, 1, 2, "b:1");
        let downs = [18, 21].map(|seconds| is_down(&mut routes, &state, seconds));
        assert_eq!(downs, [false, true]);
    }
}

#[test]
fn a_plain_address_outlasts_its_report() {
    let mut routes = two_shards();
    assert_eq!(routes.address_for("[::2]:2", PortKind::Plain), "[::2]:2");
    for (reports, seconds) in [(vec![report("[::2]:1", "[::2]:2", 0, 0)], 0), (vec![], 100)] {
        routes.update_health(&[live(2, Some(true), reports)], at(seconds));
        let addresses = [PortKind::Plain, PortKind::Tls].map(|port| routes.address_for("[::2]:2", port));
        assert_eq!(addresses, ["[::2]:1", "[::2]:2"]);
    }
}
