//! Tests the checks of a switch and of a promotion, and a leader that is cut off.

use super::{Journal, PING, pair, second};
use crate::admission::{Command, RegionChange};
use crate::mirror::admin::{self, Answer, check_promotion};
use crate::mirror::cells;
use crate::mirror::peers::{PeerView, Successors, promoted_rank};
use crate::mirror::steer::decide;
use crate::region_link::{Link, Reading};
use redoubt_types::{Epoch, HolderId, LineageStep, RegionCell, RegionCells, ReplId, RunId, Session};
use std::sync::Arc;
use std::time::Duration;

impl Journal {
    fn epoch(&self) -> Epoch {
        self.0.writer().unwrap().epoch
    }

    fn record_session(&mut self) {
        self.0.apply(&Command::Session(Session {
            epoch: self.epoch(),
            run_id: RunId::from_random([1; 20]),
            at: self.0.position().tail,
            server: "redis 8.0.0".to_owned(),
        }));
        assert_eq!(self.0.session().map(|it| it.epoch), Some(self.epoch()));
    }

    /// Begins a new replid at the tail, and lets the `mirror` copy that step.
    fn add_step(&mut self, mirror: &mut Journal) {
        let index = self.0.lineage().unwrap().len() as u64;
        let step = LineageStep {
            replid: ReplId::from_random([10 + index as u8; 20]),
            from: self.0.position().tail,
            epoch: Some(self.epoch()),
        };
        self.0.apply(&Command::Lineage(step));
        assert!(mirror.commit(RegionChange::Step { index, step }));
    }

    fn release(&mut self) {
        let (epoch, holder) = (self.epoch(), HolderId::new(1).unwrap());
        self.0.apply(&Command::Release { epoch, holder });
        assert!(self.0.writer().unwrap().released);
    }

    /// Returns the reading of a mirror that has caught up, and has these cells.
    fn with_cells(&self, running: &[RegionCell]) -> Reading {
        let mut reading = Reading::clone(&self.reading());
        reading.state.lag = Some(Duration::ZERO);
        reading.state.fit_cells = running.iter().filter(|it| it.is_fit).count() as u32;
        reading.cells.running = running.to_vec();
        reading
    }

    /// Returns the view of a node whose last reading of `other` is `age` seconds old.
    fn peer(&self, other: &Journal, age: u64) -> PeerView {
        let mut link = Link::default();
        link.record_answer(&self.0, other.reading(), second(0), second(0));
        PeerView {
            id: 2,
            is_up_to_date: true,
            status: link.status(&self.0, second(age)),
        }
    }
}

fn cell(settings: &str) -> RegionCell {
    let mut cell = RegionCell::default();
    (cell.name, cell.server) = ("west".to_owned(), "redis 8.0.0".to_owned());
    cell.settings = settings.split_whitespace().map(str::to_owned).collect();
    (cell.is_fit, cell.is_current) = (true, true);
    cell
}

fn with_master(master: RegionCell) -> RegionCells {
    RegionCells {
        master: Some(master),
        ..Default::default()
    }
}

#[track_caller]
fn assert_refused(result: Result<(), impl AsRef<str>>, cause: &str) {
    let why = result.unwrap_err();
    assert!(why.as_ref().contains(cause), "{}", why.as_ref());
}

#[test]
fn r12_a_source_from_a_snapshot_lacks_its_mirrors_stream_whatever_it_writes_next() {
    let (mut a, mut b) = pair();
    assert!(b.copy(&a.write(PING).unwrap()));
    let snapshot = a.0.clone();
    assert!(b.copy(&a.write(PING).unwrap()));
    let mirror = b.with_cells(&[]);
    assert_eq!(admin::check_switch(&a.0, &mirror), Ok(()));
    assert!(a.write(PING).is_some() && !mirror.is_beyond(&a.0));

    let mut restored = Journal(snapshot.clone());
    assert_refused(admin::check_switch(&restored.0, &mirror), "lacks writes");
    // Only the chains differ.
    assert!(restored.write(b"*1\r\n$4\r\nPONG\r\n").is_some());
    assert_refused(admin::check_switch(&restored.0, &mirror), "lacks writes");

    // Only the lineages show that a longer stream differs.
    let mut restored = Journal(snapshot);
    restored.0.apply(&Command::Lineage(LineageStep {
        replid: ReplId::from_random([7; 20]),
        from: restored.0.position().tail,
        epoch: Some(restored.epoch()),
    }));
    assert!(restored.write(PING).is_some() && restored.write(PING).is_some());
    assert_refused(admin::check_switch(&restored.0, &mirror), "lacks writes");
}

#[test]
fn r12_a_source_from_a_snapshot_lacks_a_step_that_has_no_writes() {
    let (mut a, mut b) = pair();
    let restored = a.0.clone();
    a.add_step(&mut b);
    let mirror = b.with_cells(&[]);
    assert_eq!(admin::check_switch(&a.0, &mirror), Ok(()));
    assert_refused(admin::check_switch(&restored, &mirror), "lacks writes");
}

#[test]
fn r18_a_reading_from_before_an_adopted_servers_session_does_not_remove_it() {
    let (mut a, mut b) = pair();
    assert!(b.copy(&a.write(PING).unwrap()));
    let earlier = a.reading();
    a.record_session();
    b.read(&a);
    assert_eq!(b.0.session(), a.0.session());
    assert_eq!(decide(&b.0, &earlier), None);
    // A step and a reset don't wait for a reading with a session, because the source may never get one.
    assert!(earlier.has_steps_of(&b.0) && earlier.writer_for(&b.0).is_none());
}

#[test]
fn r18_an_unused_mirror_gets_the_session_of_a_source_with_another_first_replid() {
    let ((_, b), mut adopted) = (pair(), Journal::new(3));
    assert!(adopted.acquire());
    adopted.record_session();
    assert!(adopted.reading().writer_for(&b.0).is_some());
}

#[test]
fn r18_a_reading_from_before_a_copied_step_does_not_replace_the_session() {
    let (mut a, mut b) = pair();
    // The first reading has no session, and the second has the former master's.
    for _ in 0..2 {
        let earlier = a.reading();
        a.record_session();
        b.read(&a);
        a.add_step(&mut b);
        assert!(b.copy(&a.write(PING).unwrap()));
        assert_eq!(b.0.session(), a.0.session());
        assert_eq!(decide(&b.0, &earlier), None);
        assert!(!earlier.has_steps_of(&b.0) && a.reading().has_steps_of(&b.0));
        a.release();
        assert!(a.acquire());
    }
}

#[test]
fn r12_a_mirror_that_is_beyond_its_source_has_no_lag_and_copies_no_settings() {
    let ((a, b), mut link) = (pair(), Link::default());
    let mut reading = Reading::clone(&a.reading());
    for (has_diverged, lag) in [(false, Some(0)), (true, None)] {
        (reading.has_diverged, reading.settings_revision) = (has_diverged, 0);
        link.record_answer(&b.0, Arc::new(reading.clone()), second(1), second(1));
        let status = link.status(&b.0, second(1));
        assert_eq!(
            (status.own.lag.map(|it| it.as_secs()), status.lag_bytes()),
            (lag, lag)
        );
        reading.settings_revision = 1;
        assert_eq!(decide(&b.0, &reading).is_none(), has_diverged);
    }
}

#[test]
fn r13_an_indirect_answer_of_the_source_prevents_a_promotion() {
    let (mut a, b) = pair();
    let answer = |a: &Journal| Answer::Indirect(a.reading().state.clone());
    assert_eq!(check_promotion(&b.0, &Answer::Silent, &[1]), Ok(()));
    assert_refused(check_promotion(&b.0, &answer(&a), &[]), "still answers");
    assert!(a.commit(RegionChange::Unpair));
    assert_eq!(check_promotion(&b.0, &answer(&a), &[]), Ok(()));
    // The names of the former source's master are unknown.
    assert_refused(check_promotion(&b.0, &answer(&a), &[1]), "still answers");
}

#[test]
fn r13_a_peers_reading_of_any_age_shows_a_promotion() {
    let (a, mut b) = pair();
    let revision = a.0.region().revision;
    assert_eq!(promoted_rank(revision, &[a.peer(&b, 0)]), None);
    assert!(b.force());
    assert_eq!(promoted_rank(revision, &[a.peer(&b, 3600)]), Some(2));
    assert_eq!(promoted_rank(revision + 1, &[a.peer(&b, 0)]), None);
    assert!(b.commit(RegionChange::Unpair));
    assert_eq!(promoted_rank(revision, &[a.peer(&b, 0)]), Some(2));
}

#[test]
fn r13_only_a_peer_that_keeps_reaching_the_other_region_gets_the_leadership() {
    let (a, b) = pair();
    let first_round = |age: fn(u64) -> u64| {
        let mut successors = Successors::default();
        (0..20).find(|at| successors.update(&[a.peer(&b, age(*at))], second(*at)) == [2])
    };
    assert_eq!(first_round(|_| 1), Some(4));
    // The peer has lost the link too, and gets it back in the second case.
    assert_eq!(first_round(|at| at), None);
    assert_eq!(first_round(|at| if at < 10 { at } else { 0 }), Some(14));
}

#[test]
fn r14_a_switch_needs_a_fit_cell_even_while_the_source_has_no_writer() {
    let ((mut a, mut b), source) = (pair(), with_master(cell("maxmemory=0")));
    let mut unfit = cell("maxmemory=0");
    unfit.is_fit = false;
    a.record_session();
    a.release();
    for running in [&[][..], &[unfit.clone()]] {
        assert_refused(
            cells::check_switch(&a.0, &source, false, &b.with_cells(running)),
            "no cell of the mirror",
        );
    }
    assert_eq!(
        cells::check_switch(&a.0, &source, false, &b.with_cells(&[cell("maxmemory=0")])),
        Ok(())
    );

    // A source that has not begun to serve may switch back, but only to a running cell.
    assert!(a.yields());
    b.read(&a);
    a.read(&b);
    let back = |running: &[RegionCell]| {
        cells::check_switch(&b.0, &RegionCells::default(), false, &a.with_cells(running))
    };
    assert_eq!(back(&[unfit]), Ok(()));
    assert_eq!(back(&[cell("maxmemory=1")]), Ok(()));
    assert_refused(back(&[]), "no cell of the mirror");
}

#[test]
fn r14_failed_takeovers_let_no_source_that_has_served_switch_to_an_unfit_cell() {
    let ((mut a, b), source) = (pair(), with_master(cell("maxmemory=0")));
    let mut unfit = cell("maxmemory=0");
    unfit.is_fit = false;
    a.record_session();
    a.release();
    // The later rounds have displaced the session's event.
    for _ in 0..600 {
        a.0.apply(&Command::Acquire(crate::admission::Acquire {
            holder: HolderId::new(1).unwrap(),
            name: String::new(),
            lease: Duration::from_secs(1),
            seen_renewals: a.0.renewals(),
            sent: redoubt_types::WallTime::default(),
        }));
        assert!(!a.0.writer().unwrap().released);
        a.release();
        let checked = cells::check_switch(&a.0, &source, false, &b.with_cells(&[unfit.clone()]));
        assert_refused(checked, "no cell of the mirror");
    }
}

#[test]
fn r14_a_switch_needs_the_masters_settings_at_each_fit_cell() {
    let (mut a, b) = pair();
    a.record_session();
    let usual = "databases=16 maxmemory=0 users=a";
    let check = |source: &RegionCells, other: RegionCell| {
        cells::check_switch(&a.0, source, false, &b.with_cells(&[cell(usual), other]))
    };
    let source = with_master(cell(usual));
    assert_eq!(check(&source, cell(usual)), Ok(()));
    for (settings, cause) in [
        (
            "databases=16 maxmemory=8 users=a",
            "`maxmemory 8` instead of `maxmemory 0`",
        ),
        ("databases=16 maxmemory=0 users=b", "other users or passwords"),
        ("databases=8 maxmemory=0 users=a", "no line `databases 16`"),
        ("databases=32 maxmemory=0 users=a", "the line `databases 32`"),
    ] {
        assert_refused(check(&source, cell(settings)), cause);
    }
    // A leader lacks the settings just after an election, or after a cell's start.
    assert_refused(check(&source, cell("")), "Repeat this command");
    let mut without_master = RegionCells::default();
    assert_refused(check(&without_master, cell(usual)), "Repeat this command");
    without_master.running.push(cell(usual));
    assert_eq!(check(&without_master, cell(usual)), Ok(()));
    assert_refused(check(&without_master, cell("maxmemory=8")), "`maxmemory 8`");

    // A change of a user is spreading.
    let mut outdated = [cell("maxmemory=0 users=b"), cell("maxmemory=8 users=a")];
    outdated.iter_mut().for_each(|cell| cell.is_current = false);
    let mirror = b.with_cells(&outdated).cells;
    assert_eq!(cells::current_difference(&source, &mirror), None);
    let [users, memory] = outdated;
    assert_refused(check(&source, users), "has not shown the master's users");
    assert_refused(check(&source, memory), "`maxmemory 8`");
}

#[test]
fn r14_a_switch_waits_until_unsettled_users_are_equal() {
    let (mut a, b) = pair();
    a.record_session();
    for currents in [(true, false), (false, true), (false, false)] {
        let check = |settings: &str| {
            let (mut master, mut standby) = (cell("users=a"), cell(settings));
            (master.is_current, standby.is_current) = currents;
            cells::check_switch(&a.0, &with_master(master), false, &b.with_cells(&[standby]))
        };
        assert_refused(check("users=b"), "has not shown the master's users");
        assert_eq!(check("users=a"), Ok(()));
        // This proxy may not list the users, so no wait would help.
        assert_eq!(check("maxmemory=0"), Ok(()));
    }
}

#[test]
fn r14_a_switch_between_versions_compares_the_names_of_the_users() {
    let (mut a, b) = pair();
    a.record_session();
    let check = |server: &str, users: &str| {
        let (mut master, mut standby) = (cell(""), cell(""));
        master.server = server.to_owned();
        master.settings.push("users=app,default (00000001)".to_owned());
        standby.settings.push(format!("users={users}"));
        cells::check_switch(&a.0, &with_master(master), false, &b.with_cells(&[standby]))
    };
    assert_eq!(check("redis 7.4.1", "app,default (00000002)"), Ok(()));
    assert_refused(check("redis 7.4.1", "default (00000002)"), "other users");
    for server in ["redis 8.0.0", ""] {
        assert_refused(check(server, "app,default (00000002)"), "other users");
    }
}

#[test]
fn r14_a_switch_waits_for_the_reports_that_a_new_leader_lacks() {
    let (mut a, b) = pair();
    a.record_session();
    let (mut source, mut mirror) = (RegionCells::default(), b.with_cells(&[cell("users=a")]));
    // Only a standby has reported, and the master may have other users.
    source.running.push(cell("users=a"));
    assert_refused(
        cells::check_switch(&a.0, &source, true, &mirror),
        "Repeat this command",
    );
    source.master = Some(cell("users=a"));
    assert_eq!(cells::check_switch(&a.0, &source, true, &mirror), Ok(()));
    // A cell that has not reported yet may win the takeover.
    mirror.state.is_new_leader = true;
    assert_refused(
        cells::check_switch(&a.0, &source, false, &mirror),
        "leader is new",
    );
}
