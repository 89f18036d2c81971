//! Tests the verdict in each region of a pair.

use super::*;
use redoubt_types::RegionRole::{self, Fenced, Joining, Mirror, Source, Yielded};
use redoubt_types::RegionState;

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
        for holder in Vec::from_iter(self.leader().cells.iter().map(|(cell, _)| cell.holder)) {
            self.vitals(1).cells.entry(holder).or_default().knows_regions = true;
        }
        let status = self.vitals(1).region.get_or_insert_default();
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
fn a_pair_needs_proxies_that_know_it() {
    assert_finds(&[Kind::CellUnfit], "a release without mirrors", |c| {
        c.pair((Source, 0), (Mirror, 0));
        c.vitals(1).cells.pop_first();
    });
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
fn a_mirror_needs_a_cell_for_the_master_with_the_sources_server() {
    assert_finds(&[Kind::FewStandbys], "0 of the 1 cells", |c| {
        c.pair((Mirror, 0), (Source, 0));
        (c.standbys_min, c.leader().cells) = (0, Vec::new());
    });
    assert_finds(&[Kind::VersionsDiffer], "the source runs redis 7.0.15.", |c| {
        c.pair((Mirror, 0), (Source, 0));
        c.leader().cells[0].0.server = "redis 8.0.0".to_owned();
        let writer = &mut c.leader().description.as_mut().unwrap().writer;
        writer.session.as_mut().unwrap().server = "redis 7.0.15, 16 databases".to_owned();
    });
}
