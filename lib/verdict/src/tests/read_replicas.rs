//! Tests the verdict on a journal with a read replica.

use super::*;
use redoubt_types::CellDetails;

impl Cluster {
    /// Adds the read replica `r`, and returns its report.
    fn add_read_replica(&mut self, is_well: bool) -> &mut (Cell, Duration) {
        let (mut report, mut details) = (cell("r", 9), CellDetails::default());
        (details.is_read_replica, details.is_well_read_replica) = (true, is_well);
        report.0.unfit = "any reason".to_owned();
        report.0.details = details;
        self.leader().cells.push(report);
        self.leader().cells.last_mut().unwrap()
    }
}

#[test]
fn a_read_replica_may_have_a_newer_server_and_less_memory_but_no_other_users() {
    let verdict = after(|c| {
        c.leader().cells[0].0.server = "redis 7.0.15".to_owned();
        let (replica, _) = c.add_read_replica(true);
        replica.server = "redis 8.0.0".to_owned();
        replica.settings = vec!["maxmemory=1".to_owned()];
    });
    assert_eq!(verdict, Verdict::default());
    assert_finds(&[Kind::Setting], "r differs", |c| {
        c.add_read_replica(true).0.settings.push("users=1".to_owned());
    });
}

#[test]
fn a_broken_or_silent_read_replica_is_reported() {
    assert_finds(
        &[Kind::CellUnfit],
        "r is a read replica, but can't serve reads: any reason.",
        |c| {
            c.add_read_replica(false);
        },
    );
    assert_finds(&[Kind::CellSilent], "r has not reported", |c| {
        c.add_read_replica(true).1 = Duration::from_secs(9);
    });
}

#[test]
fn a_read_replica_counts_as_no_standby() {
    let text = "No standby can take over. Read replicas never take over: r.";
    assert_finds(&[Kind::FewStandbys], text, |c| {
        c.leader().cells.truncate(1);
        c.add_read_replica(true);
    });
    assert_finds(
        &[Kind::CellSilent, Kind::FewStandbys],
        "r has not reported",
        |c| {
            c.leader().cells.truncate(1);
            c.add_read_replica(true).1 = Duration::from_secs(9);
        },
    );
}

#[test]
fn the_verdict_says_when_only_read_replicas_are_left() {
    for (cells_left, is_mentioned) in [(0, true), (2, false)] {
        let verdict = after(|c| {
            c.journal().writer.released = true;
            c.leader().cells.truncate(cells_left);
            c.add_read_replica(true);
        });
        let problem = &verdict.problems[0];
        assert_eq!(problem.kind, Kind::NoWriter);
        assert_eq!(problem.remedy.contains("`--takeover auto`"), is_mentioned);
    }
}
