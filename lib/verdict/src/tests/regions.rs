//! Tests the verdict in each region of a pair.

use super::*;
use redoubt_types::RegionRole::{self, Fenced, Joining, Mirror, Source, Yielded};
use redoubt_types::{RegionMaster, RegionState, RegionStatus};

impl Cluster {
    /// Gives the first node a reading of the other journal. Each journal has a role and a rank.
    fn pair(&mut self, own: (RegionRole, u64), remote: (RegionRole, u64)) -> &mut RegionStatus {
        let state = |(role, rank)| {
            let mut state = RegionState::default();
            (state.role, state.rank, state.partner) = (role, rank, Some(ClusterId::new([8; 16])));
            state.lag = Some(Duration::from_secs(2));
            state.forced_at = (rank == 2).then(Default::default);
            state
        };
        let status = self.vitals(1).region.get_or_insert_default();
        status.remote_endpoints = "far:1".to_owned();
        (status.own, status.remote) = (state(own), Some(state(remote)));
        status
    }
}

#[test]
fn only_a_source_and_its_mirror_are_well() {
    for (own, remote, kinds) in [
        ((Source, 0), (Mirror, 0), &[][..]),
        ((Mirror, 0), (Source, 0), &[]),
        ((Source, 0), (Joining, 0), &[Kind::MirrorLags]),
        ((Mirror, 0), (Mirror, 2), &[Kind::NoSource]),
        ((Source, 2), (Source, 0), &[Kind::MirrorLags]),
        ((Source, 2), (Fenced, 2), &[Kind::MirrorLags]),
        ((Fenced, 2), (Source, 2), &[Kind::Fenced]),
        ((Yielded, 1), (Mirror, 0), &[Kind::NoSource]),
        ((Mirror, 1), (Yielded, 1), &[Kind::NoSource]),
    ] {
        let problems = after(|c| _ = c.pair(own, remote)).problems;
        assert_eq!(
            Vec::from_iter(problems.iter().map(|it| it.kind)),
            kinds,
            "{own:?} {remote:?}"
        );
    }
}

#[test]
fn the_age_of_the_mirrors_answer_adds_to_its_lag() {
    for (seconds, kind, text) in [
        (4, Kind::MirrorLags, "of the last 6"),
        (6, Kind::RemoteSilent, "mirror remove"),
    ] {
        assert_finds(&[kind], text, |c| {
            c.pair((Source, 0), (Mirror, 0)).silence = Duration::from_secs(seconds)
        });
    }
}

#[test]
fn both_regions_name_a_source_that_lacks_writes_and_a_cell_that_differs() {
    for (own, remote) in [((Source, 0), (Mirror, 0)), ((Mirror, 0), (Source, 0))] {
        assert_finds(&[Kind::MirrorLags], "The source lacks writes", |c| {
            c.pair(own, remote).has_diverged = true;
        });
        assert_finds(&[Kind::Setting], "refused, because a cell differs.", |c| {
            c.pair(own, remote).setting_difference = Some("a cell differs".to_owned());
        });
    }
}

#[test]
fn a_source_without_a_quorum_names_its_mirror_and_then_the_promotion() {
    for (remote, kinds, text) in [
        ((Mirror, 0), &[Kind::NoQuorum][..], "mirror promote"),
        ((Source, 2), &[Kind::Fenced, Kind::NoQuorum], "was promoted"),
    ] {
        assert_finds(kinds, text, |c| {
            c.pair((Source, 0), remote);
            (c.leader().role, c.silent) = ("candidate".to_owned(), vec![1, 2]);
        });
    }
}

#[test]
fn one_silent_node_is_no_reason_for_a_promotion() {
    let verdict = after(|c| {
        c.pair((Source, 0), (Mirror, 0));
        (c.leader().role, c.silent) = ("candidate".to_owned(), vec![2]);
    });
    assert_eq!(verdict.level, Level::Down);
    assert!(!format!("{verdict:?}").contains("mirror promote"), "{verdict:?}");
}

#[test]
fn a_mirror_needs_a_cell_for_the_master_with_the_sources_server() {
    assert_finds(&[Kind::FewStandbys], "0 of the 1 cells", |c| {
        c.pair((Mirror, 0), (Source, 0));
        (c.standbys_min, c.leader().cells) = (0, Vec::new());
    });
    assert_finds(
        &[Kind::VersionsDiffer],
        "The source still runs redis 7.0.15. Upgrade the source's servers next.",
        |c| {
            c.pair((Mirror, 0), (Source, 0));
            c.leader()
                .cells
                .iter_mut()
                .for_each(|(cell, _)| cell.server = "redis 8.0.0".to_owned());
            let writer = &mut c.leader().description.as_mut().unwrap().writer;
            writer.session.as_mut().unwrap().server = "redis 7.0.15, 16 databases".to_owned();
        },
    );
}

#[test]
fn the_mirrors_servers_are_upgraded_before_the_sources_handover() {
    for (mirrors_server, words) in [
        (None, "the mirror's cells next"),
        (Some("redis 8.0.0"), "Run `redoubt failover`"),
    ] {
        assert_finds(&[Kind::VersionsDiffer], words, |c| {
            c.pair((Source, 0), (Mirror, 0));
            let mirror = c
                .vitals(1)
                .region
                .as_mut()
                .and_then(|it| it.remote.as_mut())
                .unwrap();
            (mirror.fit_cells, mirror.newer_server) = (2, mirrors_server.map(str::to_owned));
            c.standby().0.server = "redis 8.0.0".to_owned();
            let writer = &mut c.leader().description.as_mut().unwrap().writer;
            writer.session.as_mut().unwrap().server = "redis 7.0.15".to_owned();
        });
    }
}

/// Returns the first command in the remedy of the first problem, and whether that command is for the other region.
fn first_step(change: impl FnOnce(&mut Cluster)) -> Option<(String, bool)> {
    let problem = after(change).problems.into_iter().next()?;
    let command = problem
        .remedy
        .split('`')
        .nth(1)?
        .strip_prefix("redoubt mirror ")?;
    let words = command.split(" --to ").next()?.split(" --endpoints ").next()?;
    assert!(
        command.contains(" --endpoints ") || !command.contains("--give-up"),
        "{command}"
    );
    Some((words.to_owned(), command.ends_with("--endpoints far:1")))
}

#[test]
fn both_regions_name_the_same_first_step() {
    /// How the second journal of a case sees the first one.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Tie {
        Paired,
        Diverged,
        Recovered,
    }
    let (give_up, rejoin, promote) = (
        "rejoin --save FILE --give-up",
        "rejoin --save FILE",
        "promote --accept-loss",
    );
    for (first, second, tie, step, is_at_second) in [
        ((Source, 2), (Fenced, 2), Tie::Paired, rejoin, true),
        ((Yielded, 3), (Fenced, 3), Tie::Paired, rejoin, true),
        ((Mirror, 2), (Mirror, 4), Tie::Paired, promote, true),
        ((Fenced, 2), (Fenced, 0), Tie::Paired, promote, false),
        ((Joining, 2), (Mirror, 0), Tie::Paired, promote, false),
        ((Source, 0), (Mirror, 0), Tie::Diverged, give_up, true),
        ((Source, 0), (Fenced, 4), Tie::Diverged, give_up, true),
        ((Yielded, 1), (Mirror, 4), Tie::Diverged, give_up, true),
        ((Source, 0), (Mirror, 0), Tie::Recovered, give_up, true),
        ((Source, 2), (Yielded, 1), Tie::Recovered, give_up, true),
        ((Yielded, 1), (Mirror, 1), Tie::Recovered, promote, false),
        ((Mirror, 0), (Yielded, 1), Tie::Recovered, promote, true),
        ((Mirror, 0), (Source, 0), Tie::Recovered, "remove", true),
    ] {
        let of_first = first_step(|c| {
            let status = c.pair(first, second);
            status.has_diverged = tie == Tie::Diverged;
            let remote = status.remote.as_mut().unwrap();
            remote.has_other_partner = remote.partner.take_if(|_| tie == Tie::Recovered).is_some();
        });
        let of_second = first_step(|c| {
            let status = c.pair(second, first);
            status.has_diverged = tie == Tie::Diverged;
            status.relative = status.remote.take_if(|_| tie == Tie::Recovered);
        });
        let wanted = [is_at_second, !is_at_second].map(|is_there| Some((step.to_owned(), is_there)));
        assert_eq!([of_first, of_second], wanted, "{first:?} {second:?} {tie:?}");
    }
}

#[test]
fn a_removed_journal_is_added_again_after_it_has_saved_its_writes() {
    for (own, step, is_there) in [
        ((Mirror, 2), "add", true),
        ((Joining, 2), "add", true),
        ((Yielded, 1), "add", true),
        ((Fenced, 2), "rejoin --save FILE", false),
        ((Yielded, 5), "rejoin --save FILE --give-up", false),
    ] {
        let found = first_step(|c| c.pair(own, (Source, 2)).remote.as_mut().unwrap().partner = None);
        assert_eq!(found, Some((step.to_owned(), is_there)), "{own:?}");
    }
}

#[test]
fn two_writers_are_down_and_the_lower_rank_gives_up() {
    for (own, other, is_paired) in [(0, 2, false), (2, 0, false), (2, 0, true)] {
        let split = |c: &mut Cluster| {
            let status = c.pair((Source, own), (Source, other));
            status.rival = status.remote.take();
            if !is_paired {
                c.vitals(1).unpaired_region = c.vitals(1).region.take();
            }
        };
        assert_finds(&[Kind::TwoWriters], "Both regions take writes", split);
        assert_eq!(after(split).level, Level::Down);
        assert_eq!(
            first_step(split),
            Some(("rejoin --save FILE --give-up".to_owned(), own > other))
        );
    }
}

#[test]
fn a_follower_that_has_missed_the_last_removal_shows_no_split() {
    let leave = |c: &mut Cluster| {
        let former = c.pair((Source, 2), (Source, 0)).remote.as_mut().unwrap();
        (former.partner, former.tail) = (None, Offset::new(1));
    };
    assert_finds(&[Kind::TwoWriters], "Both regions take writes", leave);
    let verdict = after(|c| {
        leave(c);
        c.vitals(2).region = c.vitals(1).region.take();
    });
    assert_eq!(verdict, Verdict::default());
}

#[test]
fn a_source_that_has_a_new_mirror_does_not_give_up() {
    let of_former_mirror = first_step(|c| {
        let status = c.pair((Source, 2), (Source, 0));
        status.rival = status.remote.take();
        status.rival.as_mut().unwrap().has_other_partner = true;
    });
    assert_eq!(
        of_former_mirror,
        Some(("rejoin --save FILE --give-up".to_owned(), false))
    );
    assert_finds(&[Kind::TwoWriters], "in that region", |c| {
        c.pair((Source, 0), (Mirror, 0)).rival = Some(RegionState::default());
    });
}

#[test]
fn in_a_partition_each_verdict_warns_of_the_others_advice() {
    for (own, remote) in [(Source, Mirror), (Mirror, Source)] {
        assert_finds(&[Kind::RemoteSilent], "Follow only one of the two", |c| {
            c.pair((own, 0), (remote, 0)).silence = Duration::from_secs(6);
        });
    }
}

#[test]
fn a_serving_source_names_a_mirror_without_a_fit_cell() {
    for (fit_cells, is_new_leader, count) in [(0, false, 1), (0, true, 0), (1, false, 0)] {
        let verdict = after(|c| {
            let (status, run_id) = (c.pair((Source, 0), (Mirror, 0)), RunId::from_random([3; 20]));
            status.own.master = Some(RegionMaster::new(
                Epoch::FIRST,
                run_id,
                String::new(),
                String::new(),
            ));
            let mirror = status.remote.as_mut().unwrap();
            (mirror.fit_cells, mirror.is_new_leader) = (fit_cells, is_new_leader);
        });
        assert_eq!(
            Vec::from_iter(verdict.problems.iter().map(|it| it.kind)),
            vec![Kind::FewStandbys; count]
        );
    }
}
