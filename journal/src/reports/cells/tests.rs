use super::*;

fn at(ms: u64) -> BootTime {
    BootTime::new(Duration::from_millis(ms))
}

fn cell(holder: u64, offset: u64, unfit: &str) -> v1::Cell {
    v1::Cell {
        name: format!("cell-{holder}"),
        holder,
        offset,
        unfit: unfit.to_owned(),
        ..Default::default()
    }
}

fn id(n: u64) -> HolderId {
    HolderId::new(n).unwrap()
}

fn put(cells: &Cells, cell: v1::Cell, now: BootTime) {
    let holder = id(cell.holder);
    cells.put(cell, now);
    cells.check_successor(holder, now);
}

fn writer(epoch: Epoch) -> WriterState {
    WriterState {
        epoch,
        holder: id(1),
        name: String::new(),
        since: WallTime::default(),
        lease: Duration::ZERO,
        released: true,
        renewed_wall: WallTime::default(),
    }
}

/// Returns how long the cell `claimant` must wait for the first epoch's lease, if it asks at the time `ms`.
fn wait_of(cells: &Cells, claimant: u64, ms: u64) -> Option<Duration> {
    cells.must_wait_for(id(claimant), &writer(Epoch::FIRST), at(ms))
}

#[test]
fn only_the_holder_can_report_when_its_epoch_ended() {
    let (cells, end) = (Cells::default(), WallTime::from_ms(5));
    cells.record_end(Epoch::FIRST, id(2), end);
    assert_eq!(cells.end_time(Epoch::FIRST, id(1)), None);
    cells.record_end(Epoch::FIRST, id(1), end);
    assert_eq!(cells.end_time(Epoch::FIRST, id(1)), Some(end));
}

#[test]
fn a_handover_goes_to_the_named_cell_or_else_the_nearest() {
    let cells = Cells::default();
    let now = (Epoch::FIRST, id(1), Offset::new(50));
    let why = cells.plan(now, None, false, at(0)).unwrap_err();
    assert!(why.contains("no other cell"), "{why}");
    for (holder, offset, unfit) in [(1, 90, ""), (2, 50, ""), (3, 80, ""), (4, 99, "its link is down")] {
        put(&cells, cell(holder, offset, unfit), at(0));
    }
    assert_eq!(cells.plan(now, None, false, at(10)).unwrap().holder, 3);
    assert_eq!(cells.plan(now, Some("cell-2"), false, at(10)).unwrap().holder, 2);
    let why = cells.plan(now, Some("cell-4"), false, at(10)).unwrap_err();
    assert!(why.contains("its link is down"), "{why}");
    let why = cells.plan(now, Some("cell-9"), false, at(10)).unwrap_err();
    assert!(why.contains("cell-3"), "{why}");
    put(&cells, cell(2, 50, ""), at(20));
    assert!(cells.must_hand_over(Epoch::FIRST, at(20)) && !cells.must_hand_over(Epoch::FIRST.next(), at(20)));
    assert_eq!(wait_of(&cells, 2, 20), None);
    assert!(wait_of(&cells, 1, 20).is_some());
    assert!(wait_of(&cells, 3, 20).is_some());
    // The handover expires, because the named cell may have died.
    assert!(!cells.must_hand_over(Epoch::FIRST, at(6000)));
    assert_eq!(wait_of(&cells, 1, 6000), None);
}

#[test]
fn h17_a_newer_server_waits_one_lease_for_a_fit_cell_of_the_present_version() {
    let (cells, lease) = (Cells::default(), Duration::from_secs(3));
    cells.record_last_server("redis 7.0.15, 16 databases");
    let report = |holder, offset, server: &str, unfit, ms| {
        let server = server.to_owned();
        put(
            &cells,
            v1::Cell {
                server,
                ..cell(holder, offset, unfit)
            },
            at(ms),
        );
    };
    let report_both = |old_is_unfit, ms| {
        report(2, 50, "redis 7.0.15", old_is_unfit, ms);
        report(3, 90, "redis 8.10.0", "", ms);
    };
    let wait = |claimant, epoch, ms| {
        let writer = WriterState {
            lease,
            ..writer(Epoch::new(epoch).unwrap())
        };
        cells.must_wait_for(id(claimant), &writer, at(ms))
    };
    // The leader is new, and has heard only the newer cell.
    report(3, 90, "redis 8.10.0", "", 0);
    assert_eq!(wait(3, 1, 0), Some(lease));

    report_both("", 3000);
    assert_eq!([wait(3, 2, 3000), wait(2, 2, 3000)], [Some(lease), None]);
    report_both("", 5500);
    assert_eq!(
        [wait(3, 2, 5999), wait(3, 2, 6000)],
        [Some(Duration::from_millis(1)), None]
    );

    report_both("its link is down", 7000);
    assert_eq!(wait(3, 3, 7000), None);
    let lapsed = WriterState {
        lease,
        released: false,
        ..writer(Epoch::new(4).unwrap())
    };
    assert_eq!(
        [3, 1].map(|claimant| cells.must_wait_for(id(claimant), &lapsed, at(7000))),
        [Some(lease), None]
    );

    // A handover that names no cell is not one-way either.
    report_both("", 8000);
    let successor = |name| {
        cells
            .plan((Epoch::FIRST, id(1), Offset::new(50)), name, false, at(8000))
            .unwrap()
            .holder
    };
    assert_eq!([successor(None), successor(Some("cell-3"))], [2, 3]);
}

#[test]
fn catches_a_newer_server_that_takes_over_at_once() {
    planted::assert_catches(
        "h17_a_newer_server_waits_one_lease_for_a_fit_cell_of_the_present_version",
        "h17_newer_server_takes_over_at_once",
    );
}

#[test]
fn a_cell_whose_clock_is_far_ahead_comes_last() {
    let (cells, lease) = (Cells::default(), Duration::from_secs(3));
    for (holder, offset, wall) in [(1, 90, 0), (2, 50, 0), (3, 90, 7_200_000)] {
        let details = CellDetails {
            wall: Some(WallTime::from_ms(wall)),
            ..Default::default()
        };
        put(&cells, cell(holder, offset, ""), at(0));
        cells.put_details(id(holder), details);
    }
    let writer = WriterState {
        lease,
        ..writer(Epoch::FIRST)
    };
    assert_eq!(
        [2, 3].map(|claimant| cells.must_wait_for(id(claimant), &writer, at(0))),
        [None, Some(lease)]
    );
    assert_eq!(
        cells
            .plan((Epoch::FIRST, id(1), Offset::new(90)), None, false, at(0))
            .unwrap()
            .holder,
        2
    );
}

#[test]
fn a_silent_former_writer_is_unfit_and_has_no_priority() {
    let (cells, now) = (Cells::default(), (Epoch::FIRST.next(), id(1), Offset::new(50)));
    let mut former = cell(2, 90, "");
    former.upstream.get_or_insert_default().is_master = true;
    put(&cells, former, at(0));
    let why = cells.plan(now, None, false, at(1600)).unwrap_err();
    assert!(why.contains("since it was the writer"), "{why}");
    put(&cells, cell(3, 50, ""), at(1600));
    assert_eq!(wait_of(&cells, 3, 1600), None);
    let unfit_beside = |writer| {
        cells
            .all_beside(Some(id(writer)), at(1600))
            .remove(0)
            .cell
            .unwrap()
            .unfit
    };
    assert!(unfit_beside(1).contains("since it was the writer"));
    assert_eq!(unfit_beside(2), "");
    assert_eq!(cells.plan(now, None, false, at(1600)).unwrap().holder, 3);
}

#[test]
fn a_writer_serves_until_the_next_cell_has_caught_up() {
    for (caught_up_at, begins) in [(3_000, true), (11_000, false)] {
        let cells = Cells::default();
        put(&cells, cell(2, 50, ""), at(0));
        cells
            .plan((Epoch::FIRST, id(1), Offset::new(90)), None, false, at(0))
            .unwrap();
        put(&cells, cell(2, 89, ""), at(500));
        assert!(!cells.must_hand_over(Epoch::FIRST, at(500)));
        assert_eq!(wait_of(&cells, 3, 500), None);
        put(&cells, cell(2, 90, ""), at(caught_up_at));
        assert_eq!(
            cells.must_hand_over(Epoch::FIRST, at(caught_up_at + 4_000)),
            begins
        );
    }
}

#[test]
fn a_handover_needs_a_report_of_the_successor_from_after_the_request() {
    // A cell that was silent counts again at its second report.
    for (reports_at, begins) in [
        (&[][..], false),
        (&[500], true),
        (&[4000, 4500], true),
        (&[6000, 6500], false),
    ] {
        let cells = Cells::default();
        put(&cells, cell(2, 50, ""), at(0));
        cells
            .plan((Epoch::FIRST, id(1), Offset::new(50)), None, false, at(100))
            .unwrap();
        put(&cells, cell(1, 50, ""), at(200));
        for ms in reports_at {
            assert!(!cells.must_hand_over(Epoch::FIRST, at(*ms)));
            put(&cells, cell(2, 50, ""), at(*ms));
        }
        let now = at(*reports_at.last().unwrap_or(&200));
        assert_eq!(cells.must_hand_over(Epoch::FIRST, now), begins, "{reports_at:?}");
    }
}

#[test]
fn a_handover_outlasts_the_reports_of_an_earlier_term() {
    for (successor_reports_at, begins) in [(500, true), (6000, false)] {
        let cells = Cells::default();
        cells.lead(1, at(0));
        put(&cells, cell(2, 50, ""), at(0));
        cells
            .plan((Epoch::FIRST, id(1), Offset::new(50)), None, false, at(100))
            .unwrap();
        cells.lead(2, at(200));
        put(&cells, cell(1, 50, ""), at(200));
        let now = at(successor_reports_at);
        put(&cells, cell(2, 50, ""), now);
        assert_eq!(cells.must_hand_over(Epoch::FIRST, now), begins);
    }
}

#[test]
fn a_writer_gives_way_once_and_only_to_a_fit_standby() {
    let (cells, writer) = (Cells::default(), (Epoch::FIRST, id(1), Offset::new(50)));
    put(&cells, cell(2, 50, "its disk is full too"), at(0));
    assert_eq!(cells.give_way(writer, at(0)), None);
    put(&cells, cell(2, 50, ""), at(500));
    assert_eq!(cells.give_way(writer, at(500)).unwrap().holder, 2);
    assert!(cells.must_hand_over(Epoch::FIRST, at(500)));
    assert_eq!(cells.give_way(writer, at(1000)), None);
}

#[test]
fn a_read_replica_gets_no_handover_and_no_head_start() {
    let (cells, writer) = (Cells::default(), (Epoch::FIRST, id(1), Offset::new(50)));
    let details = CellDetails {
        is_read_replica: true,
        ..Default::default()
    };
    put(&cells, cell(3, 80, "any reason"), at(0));
    cells.put_details(id(3), details);
    assert_eq!(cells.give_way(writer, at(0)), None);
    put(&cells, cell(2, 50, ""), at(0));
    let why = cells.plan(writer, Some("cell-3"), false, at(0)).unwrap_err();
    assert!(why.contains("cell-3 is a read replica"), "{why}");
    assert_eq!(wait_of(&cells, 2, 0), None);
    assert_eq!(cells.plan(writer, None, false, at(0)).unwrap().holder, 2);
}

#[test]
fn a_burst_of_old_reports_does_not_end_a_cells_silence() {
    let cells = Cells::default();
    for (ms, age_ms) in [
        (0, 0),
        (6000, 6000),
        (6001, 6001),
        (9000, 9000),
        (9500, 0),
        (9600, 0),
    ] {
        put(&cells, cell(2, 50, ""), at(ms));
        assert_eq!(cells.all(at(ms))[0].age_ms, age_ms);
    }
}

#[test]
fn a_node_that_leads_again_forgets_its_old_reports() {
    let cells = Cells::default();
    assert!(cells.lead(1, at(0)));
    put(&cells, cell(2, 50, ""), at(0));
    assert!(!cells.lead(1, at(3000)));
    assert_eq!(cells.all(at(3000)).len(), 1);
    assert!(cells.lead(3, at(27_000)));
    assert_eq!(cells.all(at(27_000)), []);
}

#[test]
fn no_report_from_before_a_rejoin_shows_a_fit_cell() {
    let cells = Cells::default();
    for fit in [0, 1] {
        put(&cells, cell(2, 50, ""), at(0));
        cells.forget_before_rejoin(1);
        assert_eq!(cells.fit_servers(at(0)).len(), fit);
    }
}

#[test]
fn the_other_region_gets_the_last_settings_of_a_master_whose_proxy_restarts() {
    let (cells, mut master) = (Cells::default(), cell(1, 50, ""));
    master.upstream.get_or_insert_default().is_master = true;
    master.server = "redis 8.0.0".to_owned();
    let known = |ms| {
        let master = cells.for_regions(at(ms)).master.unwrap();
        (master.settings.concat(), master.is_current)
    };
    master.settings = vec!["maxmemory=1".to_owned()];
    put(&cells, master.clone(), at(0));
    assert_eq!(known(0), ("maxmemory=1".to_owned(), true));
    assert_eq!(known(2000), ("maxmemory=1".to_owned(), false));
    master.settings.clear();
    put(&cells, master.clone(), at(2000));
    assert_eq!(known(2000), ("maxmemory=1".to_owned(), false));
    (master.holder, master.upstream) = (2, None);
    put(&cells, master, at(2500));
    assert_eq!(known(2500), ("maxmemory=1".to_owned(), false));
}

#[test]
fn a_new_leader_learns_the_settings_while_users_keep_changing() {
    let (cells, mut details) = (Cells::default(), CellDetails::default());
    details.unsettled_settings = vec!["maxmemory=1".to_owned()];
    put(&cells, cell(2, 50, ""), at(0));
    cells.put_details(id(2), details);
    let known = cells.for_regions(at(0)).running.remove(0);
    assert_eq!(
        (&*known.settings.concat(), known.is_current),
        ("maxmemory=1", false)
    );
    assert_eq!(cells.details()[&id(2)], CellDetails::default());
}

#[test]
fn the_other_region_gets_no_earlier_settings_of_a_standby_that_reports_none() {
    let (cells, mut standby) = (Cells::default(), cell(2, 50, ""));
    standby.server = "redis 8.0.0".to_owned();
    for settings in [vec!["maxmemory=1".to_owned()], Vec::new()] {
        standby.settings.clone_from(&settings);
        put(&cells, standby.clone(), at(0));
        assert_eq!(cells.for_regions(at(0)).running[0].settings, settings);
    }
}

#[test]
fn the_nearest_cell_gets_a_short_head_start() {
    let cells = Cells::default();
    for (holder, offset) in [(2, 50), (3, 80)] {
        put(&cells, cell(holder, offset, ""), at(0));
    }
    assert!(wait_of(&cells, 2, 100).is_some());
    assert_eq!(wait_of(&cells, 3, 100), None);
    assert_eq!(wait_of(&cells, 2, 250), None);
    // A claimant that has sent no report does not wait for any cell.
    assert_eq!(wait_of(&cells, 4, 100), None);
    // A cell without a recent report delays no other cell.
    assert_eq!(
        cells.must_wait_for(id(2), &writer(Epoch::FIRST.next()), at(9000)),
        None
    );
}

#[test]
fn a_cell_that_would_evict_keys_comes_last() {
    let (cells, lease) = (Cells::default(), Duration::from_secs(3));
    put(&cells, cell(2, 90, ""), at(0));
    put(&cells, cell(3, 50, ""), at(0));
    let details = CellDetails {
        exceeds_memory_limit: true,
        ..Default::default()
    };
    cells.put_details(id(2), details);
    let former = WriterState {
        lease,
        ..writer(Epoch::FIRST)
    };
    assert_eq!(
        cells.must_wait_for(id(2), &former, at(0)),
        Some(SUCCESSOR_SILENCE_MAX)
    );
    assert_eq!(cells.must_wait_for(id(3), &former, at(0)), None);
    // No other cell reports any more, but one may be restarting.
    assert_eq!(
        cells.must_wait_for(id(2), &former, at(4000)),
        Some(Duration::from_secs(1))
    );
    assert_eq!(cells.must_wait_for(id(2), &former, at(5000)), None);
    let from = (Epoch::FIRST, id(1), Offset::new(50));
    assert_eq!(cells.plan(from, None, false, at(0)).unwrap().holder, 3);
}

#[test]
fn h22_standbys_wait_for_the_proxy_of_an_adopted_server() {
    let adopted = WriterState {
        name: "cell-1\ta:1".to_owned(),
        lease: Duration::from_secs(2),
        ..writer(Epoch::FIRST)
    };
    let wait = |cells: &Cells, ms| {
        cells
            .must_wait_for_adopted(&adopted, at(ms))
            .map(|it| it.as_millis())
    };

    let dead = Cells::default();
    put(
        &dead,
        v1::Cell {
            holder: 7,
            ..cell(1, 0, "")
        },
        at(0),
    );
    assert_eq!(wait(&dead, 1000), Some(30_000));
    put(&dead, cell(2, 0, ""), at(2000));
    assert_eq!(wait(&dead, 30_000), Some(1000));
    assert_eq!(wait(&dead, 31_000), None);

    // The same proxy runs without its server, or a new proxy can't resume that server.
    for holder in [1, 7] {
        let cells = Cells::default();
        assert_eq!(wait(&cells, 0), Some(30_000));
        put(
            &cells,
            v1::Cell {
                holder,
                ..cell(1, 0, "")
            },
            at(5000),
        );
        assert_eq!(wait(&cells, 5000), Some(2000));
        assert_eq!(wait(&cells, 7000), None);
    }

    let requested = Cells::default();
    put(&requested, cell(2, 0, ""), at(0));
    requested
        .give_way((Epoch::FIRST, id(1), Offset::ZERO), at(0))
        .unwrap();
    assert_eq!(wait(&requested, 0), None);
}

#[test]
fn a_handover_needs_consent_if_its_successor_exceeds_a_lower_limit_once_it_has_caught_up() {
    for (masters_limit, accepts_eviction, begins) in [
        (0, false, false),
        (9, false, false),
        (9, true, true),
        (5, false, true),
    ] {
        let (cells, from) = (Cells::default(), (Epoch::FIRST, id(1), Offset::new(50)));
        let report = |holder, offset, limit: u64| v1::Cell {
            settings: vec![format!("maxmemory={limit}")],
            upstream: Some(v1::Upstream {
                is_master: holder == 1,
                ..Default::default()
            }),
            ..cell(holder, offset, "")
        };
        put(&cells, report(1, 50, masters_limit), at(0));
        put(&cells, report(2, 0, 5), at(0));
        cells.plan(from, None, accepts_eviction, at(0)).unwrap();
        cells.put(report(2, 50, 5), at(10));
        cells.put_details(
            id(2),
            CellDetails {
                exceeds_memory_limit: true,
                ..Default::default()
            },
        );
        cells.check_successor(id(2), at(10));
        assert_eq!(cells.must_hand_over(Epoch::FIRST, at(10)), begins);
        assert_eq!(cells.plan(from, None, accepts_eviction, at(10)).is_ok(), begins);
    }
}

#[test]
fn a_handover_waits_for_the_masters_report_of_a_new_memory_limit() {
    let (cells, from) = (Cells::default(), (Epoch::FIRST, id(1), Offset::new(50)));
    let report = |holder, limit: u64, ms| {
        let cell = v1::Cell {
            settings: vec![format!("maxmemory={limit}")],
            upstream: Some(v1::Upstream {
                is_master: holder == 1,
                ..Default::default()
            }),
            ..cell(holder, 50, "")
        };
        let details = CellDetails {
            exceeds_memory_limit: limit == 1,
            ..Default::default()
        };
        cells.record_report(id(holder), cell, details, at(ms));
        cells.must_hand_over(Epoch::FIRST, at(ms))
    };
    assert!(!report(1, 0, 0) && !report(2, 0, 0));
    cells.plan(from, None, false, at(0)).unwrap();
    assert!(!report(2, 1, 10) && !report(1, 1, 20));
    assert!(report(2, 1, 30));
}
