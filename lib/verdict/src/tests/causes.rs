//! Tests that the verdict names the true cause of a fault, and no remedy for another cause.

use super::*;
use Unavailable::{
    CopyReverted, Forbidden, NoAddress, OutOfFiles, OutOfPorts, OwnCertificateExpired,
    PeerCertificateExpired, Tls,
};

const START: &str = "Start redoubt-journal";
const RECOVER: &str = "redoubt recover";
/// Each code of a failed connection, with words of its remedy.
const REMEDIES: [(Unavailable, &str); 7] = [
    (Tls, "from the same CA"),
    (PeerCertificateExpired, "`redoubt certs DIRECTORY --node host1`"),
    (OwnCertificateExpired, "`redoubt certs DIRECTORY --admin NAME`"),
    (Forbidden, "may read the journal"),
    (NoAddress, "`getent hosts host1`"),
    (OutOfPorts, "ip_local_port_range"),
    (OutOfFiles, "`ulimit -n`"),
];

impl Cluster {
    /// Makes every node name the members, and the first node as the leader.
    fn name_members(&mut self) {
        for node in &mut self.nodes {
            node.members = [1, 2, 3].map(member).to_vec();
            node.leader = Some(member(1).address);
        }
    }

    /// Makes the caller's request to a node fail with `code`.
    fn fail(&mut self, node: usize, code: Unavailable) {
        self.silent.push(node);
        self.unavailable
            .insert(self.nodes[node].identity.address.clone(), code);
    }

    fn lose_quorum(&mut self) {
        self.name_members();
        for journal in self.nodes.iter_mut().flat_map(|node| &mut node.description) {
            journal.confirmed = false;
        }
    }

    fn slow_down(&mut self, node: usize, sync_ms: u64) {
        self.nodes[node].disk.condition = "slow".to_owned();
        self.vitals(node as u64 + 1).sync_time = Duration::from_millis(sync_ms);
    }

    fn stall_third_node(&mut self) {
        self.vitals(1).stalled_members.insert(member(3).node);
    }
}

/// Asserts the kind of the first problem, and that its message and remedy have the `wanted` texts in that order. No problem may have any of
/// the `wrong` texts.
#[track_caller]
fn assert_first(verdict: &Verdict, kind: Kind, wanted: &[&str], wrong: &[&str]) {
    let first = &verdict.problems[0];
    assert_eq!(first.kind, kind, "{verdict:?}");
    let text = format!("{} {}", first.message, first.remedy);
    let mut rest = text.as_str();
    for &words in wanted {
        let Some((_, later)) = rest.split_once(words) else {
            panic!("{words:?} is missing, or comes too early: {text}");
        };
        rest = later;
    }
    for &words in wrong {
        assert!(
            !format!("{verdict:?}").contains(words),
            "{words:?} in {verdict:?}"
        );
    }
}

#[test]
fn a_silent_leader_whose_quorum_a_follower_proves_only_degrades() {
    let silence = |c: &mut Cluster| {
        c.name_members();
        c.silent = vec![0];
    };
    let verdict = after(silence);
    assert_eq!((verdict.level, verdict.problems.len()), (Level::Degraded, 1));
    let wanted = ["n1 at host1:7100", "limit of open files", "firewall"];
    assert_first(&verdict, Kind::LeaderSilent, &wanted, &[START, RECOVER]);
    assert_finds(
        &[Kind::NoWriter, Kind::LeaderSilent],
        "gave its lease back",
        |c| {
            silence(c);
            c.nodes[1].description.as_mut().unwrap().writer.released = true;
        },
    );
}

#[test]
fn a_recovery_is_named_only_if_most_nodes_may_be_lost() {
    let without = |silent: Vec<usize>| {
        after(|c| {
            c.lose_quorum();
            c.silent = silent;
        })
    };
    assert_first(&without(vec![0]), Kind::NoQuorum, &[START], &[RECOVER]);
    assert_first(&without(vec![0, 1]), Kind::NoQuorum, &[START, RECOVER], &[]);
    let expired = after(|c| {
        c.lose_quorum();
        (0..2).for_each(|node| c.fail(node, PeerCertificateExpired));
    });
    assert_first(&expired, Kind::NoQuorum, &["has expired"], &[START, RECOVER]);
}

#[test]
fn a_failed_connection_is_not_taken_for_a_stopped_node() {
    for (code, remedy) in REMEDIES {
        let all = after(|c| (0..3).for_each(|node| c.fail(node, code)));
        assert_first(&all, Kind::NoQuorum, &[remedy], &[START, RECOVER]);
        let leader = after(|c| {
            c.name_members();
            c.fail(0, code);
        });
        assert_first(&leader, Kind::LeaderSilent, &[remedy], &[START, "firewall"]);
        let follower = after(|c| {
            c.leader().standings[2].heard = None;
            c.fail(2, code);
        });
        let remedy = remedy.replace("host1", "host3");
        assert_first(&follower, Kind::MemberMissing, &["Node n3", &remedy], &[START]);
    }
}

#[test]
fn an_expired_certificate_degrades_while_the_leaders_connection_lasts() {
    assert_finds(&[Kind::NodeCertificate], "--node host3", |c| {
        c.fail(2, PeerCertificateExpired)
    });
    assert_eq!(after(|c| c.fail(2, NoAddress)), Verdict::default());
}

#[test]
fn a_hung_disk_is_not_blamed_on_the_firewall() {
    let hung = after(|c| {
        c.leader().standings[2].heard = None;
        c.slow_down(2, 12_000);
    });
    assert_first(
        &hung,
        Kind::MemberMissing,
        &["hangs (a sync takes 12.0 s)", "faster disk"],
        &["firewall"],
    );
    let without_a_time = after(|c| {
        c.leader().standings[2].heard = None;
        c.slow_down(2, 0);
    });
    assert_first(
        &without_a_time,
        Kind::MemberMissing,
        &["slow or hangs."],
        &["firewall"],
    );
}

#[test]
fn a_stalled_member_degrades_at_once_and_its_disk_or_its_link_is_named() {
    let ping = "`ping -M do -s 1472 host3`";
    for is_new_leader in [false, true] {
        let link = after(|c| {
            c.stall_third_node();
            c.vitals(1).is_new_leader = is_new_leader;
        });
        let wanted = ["takes no entries", "another node would stop", ping];
        assert_first(&link, Kind::MemberLags, &wanted, &["firewall"]);
    }
    let hung = after(|c| {
        c.stall_third_node();
        c.vitals(3).sync_time = Duration::from_secs(4);
    });
    assert_first(&hung, Kind::MemberLags, &["4.0 s", "faster disk"], &[ping]);
    let full = after(|c| {
        c.stall_third_node();
        c.nodes[2].disk.condition = "full".to_owned();
    });
    assert_first(&full, Kind::MemberLags, &["Delete other files"], &[ping]);
}

#[test]
fn a_reverted_node_is_only_replaced() {
    let wanted = [
        "n3 has lost acknowledged entries",
        "EMPTY-DIRECTORY",
        "`redoubt member replace n3 HOST:PORT`",
    ];
    let verdict = after(|c| c.fail(2, CopyReverted));
    assert_first(
        &verdict,
        Kind::MemberMissing,
        &wanted,
        &[START, RECOVER, "restart"],
    );
    let without_quorum = after(|c| {
        c.lose_quorum();
        c.fail(2, CopyReverted);
    });
    assert_first(&without_quorum, Kind::NoQuorum, &wanted, &[RECOVER, "restart"]);
    let majority = after(|c| {
        c.lose_quorum();
        (1..3).for_each(|node| c.fail(node, CopyReverted));
    });
    assert_first(&majority, Kind::NoQuorum, &["reverted", RECOVER], &[]);
}

#[test]
fn if_all_cells_are_silent_their_path_to_the_leader_comes_first() {
    let path = ["firewall", "host1:7100", "clock of n1", "redoubt-proxy"];
    let silence = |c: &mut Cluster| {
        c.leader()
            .cells
            .iter_mut()
            .for_each(|(_, age)| *age = Duration::from_secs(9))
    };
    assert_first(&after(silence), Kind::CellSilent, &path, &[]);
    for is_forgotten in [false, true] {
        let lapsed = after(|c| {
            silence(c);
            c.leader().cells.retain(|_| !is_forgotten);
            c.journal().writer.lease_remaining = Some(Duration::ZERO);
        });
        assert_first(&lapsed, Kind::NoWriter, &path, &[]);
    }
    let one = after(|c| c.standby().1 = Duration::from_secs(9));
    assert_first(&one, Kind::CellSilent, &[], &["firewall"]);
}

#[test]
fn slow_disks_on_most_nodes_come_first() {
    assert_finds(
        &[Kind::Disk, Kind::Disk, Kind::Disk, Kind::FewStandbys],
        "n1 is slow",
        |c| {
            (0..3).for_each(|node| c.slow_down(node, 600));
            c.standbys_min = 2;
        },
    );
    let disks = "n1 (a sync takes 1.4 s), n2 (a sync takes 1.4 s).";
    let no_quorum = after(|c| {
        c.lose_quorum();
        (0..2).for_each(|node| c.slow_down(node, 1400));
    });
    let wanted = [disks, "No leader", "faster disk", START];
    assert_first(&no_quorum, Kind::NoQuorum, &wanted, &["port"]);
    let no_writer = after(|c| {
        c.journal().writer.lease_remaining = Some(Duration::ZERO);
        (0..2).for_each(|node| c.slow_down(node, 1400));
    });
    assert_first(
        &no_writer,
        Kind::NoWriter,
        &[disks, "has lapsed", "faster disk"],
        &[],
    );
    let one_disk = after(|c| {
        c.lose_quorum();
        c.slow_down(0, 1400);
    });
    assert_first(&one_disk, Kind::NoQuorum, &["Open each member's port"], &[]);
}
