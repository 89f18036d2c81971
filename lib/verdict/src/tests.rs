mod causes;
mod read_replicas;
mod regions;

use super::*;
use redoubt_client::{
    Cell, CompactionStatus, Description, DiskStatus, Member, MemberStanding, NodeIdentity, Position, Session,
    Writer,
};
use redoubt_types::{
    Chain, ClusterId, Db, Epoch, HolderId, Lineage, NodeId, Offset, Quota, ReplId, RunId, WallTime,
};
use std::time::Duration;

/// Three nodes, of which the first leads. Cell `a` serves and cell `b` stands by.
struct Cluster {
    nodes: Vec<NodeStatus>,
    silent: Vec<usize>,
    /// The codes of the silent nodes, by endpoint.
    unavailable: BTreeMap<String, Unavailable>,
    listed: Vec<ListedJournal>,
    standbys_min: usize,
    needs_archive: bool,
}

fn member(number: u64) -> Member {
    Member {
        node: NodeId::new(number).unwrap(),
        name: format!("n{number}"),
        address: format!("host{number}:7100"),
    }
}

fn cell(name: &str, holder: u64) -> (Cell, Duration) {
    let cell = Cell {
        name: name.to_owned(),
        holder: HolderId::new(holder).unwrap(),
        address: String::new(),
        offset: Offset::ZERO,
        unfit: String::new(),
        server: String::new(),
        settings: vec!["maxmemory=0".to_owned()],
        sentinel: String::new(),
        stale_reads: String::new(),
        tls_address: String::new(),
        tls_sentinel: String::new(),
        tls_stale_reads: String::new(),
        details: Default::default(),
        upstream: (holder == 1).then(|| upstream(true)),
    };
    (cell, Duration::ZERO)
}

fn description() -> Description {
    let session = Session {
        epoch: Epoch::FIRST,
        run_id: RunId::from_random([3; 20]),
        at: Offset::ZERO,
        server: String::new(),
    };
    Description {
        cluster: ClusterId::new([7; 16]),
        node_name: String::new(),
        node: member(1).node,
        position: Position {
            tail: Offset::ZERO,
            tail_chain: Chain::EMPTY,
            pending_end: Offset::ZERO,
            pending_chain: Chain::EMPTY,
            groups: 0,
            db: Db::default(),
        },
        confirmed: true,
        lineage: Lineage::new(ReplId::from_random([1; 20])),
        writer: Writer {
            epoch: Some(Epoch::FIRST),
            holder: HolderId::new(1),
            holder_name: "a".to_owned(),
            lease: Duration::from_secs(3),
            released: false,
            session: Some(session),
            lease_remaining: Some(Duration::from_secs(1)),
            renewed_wall: WallTime::default(),
            holder_address: None,
            since: WallTime::default(),
        },
        leader: None,
        beginning: Offset::ZERO,
        base: None,
        holds_base: false,
    }
}

fn follower(Member { node, name, address }: Member) -> NodeStatus {
    NodeStatus {
        identity: NodeIdentity {
            node,
            name,
            address,
            cluster: Some(description().cluster),
            version: String::new(),
        },
        role: "follower".to_owned(),
        leader: None,
        description: Some(description()),
        members: Vec::new(),
        replicas: Vec::new(),
        disk: DiskStatus::default(),
        compaction: None,
        standings: Vec::new(),
        cells: Vec::new(),
        is_open_to_all: false,
        vitals: Default::default(),
    }
}

impl Cluster {
    fn well() -> Self {
        let members = [1, 2, 3].map(member);
        let mut nodes = members.clone().map(follower).to_vec();
        nodes[0].role = "leader".to_owned();
        nodes[0].cells = vec![cell("a", 1), cell("b", 2)];
        nodes[0].standings.extend(members.map(|member| MemberStanding {
            member,
            votes: true,
            lacks: Some(0),
            heard: Some(Duration::ZERO),
        }));
        Cluster {
            nodes,
            silent: Vec::new(),
            unavailable: BTreeMap::new(),
            listed: Vec::new(),
            standbys_min: 1,
            needs_archive: false,
        }
    }

    fn leader(&mut self) -> &mut NodeStatus {
        &mut self.nodes[0]
    }

    fn journal(&mut self) -> &mut Description {
        self.leader().description.as_mut().unwrap()
    }

    fn standby(&mut self) -> &mut (Cell, Duration) {
        &mut self.leader().cells[1]
    }

    fn vitals(&mut self, number: u64) -> &mut redoubt_types::Vitals {
        &mut self.nodes[number as usize - 1].vitals
    }

    fn stop(&mut self, node: usize) {
        self.silent.push(node);
        self.leader().standings[node].heard = None;
    }
}

/// Returns the verdict on a well cluster after `change`.
fn after(change: impl FnOnce(&mut Cluster)) -> Verdict {
    let mut cluster = Cluster::well();
    change(&mut cluster);
    let respond = |(node, status): (usize, &NodeStatus)| {
        let response = match cluster.silent.contains(&node) {
            true => Err(ClientError::Unavailable(String::new())),
            false => Ok(status.clone()),
        };
        (status.identity.address.clone(), response)
    };
    let responses = Vec::from_iter(cluster.nodes.iter().enumerate().map(respond));
    Verdict::of(&Facts {
        standbys_min: cluster.standbys_min,
        needs_archive: cluster.needs_archive,
        unavailable: &cluster.unavailable,
        ..Facts::new(&JournalName::default(), &responses, &cluster.listed)
    })
}

/// Asserts the kinds of the problems after `change`, and that the first problem or its remedy contains `text`.
#[track_caller]
fn assert_finds(kinds: &[Kind], text: &str, change: impl FnOnce(&mut Cluster)) {
    let verdict = after(change);
    assert_eq!(Vec::from_iter(verdict.problems.iter().map(|p| p.kind)), kinds);
    let Problem {
        message,
        remedy,
        level,
        ..
    } = &verdict.problems[0];
    assert!(format!("{message} {remedy}").contains(text), "{verdict:?}");
    assert_eq!(verdict.level, *level);
}

#[test]
fn a_cluster_with_a_standby_and_all_nodes_is_well() {
    assert_eq!(after(|_| {}), Verdict::default());
    let before_settings_are_read = after(|c| c.leader().cells[0].0.settings.clear());
    assert_eq!(before_settings_are_read, Verdict::default());
}

#[test]
fn a_lost_member_degrades_and_a_lost_quorum_is_down() {
    assert_eq!(after(|c| c.stop(2)).level, Level::Degraded);
    assert_finds(&[Kind::MemberMissing], "another node would stop", |c| c.stop(2));
    assert_finds(&[Kind::MemberLags], "n2 lags", |c| {
        c.leader().standings[1].lacks = Some(1 << 20)
    });
    assert_finds(&[Kind::FewMembers], "member add", |c| {
        c.leader().standings.truncate(2)
    });
    assert_finds(
        &[Kind::MemberMissing],
        "`redoubt member replace n3 host3:7100`",
        |c| {
            c.nodes[2].identity.node = NodeId::new(9).unwrap();
            c.nodes[2].identity.cluster = None;
        },
    );
    assert_eq!(after(|c| c.journal().confirmed = false).level, Level::Down);
    assert_finds(&[Kind::NoQuorum], "from host1:7100, host2:7100", |c| {
        c.silent = vec![0, 1]
    });
    assert_finds(&[Kind::NoQuorum], "No journal node answers", |c| {
        c.silent = vec![0, 1, 2]
    });
}

#[test]
fn a_new_leader_blames_only_the_members_that_fail_the_caller_too() {
    let elect = |c: &mut Cluster| {
        c.vitals(1).is_new_leader = true;
        c.leader().standings[1].heard = None;
        c.leader().standings[2].lacks = Some(1 << 20);
    };
    assert_eq!(after(elect), Verdict::default());
    assert_finds(
        &[Kind::MemberMissing],
        "Start redoubt-journal at host3:7100",
        |c| {
            elect(c);
            c.stop(2);
        },
    );
}

#[test]
fn a_new_leader_awaits_the_writers_own_report() {
    let awaits = |is_new_leader, cells| {
        let mut cluster = Cluster::well();
        cluster.vitals(1).is_new_leader = is_new_leader;
        cluster.leader().cells = cells;
        let (name, responses) = (
            JournalName::default(),
            [(String::new(), Ok(cluster.leader().clone()))],
        );
        let facts = Facts::new(&name, &responses, &[]);
        awaits_cells(&facts)
    };
    assert!(!awaits(true, vec![cell("a", 1), cell("b", 2)]));
    assert!(awaits(true, vec![cell("a", 1)]), "the standby is missing");
    assert!(
        awaits(true, vec![cell("a", 3), cell("b", 2)]),
        "the writer has restarted"
    );
    assert!(!awaits(false, vec![cell("a", 3)]));
}

#[test]
fn a_node_that_runs_is_not_called_stopped() {
    assert_finds(&[Kind::MemberMissing], "to host2:7100 from node n1", |c| {
        c.leader().standings[1].heard = None
    });
    let (free_space, keep_running) = (
        "Free space on the disk of node n3",
        "Keep all other nodes running",
    );
    for (why, code, remedy) in [
        ("any words", Unavailable::CopyWaitsForSpace, free_space),
        ("any words", Unavailable::CopyRepairing, keep_running),
        (
            "open vote: Permission denied",
            Unavailable::CopyFailed,
            "writable",
        ),
    ] {
        assert_finds(&[Kind::MemberMissing], remedy, |c| {
            c.stop(2);
            c.listed.push(ListedJournal {
                name: JournalName::default(),
                number: 0,
                quota: Quota::default(),
                copies: Vec::new(),
                closed: vec![redoubt_client::ClosedCopy {
                    node: "n3".to_owned(),
                    code,
                    why: why.to_owned(),
                }],
                members_done: None,
                members_note: String::new(),
            });
        });
    }
}

#[test]
fn writes_stop_only_when_no_majority_has_space() {
    let fill = |c: &mut Cluster, node: usize| c.nodes[node].disk.condition = "low".to_owned();
    assert_finds(&[Kind::Disk], "n2 has no space", |c| fill(c, 1));
    assert_finds(&[Kind::NoSpace, Kind::Disk, Kind::Disk], "Writes wait", |c| {
        (1..3).for_each(|n| fill(c, n))
    });
    assert_finds(
        &[Kind::NoSpace, Kind::MemberMissing, Kind::Disk],
        "Writes wait",
        |c| {
            fill(c, 1);
            c.stop(2);
        },
    );
}

#[test]
fn a_dead_standby_degrades_even_after_the_leader_has_forgotten_it() {
    assert_finds(&[Kind::CellSilent], "b has not reported for 38 s", |c| {
        c.standby().1 = Duration::from_secs(38)
    });
    assert_finds(&[Kind::FewStandbys], "No standby", |c| {
        c.leader().cells.truncate(1)
    });
    assert_finds(&[Kind::FewStandbys], "Only 1 of 2", |c| c.standbys_min = 2);
    assert_finds(&[Kind::CellUnfit], "over: it loads.", |c| {
        c.standby().0.unfit = "it loads".to_owned()
    });
    let alone = after(|c| {
        c.leader().cells.truncate(1);
        c.standbys_min = 0;
    });
    assert_eq!(alone.level, Level::Well);
}

#[test]
fn a_journal_without_a_serving_writer_is_down() {
    assert_finds(&[Kind::NoWriter], "ever served", |c| {
        c.journal().writer.epoch = None
    });
    assert_finds(&[Kind::NoWriter], "gave its lease back", |c| {
        c.journal().writer.released = true
    });
    assert_finds(&[Kind::NoWriter], "has lapsed", |c| {
        c.journal().writer.lease_remaining = Some(Duration::ZERO)
    });
    assert_finds(&[Kind::NoWriter], "still taking over", |c| {
        c.journal().writer.session = None
    });
    assert_finds(&[Kind::NoWriter], "still taking over", |c| {
        c.leader().cells[0].0.upstream = Some(upstream(false))
    });
}

#[test]
fn a_writer_whose_replica_has_lost_its_link_before_the_promotion_is_not_well() {
    assert_finds(&[Kind::NoWriter], "still taking over", |c| {
        c.leader().cells[0].0.upstream = None
    });
}

#[test]
fn without_the_writers_report_only_the_journal_proves_the_promotion() {
    let elect = |c: &mut Cluster| {
        c.leader().cells.clear();
        c.vitals(1).is_new_leader = true;
        c.journal().writer.holder_address = Some("host:6379".to_owned());
    };
    assert_finds(&[Kind::NoWriter], "still taking over", elect);
    let has_written = after(|c| {
        elect(c);
        c.journal().position.tail = Offset::new(1);
    });
    assert_eq!(has_written, Verdict::default());
    assert_finds(&[Kind::NoWriter], "still taking over", |c| {
        elect(c);
        c.journal().writer.session = None;
        c.journal().position.tail = Offset::new(1);
        c.journal().base = Some(adopted_base());
    });
    let has_new_replid = after(|c| {
        elect(c);
        let mut steps = Vec::from_iter(c.journal().lineage.steps().cloned());
        steps.push(redoubt_types::LineageStep {
            replid: ReplId::from_random([2; 20]),
            from: Offset::ZERO,
            epoch: Some(Epoch::FIRST),
        });
        c.journal().lineage = Lineage::from_steps(&steps).unwrap();
    });
    assert_eq!(has_new_replid, Verdict::default());
}

fn adopted_base() -> redoubt_types::Base {
    let (at, checksum) = (Offset::new(1), 7);
    redoubt_types::Base {
        name: redoubt_types::BaseName { at, checksum },
        replid: ReplId::from_random([1; 20]),
        chain: redoubt_types::Chain::behind_adopted(checksum),
        groups: 0,
        db: Default::default(),
        captured: redoubt_types::WallTime::default(),
        bytes: 100,
        rdb_version: 10,
        server: String::new(),
        keys: 1,
        digest: 0,
    }
}

#[test]
fn h36_a_failed_command_comes_first_and_the_other_remedies_wait_for_it() {
    use redoubt_types::warning::{Topic, Warning};
    let verdict = after(|c| {
        c.standby().0.unfit = "its server is down".to_owned();
        let failed = Warning::new(Topic::FailedCommand, "RENAME fails", "Repair it.");
        c.vitals(1).replay_warnings = Vec::from(["a", "b"].map(|replay| (replay.to_owned(), failed.clone())));
    });
    let (first, others) = verdict.problems.split_first().unwrap();
    assert_eq!((first.kind, &*first.remedy), (Kind::FailedCommand, "Repair it."));
    assert!(!others.is_empty());
    for problem in others {
        assert!(problem.remedy.contains("don't restart the master"), "{problem:?}");
    }
}

#[test]
fn a_deposed_leader_is_not_chosen() {
    // The first node still claims to lead, and has the highest tail. The other nodes follow the second.
    let mut cluster = Cluster::well();
    cluster.journal().confirmed = false;
    cluster.journal().position.tail = Offset::new(1);
    cluster.nodes[1].role = "leader".to_owned();
    let chosen = |nodes: &[NodeStatus]| {
        let responses = Vec::from_iter(nodes.iter().map(|node| (String::new(), Ok(node.clone()))));
        redoubt_client::leader_among(&responses).map(|leader| leader.identity.node.get())
    };
    assert_eq!(chosen(&cluster.nodes), Some(2), "a quorum confirms it");
    for (node, leader) in cluster.nodes.iter_mut().zip([1, 2, 2]) {
        node.leader = Some(member(leader).address);
        node.description.as_mut().unwrap().confirmed = false;
    }
    assert_eq!(chosen(&cluster.nodes), Some(2), "most nodes follow it");
    assert_eq!(chosen(&cluster.nodes[2..]), None);
}

fn upstream(is_master: bool) -> redoubt_client::Upstream {
    redoubt_client::Upstream {
        address: "a:6379".to_owned(),
        is_tls: false,
        network: String::new(),
        cell_host: String::new(),
        is_master,
    }
}

#[test]
fn only_the_writers_probe_makes_a_journal_down() {
    use redoubt_types::warning::Warning;
    let outage = Warning::new(Topic::Outage, "it is busy", "Run `redoubt failover`.");
    let fail = |c: &mut Cluster, cell: usize| c.leader().cells[cell].0.details.warnings.push(outage.clone());
    assert_finds(&[Kind::NotServed], "it is busy. Run `redoubt failover`.", |c| {
        fail(c, 0)
    });
    assert_eq!(after(|c| fail(c, 0)).level, Level::Down);
    assert_eq!(after(|c| fail(c, 1)).level, Level::Well);
}

#[test]
fn a_cell_that_has_moved_to_another_address_is_not_silent() {
    let former = (cell("b", 3).0, Duration::from_secs(30));
    assert_eq!(
        after(|c| c.leader().cells.push(former.clone())).level,
        Level::Well
    );
    assert_finds(&[Kind::FewStandbys], "Only 1 of 2", |c| {
        c.leader().cells.push(former);
        c.standbys_min = 2;
    });
}

#[test]
fn a_writer_whose_session_has_ended_is_not_well() {
    assert_finds(&[Kind::CellUnfit], "a is the writer, but can't serve", |c| {
        let writer = &mut c.leader().cells[0].0;
        (writer.unfit, writer.upstream) = ("its server was the master".to_owned(), None);
    });
}

#[test]
fn a_missing_report_counts_only_once_the_leader_has_had_time_for_it() {
    assert_finds(
        &[Kind::CellSilent],
        "a holds the writer's lease, but does not report",
        |c| {
            c.leader().cells.remove(0);
        },
    );
    let new_leader = after(|c| {
        c.leader().cells.clear();
        c.vitals(1).is_new_leader = true;
    });
    assert_eq!(new_leader, Verdict::default());
}

#[test]
fn a_cell_that_dies_in_the_first_takeover_is_no_writer_of_the_api() {
    let lose_cell = |c: &mut Cluster| {
        c.leader().cells.clear();
        c.journal().writer.session = None;
        c.journal().writer.holder_address = Some("host:6379".to_owned());
    };
    assert_finds(&[Kind::NoWriter], "still taking over", lose_cell);
    let has_appended = after(|c| {
        lose_cell(c);
        c.journal().position.tail = Offset::new(1);
    });
    assert_eq!(has_appended.level, Level::Well);
}

#[test]
fn journals_without_cells_need_no_standby() {
    let api_writer = after(|c| {
        c.leader().cells.clear();
        c.journal().writer.session = None;
    });
    assert_eq!(api_writer.level, Level::Well);
    let unused_default = after(|c| {
        c.leader().cells.clear();
        c.journal().writer.epoch = None;
        c.listed.push(ListedJournal {
            name: JournalName::parse("orders").unwrap(),
            number: 1,
            quota: Quota::default(),
            copies: Vec::new(),
            closed: Vec::new(),
            members_done: None,
            members_note: String::new(),
        });
    });
    assert_eq!(unused_default.level, Level::Well);
}

#[test]
fn of_two_memory_limits_the_higher_one_is_advised() {
    for (serving, standby, advised) in [(9, 10, 10), (10, 9, 10), (9, 0, 0), (0, 9, 0)] {
        assert_finds(
            &[Kind::Setting],
            &format!("`CONFIG SET maxmemory {advised}`"),
            |c| {
                c.leader().cells[0].0.settings = vec![format!("maxmemory={serving}")];
                c.standby().0.settings = vec![format!("maxmemory={standby}")];
            },
        );
    }
}

#[test]
fn unsafe_settings_and_failed_compactions_degrade() {
    assert_finds(&[Kind::Setting], "reaches n2", |c| {
        c.nodes[1].is_open_to_all = true
    });
    assert_finds(&[Kind::Setting], "maxmemory=1", |c| {
        c.standby().0.settings = vec!["maxmemory=1".to_owned()]
    });
    assert_finds(&[Kind::Setting], "Cell b: open.", |c| {
        c.standby()
            .0
            .details
            .warnings
            .push(Warning::about_setting("open"))
    });
    assert_finds(&[Kind::Setting], "Replay r: open.", |c| {
        c.nodes.iter_mut().for_each(|node| {
            node.vitals
                .replay_warnings
                .push(("r".to_owned(), Warning::about_setting("open")))
        });
    });
    assert_finds(
        &[Kind::CompactionFails, Kind::ReplicaDiffers],
        "growing: no server.",
        |c| {
            c.leader().compaction = Some(CompactionStatus {
                state: "failed".to_owned(),
                replay: "r".to_owned(),
                message: "no server. To mend it: Start it.".to_owned(),
                bytes_since_base: 0,
                failures: 1,
                differing: vec!["host:7201".to_owned()],
            });
        },
    );
}

#[test]
fn a_compaction_is_a_problem_if_it_can_not_work_but_not_if_it_was_interrupted() {
    let status = |state: &str, replay: &str, message: &str, failures| {
        let status = CompactionStatus {
            state: state.to_owned(),
            replay: replay.to_owned(),
            message: message.to_owned(),
            bytes_since_base: 0,
            failures,
            differing: Vec::new(),
        };
        move |c: &mut Cluster| c.leader().compaction = Some(status)
    };
    let fails = [Kind::CompactionFails];
    let with_obstacle = |state, replay| {
        move |c: &mut Cluster| {
            status(state, replay, "any words", 0)(c);
            c.vitals(1).compaction_obstacle = Some(Warning::new(Topic::Compaction, "OOM", "Wait."));
        }
    };
    assert_finds(
        &fails,
        "At replay r, a compaction would fail: OOM. Wait.",
        with_obstacle("failed", "r"),
    );
    assert_finds(
        &fails,
        "because a compaction would fail: OOM. Wait.",
        with_obstacle("idle", ""),
    );
    assert_eq!(after(with_obstacle("idle", "r")), Verdict::default());
    assert_finds(
        &fails,
        "no quorum. Run `redoubt compact`",
        status("failed", "r", "no quorum", 3),
    );
    assert_finds(&fails, "growing. Run", status("folding", "r", "begins", 3));
    for (state, message, failures) in [("failed", "no quorum", 2), ("folding", "begins", 1)] {
        assert_eq!(after(status(state, "r", message, failures)), Verdict::default());
    }
}

#[test]
fn a_failing_or_missing_archive_degrades() {
    fn report(c: &mut Cluster, state: &str) {
        let report = redoubt_client::ReplicaReport {
            address: "s3://backups".to_owned(),
            acked: Offset::ZERO,
            sent: Offset::ZERO,
            replid: ReplId::from_random([1; 20]),
            state: state.to_owned(),
            full_syncs: 0,
        };
        c.needs_archive = true;
        c.journal().writer.renewed_wall = WallTime::from_ms(200_000);
        for node in &mut c.nodes {
            node.replicas
                .push(("b".to_owned(), report.clone(), Duration::ZERO));
        }
    }
    assert_eq!(
        after(|c| c.needs_archive = true),
        Verdict::default(),
        "the cell has just begun to serve"
    );
    assert_eq!(after(|c| report(c, "archive with a gap")), Verdict::default());
    assert_finds(
        &[Kind::ArchiveFails],
        "b can't write the archive s3://backups",
        |c| report(c, "failing"),
    );
    assert_finds(&[Kind::ArchiveFails], "denied. Allow it.", |c| {
        report(c, "failing");
        let warning = Warning::new(Topic::Archive, "denied", "Allow it.");
        c.vitals(1).replay_warnings.push(("b".to_owned(), warning));
    });
    assert_finds(&[Kind::ArchiveFails], "No replay reports", |c| {
        report(c, "online")
    });
}

#[test]
fn an_upgrade_of_the_servers_shows_its_progress_and_its_next_step() {
    const OLD: &str = "redis 7.0.15, 16 databases";
    const NEW: &str = "redis 8.10.4, 16 databases";
    const FAULTY: &str = "redis 8.10.0, 16 databases";
    // Cell `a` serves.
    let upgraded = |servers: [&'static str; 3]| {
        move |c: &mut Cluster| {
            c.leader().cells.push(cell("c", 3));
            for ((cell, _), server) in c.leader().cells.iter_mut().zip(servers) {
                cell.server = server.to_owned();
                if (servers[0], server) == (NEW, OLD) {
                    cell.unfit = "its server is older".to_owned();
                }
            }
            let writer = &mut c.leader().description.as_mut().unwrap().writer;
            writer.session.as_mut().unwrap().server = servers[0].to_owned();
        }
    };
    for (servers, words) in [
        (
            [OLD, NEW, OLD],
            "1 of 3 cells: b. The master still runs redis 7.0.15. Upgrade the server of cell c next",
        ),
        (
            [OLD, NEW, NEW],
            "Run `redoubt failover`, and then upgrade the server of cell a. That handover is one-way.",
        ),
        (
            [OLD, FAULTY, OLD],
            "redis 8.10.4 mends that. Upgrade to that release instead",
        ),
        ([OLD, NEW, FAULTY], "Run `redoubt failover --accept-newer-server`"),
        (
            [NEW, NEW, OLD],
            "older servers: c. Upgrade the server of cell c next",
        ),
    ] {
        assert_finds(&[Kind::VersionsDiffer], words, upgraded(servers));
    }
    assert_eq!(after(upgraded([NEW; 3])).problems, []);
}

#[test]
fn the_rules_of_users_are_compared_only_between_servers_that_list_them_alike() {
    let has_other_users = |servers: [&str; 2], standbys_users: &str| {
        let verdict = after(|c| {
            let reports = servers.into_iter().zip(["app,default (1)", standbys_users]);
            for ((cell, _), (server, users)) in c.leader().cells.iter_mut().zip(reports) {
                cell.server = server.to_owned();
                cell.settings.push(format!("users={users}"));
            }
        });
        verdict
            .problems
            .iter()
            .any(|problem| problem.kind == Kind::Setting)
    };
    assert!(has_other_users(["valkey 9.1.0"; 2], "app,default (2)"));
    assert!(has_other_users(
        ["redis 7.2.4", "valkey 8.1.8"],
        "app,default (2)"
    ));
    for servers in [["valkey 8.1.8", "valkey 9.1.0"], ["valkey 9.1.0", "valkey 9.1.2"]] {
        assert!(!has_other_users(servers, "app,default (2)"));
        assert!(has_other_users(servers, "default (2)"));
    }
}

#[test]
fn each_kind_of_problem_is_one_sample() {
    let verdict = after(|c| (1..3).for_each(|node| c.nodes[node].disk.condition = "slow".to_owned()));
    let mut page = redoubt_metrics::Page::of("test");
    add_metrics(&mut page, [("orders", &verdict), ("carts", &Verdict::default())]);
    let text = page.into_text();
    let expected = [
        r#"test_verdict{journal="orders"} 1"#,
        r#"test_verdict{journal="carts"} 0"#,
        r#"test_problem{journal="orders",kind="disk"} 1"#,
    ];
    assert_eq!(
        Vec::from_iter(text.lines().filter(|line| !line.starts_with('#'))),
        expected
    );
}

#[test]
fn a_filling_or_full_disk_degrades_before_writes_wait() {
    let fill = |c: &mut Cluster| c.vitals(2).disk_full_in = Some(Duration::from_secs(600));
    assert_finds(&[Kind::DiskFilling], "n2 will be full in about 10 min", fill);
    assert_finds(&[Kind::Disk, Kind::Disk], "n2 is full", |c| {
        fill(c);
        (2..=3).for_each(|number| c.vitals(number).is_disk_full = true);
    });
}

#[test]
fn certificates_and_a_late_archive_have_their_own_kinds() {
    let expired = Warning::new(Topic::Certificate, "cert.pem has expired", "");
    assert_finds(&[Kind::NodeCertificate], "Node n3: a certificate", |c| {
        c.vitals(3).warnings.push(expired.clone())
    });
    assert_finds(&[Kind::Certificate, Kind::Certificate], "`redoubt certs`", |c| {
        c.standby().0.details.warnings.push(expired.clone());
        c.vitals(1)
            .replay_warnings
            .push(("r".to_owned(), expired.clone()));
    });
    let late = Warning::new(Topic::LateArchive, "it lacks writes", "Restart it.");
    assert_finds(&[Kind::ArchiveLate], "writes. Restart it.", |c| {
        c.vitals(1).replay_warnings.push(("r".to_owned(), late))
    });
}
