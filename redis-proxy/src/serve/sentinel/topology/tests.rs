//! Tests which events a subscriber receives when the states of the cells change. Each cell runs on a host with the cell's name. A cell uses
//! port 1 for clients, 2 for stale reads and 3 for the Sentinel. Its TLS ports are 11, 12 and 13. The Sentinel under test belongs to cell
//! `a`.

use super::super::events::between;
use super::*;
use crate::protocol::reply::id_of;
use redoubt_client::{Session, Upstream};
use redoubt_types::{CellDetails, Epoch, HolderId, Offset, WallTime};

fn cell(host: char) -> Cell {
    Cell {
        name: host.to_string(),
        holder: HolderId::new(host.into()).unwrap(),
        address: format!("{host}:1"),
        offset: Offset::new(99),
        unfit: String::new(),
        server: String::new(),
        settings: Vec::new(),
        sentinel: format!("{host}:3"),
        stale_reads: format!("{host}:2"),
        tls_address: format!("{host}:11"),
        tls_sentinel: format!("{host}:13"),
        tls_stale_reads: format!("{host}:12"),
        details: Default::default(),
        upstream: None,
    }
}

fn writer(epoch: u64, host: char) -> Writer {
    Writer {
        epoch: Epoch::new(epoch),
        holder: Some(cell(host).holder),
        holder_name: host.to_string(),
        lease: Duration::from_secs(1),
        released: false,
        session: Some(Session {
            epoch: Epoch::new(epoch).unwrap(),
            run_id: "1".repeat(40).parse().unwrap(),
            at: Offset::ZERO,
            server: String::new(),
        }),
        lease_remaining: Some(Duration::from_secs(1)),
        renewed_wall: WallTime::default(),
        holder_address: Some(cell(host).address),
        since: WallTime::default(),
    }
}

pub(in crate::serve::sentinel) struct History {
    pub(in crate::serve::sentinel) topology: Topology,
    pub(in crate::serve::sentinel) report: LeaderReport,
    pub(in crate::serve::sentinel) now: BootTime,
    ports: PortKind,
}

impl History {
    /// Cell `a` has served for a while, and `b` stands by.
    pub(in crate::serve::sentinel) fn new() -> History {
        let mut history = History {
            topology: Topology::new("a:3".to_owned()),
            report: LeaderReport {
                is_just_recovered: false,
                leader: NodeId::new(1).unwrap(),
                writer: writer(1, 'a'),
                cells: vec![(cell('a'), Duration::ZERO), (cell('b'), Duration::ZERO)],
                region: None,
            },
            now: BootTime::default(),
            ports: PortKind::Plain,
        };
        let first = [
            "+slave slave b:2 b 2 @ m a 1",
            "+sentinel sentinel ID b 3 @ m a 1",
        ];
        assert_eq!(history.poll(0), first);
        assert_eq!(history.poll(10), NOTHING);
        history
    }

    /// Makes cell `b` report as a read replica.
    pub(in crate::serve::sentinel) fn report_read_replica(&mut self, is_well: bool) {
        let mut details = CellDetails::default();
        (details.is_read_replica, details.is_well_read_replica) = (true, is_well);
        self.report.cells[1].0.details = details;
        self.report.cells[1].0.unfit = "any reason".to_owned();
    }

    fn events_after(
        &mut self,
        seconds: u64,
        change: impl FnOnce(&mut Topology, &LeaderReport, BootTime),
    ) -> Vec<String> {
        let old = self.topology.view(self.ports);
        self.now = self.now.plus(Duration::from_secs(seconds));
        change(&mut self.topology, &self.report, self.now);
        let new = self.topology.view(self.ports);
        let events = between("m", &old, &new);
        assert!(
            events.is_empty() || !old.has_same_states(&new),
            "subscribers would not wake"
        );
        let lines = events
            .iter()
            .map(|event| format!("{} {}", event.channel, event.message));
        lines.map(|line| line.replace(&id_of("b:3"), "ID")).collect()
    }

    pub(in crate::serve::sentinel) fn poll(&mut self, seconds: u64) -> Vec<String> {
        self.events_after(seconds, |topology, report, now| {
            topology.apply_report(report, now)
        })
    }

    pub(in crate::serve::sentinel) fn fail(&mut self, seconds: u64) -> Vec<String> {
        self.events_after(seconds, |topology, _, now| {
            topology.record_failed_poll("silence".to_owned(), now, now)
        })
    }

    fn push(&mut self, writer: Writer) -> Vec<String> {
        self.events_after(0, |topology, _, now| topology.set_writer(Some(&writer), now))
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn h26_a_new_sentinel_does_not_name_the_writer_from_before_a_recovery() {
    for is_just_recovered in [false, true] {
        let mut history = History::new();
        history.topology = Topology::new("b:3".to_owned());
        (history.report.writer.released, history.report.is_just_recovered) = (true, is_just_recovered);
        history.poll(1);
        assert_eq!(
            history.topology.view(PortKind::Plain).master.is_none(),
            is_just_recovered
        );
        history.push(writer(2, 'b'));
        assert_eq!(history.topology.view(PortKind::Plain).epoch, 2);
    }
}

#[test]
fn former_master_is_a_down_replica_until_it_catches_up() {
    let mut history = History::new();
    history.report.cells[0].0.upstream = Some(Upstream {
        address: "a:9".to_owned(),
        is_tls: false,
        network: Default::default(),
        cell_host: String::new(),
        is_master: true,
    });
    history.report.writer.released = true;
    assert_eq!(history.poll(1), NOTHING);
    history.report.writer = Writer {
        session: None,
        ..writer(2, 'b')
    };
    assert_eq!(history.poll(1), NOTHING);
    let switch = [
        "+switch-master m a 1 b 1",
        "+slave slave a:2 a 2 @ m b 1",
        "+sdown slave a:2 a 2 @ m b 1",
    ];
    assert_eq!(history.push(writer(2, 'b')), switch);
    history.report.writer = writer(1, 'a');
    assert_eq!(history.poll(0), NOTHING, "the poll is older than the push");
    history.report.writer = writer(2, 'b');
    assert_eq!(history.poll(1), NOTHING, "the last report is a master's");
    history.report.cells[0].0 = cell('a');
    assert_eq!(history.poll(1), ["-sdown slave a:2 a 2 @ m b 1"]);
}

#[test]
fn the_new_masters_port_for_reads_is_up_for_a_while_and_then_wakes_subscribers() {
    let mut history = History::new();
    history.report.writer = writer(2, 'b');
    history.poll(1);
    history.poll(lettuce::LISTED_FOR.as_secs() - 1);
    let before = history.topology.view(PortKind::Plain);
    assert_eq!(history.poll(1), NOTHING, "other libraries get no event");
    let after = history.topology.view(PortKind::Plain);
    assert!(!before.has_same_states(&after));
    let [before, after] = [before, after].map(|view| view.master_reads.unwrap());
    assert_eq!(before.address.to_string(), "b:2");
    assert!(!before.is_down() && after.is_down());
}

#[test]
fn a_switch_without_replicas_has_an_event_that_node_redis_subscribes_to() {
    let mut history = History::new();
    history.topology.replicas = Default::default();
    let events = [
        "+sdown master m a 1",
        "+odown master m a 1 #quorum 1/1",
        "+switch-master m a 1 b 1",
    ];
    assert_eq!(history.push(writer(2, 'b')), events);
}

#[test]
fn silent_cell_is_marked_down_and_forgotten_after_a_minute() {
    let mut history = History::new();
    let peers = ["slave b:2 b 2 @ m a 1", "sentinel ID b 3 @ m a 1"];
    history.report.cells[1].1 = REPORT_AGE_MAX;
    assert_eq!(history.poll(1), peers.map(|peer| format!("+sdown {peer}")));
    history.report.cells[1].1 = Duration::ZERO;
    assert_eq!(history.poll(1), peers.map(|peer| format!("-sdown {peer}")));
    history.report.cells.pop();
    assert_eq!(history.poll(59).len(), 2);
    assert_eq!(history.poll(1), NOTHING);
    let view = history.topology.view(PortKind::Plain);
    assert!(view.replicas.is_empty() && view.sentinels.is_empty());
}

#[test]
fn a_standby_is_up_only_while_it_is_fit_and_offers_its_port() {
    let unfit: fn(&mut Cell) = |cell| cell.unfit = Cell::LOADING.to_owned();
    for make_unavailable in [unfit, |cell| cell.stale_reads.clear()] {
        let mut history = History::new();
        // After a change of the leader, a cell keeps its old state only if it has not reported yet. A report that the cell is unavailable
        // takes effect at once.
        history.report.leader = NodeId::new(2).unwrap();
        let mut third = Cell {
            sentinel: String::new(),
            ..cell('c')
        };
        make_unavailable(&mut third);
        make_unavailable(&mut history.report.cells[1].0);
        history.report.cells.push((third, Duration::ZERO));
        assert_eq!(history.poll(1), ["+sdown slave b:2 b 2 @ m a 1"]);
        history.report.cells[1].0 = cell('b');
        assert_eq!(history.poll(1), ["-sdown slave b:2 b 2 @ m a 1"]);
    }
}

#[test]
fn a_read_replica_is_up_while_its_server_is_in_order() {
    let mut history = History::new();
    history.report_read_replica(true);
    assert_eq!(history.poll(1), NOTHING);
    history.report_read_replica(false);
    assert_eq!(history.poll(1), ["+sdown slave b:2 b 2 @ m a 1"]);
}

#[test]
fn lost_link_marks_its_cell_down_until_regained_or_expired() {
    let mut history = History::new();
    let port = Address::parse("b:3").unwrap();
    let events =
        |sign| ["slave b:2 b 2", "sentinel ID b 3"].map(|peer| format!("{sign}sdown {peer} @ m a 1"));
    assert_eq!(
        history.events_after(0, |topology, _, now| topology.lose_link(&port, now)),
        events('+')
    );
    assert_eq!(history.poll(1), NOTHING, "the cell's last report is still fresh");
    assert_eq!(
        history.events_after(0, |topology, _, _| topology.regain_link(&port)),
        events('-')
    );
    history.topology.lose_link(&port, history.now);
    assert_eq!(history.poll(6), events('-'), "the cell still reports");

    history.push(writer(2, 'b'));
    history.topology.lose_link(&port, history.now);
    let view = history.topology.view(PortKind::Plain);
    assert!(view.is_master_disconnected && !view.master.unwrap().is_down());
}

#[test]
fn an_election_publishes_nothing() {
    let mut history = History::new();
    assert_eq!([history.fail(1), history.fail(2)].concat(), NOTHING);
    assert_eq!(history.topology.view(PortKind::Plain).no_quorum, None);
    history.report.leader = NodeId::new(2).unwrap();
    history.report.cells.clear();
    assert_eq!([history.poll(1), history.poll(2)].concat(), NOTHING);
    assert_eq!(history.poll(1).len(), 2, "cell b has had time to report");
}

#[test]
fn the_master_is_objectively_down_while_the_leader_knows_no_cell_that_serves() {
    let released: fn(&mut Writer) = |writer| writer.released = true;
    for end in [released, |writer| writer.lease_remaining = Some(Duration::ZERO)] {
        let mut history = History::new();
        end(&mut history.report.writer);
        assert_eq!([history.poll(1), history.poll(2)].concat(), NOTHING);
        assert_eq!(
            history.poll(1),
            ["+sdown master m a 1", "+odown master m a 1 #quorum 1/1"]
        );
        assert_eq!(history.push(writer(1, 'a')), NOTHING, "the epoch is not new");
        assert_eq!(
            history.push(writer(2, 'a')),
            ["-sdown master m a 1", "-odown master m a 1"]
        );
    }
}

#[test]
fn a_new_sentinel_names_a_writer_that_has_stopped() {
    let mut history = History::new();
    history.topology = Topology::new("a:3".to_owned());
    history.report.writer.released = true;
    history.push(history.report.writer.clone());
    assert!(!history.topology.is_informed(PortKind::Plain));
    history.poll(0);
    assert!(
        PortKind::ALL
            .iter()
            .all(|ports| history.topology.is_informed(*ports))
    );
    assert_eq!(
        history.poll(3),
        ["+sdown master m a 1", "+odown master m a 1 #quorum 1/1"]
    );
    assert_eq!(history.push(writer(2, 'b'))[0], "+switch-master m a 1 b 1");
}

#[test]
fn a_new_sentinel_of_a_mirror_does_not_name_its_last_writer() {
    let mut history = History::new();
    history.topology = Topology::new("a:3".to_owned());
    history.report.writer.released = true;
    history.report.region.get_or_insert_default().own.role = RegionRole::Mirror;
    history.poll(0);
    assert_eq!(history.topology.view(PortKind::Plain).master, None);
}

#[test]
fn a_cell_that_reaches_no_quorum_calls_the_master_only_subjectively_down() {
    let mut history = History::new();
    let instances = ["master m a 1", "slave b:2 b 2 @ m a 1"];
    assert_eq!(history.fail(1), NOTHING);
    assert_eq!(
        history.fail(3),
        instances.map(|instance| format!("+sdown {instance}"))
    );
    assert_eq!(
        history.poll(1),
        instances.map(|instance| format!("-sdown {instance}"))
    );
}

#[test]
fn tls_client_sees_only_tls_ports() {
    let mut history = History::new();
    history.ports = PortKind::Tls;
    history.report.cells[1].0.tls_address = "b:21".to_owned();
    history.report.cells[1].1 = REPORT_AGE_MAX;
    let down = [
        "+sdown slave b:12 b 12 @ m a 11",
        "+sdown sentinel ID b 13 @ m a 11",
    ];
    assert_eq!(history.poll(1), down);
    assert_eq!(history.push(writer(2, 'b'))[0], "+switch-master m a 11 b 21");

    history.report.writer = writer(3, 'c');
    history.poll(1);
    assert_eq!(
        history.topology.view(PortKind::Tls).master,
        None,
        "cell c has not reported"
    );
    history.report.cells.push((cell('c'), Duration::ZERO));
    history.poll(1);
    let master = history.topology.view(PortKind::Tls).master.unwrap();
    assert_eq!(master.address.host_and_port(), "c 11");
}

#[test]
fn plain_client_does_not_see_a_tls_only_cell() {
    let mut history = History::new();
    let third = Cell {
        sentinel: String::new(),
        stale_reads: String::new(),
        ..cell('c')
    };
    history.report.cells.push((third, Duration::ZERO));
    assert_eq!(history.poll(1), NOTHING);
    let view = history.topology.view(PortKind::Tls);
    assert_eq!((view.replicas.len(), view.sentinels.len()), (2, 2));
    let links = history.topology.sentinel_ports();
    let links: Vec<_> = links.iter().map(|(port, _)| port.host_and_port()).collect();
    assert_eq!(links, ["b 3", "c 13"]);
}

#[test]
fn the_addresses_of_a_deleted_journal_are_forgotten() {
    let mut history = History::new();
    history.topology.set_writer(None, history.now);
    assert_eq!(history.topology.view(PortKind::Plain), View::default());
}

#[test]
fn a_region_without_a_quorum_names_the_promoted_master_while_a_node_reports_it() {
    let mut history = History::new();
    let remote = RegionMaster::new(
        Epoch::FIRST,
        "2".repeat(40).parse().unwrap(),
        "z:1".to_owned(),
        String::new(),
    );
    let since = history.now;
    let mut after = |seconds, is_reported| {
        history.events_after(seconds, |topology, _, now| match is_reported {
            true => topology.record_unconfirmed_master(&remote, now),
            false => topology.record_failed_poll(String::new(), since, now),
        })
    };
    assert_eq!(after(0, true), NOTHING);
    assert!(after(4, false).contains(&"+sdown master m a 1".to_owned()));
    assert!(after(0, true).contains(&"+switch-master m a 1 z 1".to_owned()));
    assert_eq!(after(10, false), NOTHING);
    assert_eq!(after(10, false), ["+sdown master m z 1"]);
}

#[test]
fn the_replicas_of_a_lagging_mirror_are_down() {
    let mut history = History::new();
    for (seconds, event) in [
        (6, "+sdown slave b:2 b 2 @ m a 1"),
        (1, "-sdown slave b:2 b 2 @ m a 1"),
    ] {
        let region = history.report.region.get_or_insert_default();
        region.own.lag = Some(Duration::from_secs(seconds));
        assert_eq!(history.poll(1), [event]);
    }
}

#[test]
fn a_mirror_lists_the_sources_sentinel_and_sees_that_region_end() {
    fn region(history: &mut History) -> &mut RegionStatus {
        history.report.region.get_or_insert_default()
    }
    let up = |history: &History| {
        PortKind::ALL.map(|ports| {
            let listed = history
                .topology
                .view(ports)
                .sentinels
                .into_iter()
                .filter(|it| !it.is_down());
            Vec::from_iter(listed.map(|it| it.address.to_string())).join(" ")
        })
    };
    let (mut history, far, session) = (History::new(), cell('x'), writer(2, 'x').session.unwrap());
    history.report.writer.released = true;
    let source = region(&mut history).remote.get_or_insert_default();
    source.partner = Some(redoubt_types::ClusterId::new([1; 16]));
    source.master = Some(RegionMaster::new(
        session.epoch,
        session.run_id,
        far.address.clone(),
        far.tls_address,
    ));
    source.sentinels = vec![RegionSentinel::new(far.address, far.sentinel, far.tls_sentinel)];
    history.poll(1);
    assert_eq!(up(&history), ["b:3 x:3", "b:13 x:13"]);

    history
        .topology
        .lose_link(&Address::parse("x:3").unwrap(), history.now);
    assert!(history.topology.view(PortKind::Plain).is_master_disconnected);
    region(&mut history).silence = LOST_LINK_AGE_MAX;
    assert!(
        history
            .poll(LOST_LINK_AGE_MAX.as_secs())
            .contains(&"+sdown master m x 1".to_owned())
    );
    assert_eq!(up(&history), ["b:3", "b:13"]);

    // The source returns, and has missed a promotion.
    let status = region(&mut history);
    (status.own.rank, status.silence) = (2, Duration::ZERO);
    history.poll(1);
    assert_eq!(up(&history), ["b:3", "b:13"]);
    region(&mut history).remote.as_mut().unwrap().role = RegionRole::Fenced;
    history.poll(1);
    assert_eq!(up(&history), ["b:3 x:3", "b:13 x:13"]);
}
