//! The expected replies have the forms of Redis 7.0 and 8.8, and of Valkey 9.1. In them, `|` stands for CR LF, and `<a:1>` for a node's id.

use super::{cluster, replication};
use crate::cell::shard::bus::STAND_IN;
use crate::cell::shard::routes::Routes;
use crate::cell::shard::routes::health::Addresses;
use crate::cell::shard::routes::health::tests::{at, live, report};
use crate::cell::shard::routes::tests::{begin, change, no_shards};
use crate::protocol::cluster_commands::marked;
use crate::protocol::port_kind::PortKind;
use crate::protocol::port_kind::PortKind::{Plain, Tls};
use crate::protocol::reply::id_of;
use bytes::Bytes;
use redoubt_resp::request::RequestHead;
use redoubt_shards::{Change, SLOT_COUNT};

const SERVER_SLOTS: &str = "*1|*3|:0|:16383|*4|$1|x|:9|$1|y|*0|";
const SERVER_SHARDS: &str = "*1|%2|$5|slots|*0|$5|nodes|*0|";
const SERVER_INFO: &str = "cluster_state:ok|cluster_slots_assigned:1|cluster_slots_ok:1|cluster_slots_fail:0|cluster_nodes_fail:0|\
                           cluster_voting_nodes_fail:0|cluster_known_nodes:2|cluster_size:1|cluster_my_epoch:9|other:5|";
const REPLICA_INFO: &str = "# Replication|role:slave|master_host:replay|master_port:9|master_link_status:up|\
                            master_last_io_seconds_ago:1|slave_priority:100|connected_slaves:0|";

/// Returns the routes of the cell at `own`. The first shard has the master `a` with a TLS port, the standby `b`, the loading `c` and the dead
/// `d`. The second shard has only the dead master `e`.
fn dataset(own: &str) -> Routes {
    let mut routes = no_shards(own);
    if own == "a:1" {
        routes.own_addresses = Addresses {
            plain: "a:1".into(),
            tls: "a:2".into(),
        };
        (routes.server.id, routes.server.shard_id) = ("server".into(), Some("its-shard".into()));
    }
    for (number, slots, master) in [(1, 0..10, "a:2"), (2, 10..SLOT_COUNT, "e:1")] {
        change(&mut routes, number, Change::Create(slots.collect()));
        begin(&mut routes, number, 1, master);
    }
    let mut cells = vec![
        report("a:1", "a:2", 50, 0),
        report("b:1", "", 40, 1),
        report("c:1", "", 0, 0),
        report("d:1", "", 30, 9),
    ];
    cells[2].is_loading = true;
    let second = live(2, Some(false), vec![report("e:1", "", 7, 9)]);
    routes.update_health(&[live(1, Some(true), cells), second], at(0));
    routes
}

/// Makes the first shard go down too.
fn lose_leaders(routes: &mut Routes) {
    routes.update_health(&[], at(1));
    routes.update_health(&[], at(5));
}

fn wire(text: &str) -> String {
    let mut text = text.replace('|', "\r\n");
    for (shard, cell) in [(1, "a:2"), (1, "b:1"), (1, "c:1"), (1, "d:1"), (2, "e:1")] {
        text = text.replace(&format!("<{cell}>"), &id_of(&format!("d-{shard} {cell}")));
    }
    text
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{}\r\n", wire(text).len(), wire(text))
}

fn verbatim(text: &str) -> String {
    format!("={}\r\ntxt:{}\r\n", wire(text).len() + 4, wire(text))
}

fn head(command: &str) -> RequestHead {
    RequestHead::whole(&Bytes::from(wire(&format!("{command}|")))).unwrap()
}

fn text(reply: Option<Vec<u8>>) -> Option<String> {
    reply.map(|reply| String::from_utf8(reply).unwrap())
}

fn describe(routes: &Routes, frame: &str, port: PortKind) -> Option<String> {
    text(cluster::describe(wire(frame).as_bytes(), routes, port))
}

fn answer(routes: &Routes, command: &str, frame: &str) -> Option<String> {
    text(cluster::answer(
        &head(command),
        wire(frame).as_bytes(),
        routes,
        Plain,
    ))
}

fn replication_of(routes: &Routes, frame: &str) -> Option<String> {
    text(replication::describe(wire(frame).as_bytes(), routes, Plain))
}

#[test]
fn nodes_shows_each_cell_with_its_role_and_health() {
    let lines = |a: &str, b: &str| {
        format!(
            "<a:2> {a}master - 0 0 1 connected 0-9\n<b:1> b:1@0 {b}slave <a:2> 0 0 1 connected\n\
             <c:1> c:1@0 slave <a:2> 0 0 1 connected\n<d:1> d:1@0 slave,fail <a:2> 0 0 1 disconnected\n\
             <e:1> e:1@0 master,fail - 0 0 1 disconnected 10-16383\n"
        )
    };
    let server = bulk("server :9@9 myself,master - 0 0 1 connected\n");
    let at_master = describe(&dataset("a:1"), &server, Tls);
    assert_eq!(at_master, Some(bulk(&lines("a:2@0 myself,", ""))));
    let at_standby = answer(&dataset("b:1"), "cluster NODES", &verbatim("any"));
    assert_eq!(at_standby, Some(verbatim(&lines("a:1@0 ", "myself,"))));
}

#[test]
fn slots_names_the_clients_kind_of_port_and_only_replicas_that_serve() {
    for (port, number, map) in [(Plain, 1, "*0"), (Tls, 2, "%0")] {
        let expected = format!(
            "*2|*5|:0|:9|*4|$1|a|:{number}|$40|<a:2>|{map}|*4|$1|b|:1|$40|<b:1>|{map}|*4|$1|c|:1|$40|<c:1>|{map}|\
             *3|:10|:16383|*4|$1|e|:1|$40|<e:1>|{map}|"
        );
        let server = SERVER_SLOTS.replace("*0", map);
        assert_eq!(describe(&dataset("a:1"), &server, port), Some(wire(&expected)));
    }
}

#[test]
fn shards_shows_both_ports_and_each_nodes_offset_and_health() {
    let node = |cell: &str, tls: &str, role: &str, offset: u8, health: &str| {
        let (count, host) = (7 + usize::from(!tls.is_empty()), &cell[..1]);
        let (role, health) = (bulk(role), bulk(health));
        format!(
            "%{count}|$2|id|$40|<{cell}>|$4|port|:1|{tls}$2|ip|$1|{host}|$8|endpoint|$1|{host}|$4|role|{role}\
             $18|replication-offset|:{offset}|$6|health|{health}"
        )
    };
    let expected = [
        "*2|%2|$5|slots|*2|:0|:9|$5|nodes|*4|".to_owned(),
        node("a:2", "$8|tls-port|:2|", "master", 50, "online"),
        node("b:1", "", "replica", 40, "online"),
        node("c:1", "", "replica", 0, "loading"),
        node("d:1", "", "replica", 30, "fail"),
        "%2|$5|slots|*2|:10|:16383|$5|nodes|*1|".to_owned(),
        node("e:1", "", "master", 7, "fail"),
    ];
    let expected = Some(wire(&expected.concat()));
    assert_eq!(describe(&dataset("a:1"), SERVER_SHARDS, Tls), expected);
    assert_eq!(answer(&dataset("b:1"), "CLUSTER SHARDS", SERVER_SHARDS), expected);
    let with_ids = describe(&dataset("a:1"), "*1|*4|$5|nodes|*0|$2|id|$1|x|", Tls).unwrap();
    assert!(
        with_ids.ends_with(&(bulk("id") + &bulk(&id_of("d-2")))),
        "{with_ids}"
    );
}

#[test]
fn info_counts_failures_and_fails_only_when_no_shard_serves() {
    let expected = |state: &str, ok: u16, nodes: u8, masters: u8| {
        Some(bulk(&format!(
            "cluster_state:{state}|cluster_slots_assigned:16384|cluster_slots_ok:{ok}|cluster_slots_fail:{}|cluster_nodes_fail:{nodes}|\
             cluster_voting_nodes_fail:{masters}|cluster_known_nodes:5|cluster_size:2|cluster_my_epoch:1|other:5|",
            SLOT_COUNT - ok
        )))
    };
    let (mut routes, server) = (dataset("b:1"), bulk(SERVER_INFO));
    assert_eq!(describe(&dataset("a:1"), &server, Tls), expected("ok", 10, 2, 1));
    lose_leaders(&mut routes);
    assert_eq!(
        answer(&routes, "CLUSTER INFO", &server),
        expected("fail", 0, 3, 2)
    );
}

#[test]
fn questions_about_one_node_get_the_same_answer_at_a_master_and_a_standby() {
    let (master, standby) = (dataset("a:1"), dataset("b:1"));
    for (command, expected) in [
        ("COUNT-FAILURE-REPORTS <a:2>", ":0|"),
        ("COUNT-FAILURE-REPORTS <d:1>", ":1|"),
        ("COUNT-FAILURE-REPORTS x", "-ERR Unknown node x|"),
        ("REPLICAS <e:1>", "*0|"),
        ("SLAVES <b:1>", "-ERR The specified node is not a master|"),
        ("REPLICAS x", "-ERR Unknown node x|"),
    ] {
        let command = format!("CLUSTER {command}");
        let sent = marked(&head(&command)).unwrap_or(head(&command).args);
        let server = format!("-ERR Unknown node {}|", sent[2].escape_ascii());
        assert_eq!(
            describe(&master, &server, Plain),
            Some(wire(expected)),
            "{command}"
        );
        // The second frame comes from the master's proxy.
        for frame in [server.as_str(), expected] {
            assert_eq!(
                answer(&standby, &command, frame),
                Some(wire(expected)),
                "{command}"
            );
        }
    }
    let replicas = answer(&standby, "CLUSTER REPLICAS <a:2>", "*0|").unwrap();
    let first = bulk("<b:1> b:1@0 myself,slave <a:2> 0 0 1 connected");
    assert!(replicas.starts_with(&format!("*3\r\n{first}")), "{replicas}");
}

#[test]
fn the_servers_own_ids_and_links_are_hidden() {
    let (master, standby) = (dataset("a:1"), dataset("b:1"));
    assert_eq!(describe(&master, &bulk("server"), Plain), Some(bulk("<a:2>")));
    assert_eq!(
        answer(&standby, "CLUSTER MYID", &bulk("<a:2>")),
        Some(bulk("<b:1>"))
    );
    let links = format!("*1|%2|$4|node|$40|{STAND_IN}|$21|send-buffer-allocated|:0|");
    for (command, server, expected) in [
        ("CLUSTER MYSHARDID", bulk("its-shard"), bulk(&id_of("d-1"))),
        ("CLUSTER LINKS", links, wire("*0|")),
    ] {
        assert_eq!(describe(&master, &server, Plain).as_ref(), Some(&expected));
        assert_eq!(answer(&standby, command, &server), Some(expected));
    }
}

#[test]
fn refusals_and_data_stay_as_they_are() {
    let routes = dataset("a:1");
    for frame in ["-NOAUTH Authentication required.|", "-NOPERM no|", "+QUEUED|"] {
        assert_eq!(answer(&routes, "CLUSTER REPLICAS <a:2>", frame), None);
        assert_eq!(answer(&routes, "CLUSTER MYID", frame), None);
    }
    assert_eq!(answer(&routes, "CLUSTER KEYSLOT k", ":1|"), None);
    assert_eq!(answer(&routes, "GET slots", SERVER_SLOTS), None);
    let list = wire("*3|$6|master|$1|1|$1|2|");
    for frame in [
        bulk(""),
        bulk(STAND_IN),
        bulk("role:master|connected_slaves:0|"),
        list,
        wire("*0|"),
    ] {
        assert_eq!(describe(&routes, &frame, Plain), None, "{frame}");
        assert_eq!(replication_of(&routes, &frame), None, "{frame}");
    }
}

#[test]
fn this_cell_is_always_listed_and_never_flagged() {
    let nodes = |routes: &Routes| answer(routes, "CLUSTER NODES", &bulk("any")).unwrap();
    let mut routes = no_shards("b:1");
    assert_eq!(
        nodes(&routes),
        bulk("<b:1> b:1@0 myself,slave - 0 0 0 connected\n")
    );
    change(&mut routes, 1, Change::Create(Default::default()));
    begin(&mut routes, 1, 1, "b:1");
    change(&mut routes, 1, Change::Retire);
    routes.is_gone = true;
    assert_eq!(
        nodes(&routes),
        bulk("<b:1> b:1@0 myself,master - 0 0 1 connected\n")
    );
    assert!(nodes(&dataset("d:1")).contains(&wire("myself,slave <a:2> 0 0 1 connected\n")));
}

#[test]
fn a_former_master_is_a_replica_as_soon_as_the_record_names_its_successor() {
    let mut routes = dataset("c:1");
    lose_leaders(&mut routes);
    begin(&mut routes, 1, 2, "b:1");
    let nodes = answer(&routes, "CLUSTER NODES", &bulk("any")).unwrap();
    let lines = "<b:1> b:1@0 master - 0 0 1 connected 0-9\n<a:2> a:1@0 slave <b:1> 0 0 1 connected\n";
    assert!(nodes.contains(&wire(lines)), "{nodes}");
}

#[test]
fn a_master_lists_its_standbys_after_the_servers_own_replicas() {
    let mut routes = dataset("a:1");
    routes.server.replica_fields = ",type=replica";
    assert_eq!(
        replication_of(&routes, "*3|$6|master|:55|*1|*3|$1|x|$1|9|$1|3|"),
        Some(wire("*3|$6|master|:55|*2|*3|$1|x|$1|9|$1|3|*3|$1|b|$1|1|$2|40|"))
    );
    let info = |count: u8, standbys: &str| {
        verbatim(&format!(
            "# Replication|role:master|connected_slaves:{count}|slave0:ip=x|{standbys}master_repl_offset:55|"
        ))
    };
    let standbys = "slave1:ip=b,port=1,state=online,offset=40,lag=1,type=replica|\
                    slave2:ip=c,port=1,state=send_bulk,offset=0,lag=0,type=replica|";
    assert_eq!(replication_of(&routes, &info(1, "")), Some(info(3, standbys)));
}

#[test]
fn a_standby_names_its_master_and_has_a_link_only_while_that_serves() {
    let (mut routes, role) = (dataset("b:1"), "*5|$5|slave|$6|replay|:9|$9|connected|:40|");
    let down = Some(wire("*5|$5|slave|$1|a|:1|$7|connect|:-1|"));
    let linked = REPLICA_INFO.replace("replay|master_port:9", "a|master_port:1");
    assert_eq!(
        replication_of(&routes, role),
        Some(wire("*5|$5|slave|$1|a|:1|$9|connected|:40|"))
    );
    assert_eq!(replication_of(&routes, &bulk(REPLICA_INFO)), Some(bulk(&linked)));

    // The server is not demoted yet.
    assert_eq!(replication_of(&routes, "*3|$6|master|:0|*0|"), down);
    let info = replication_of(&routes, &bulk("# Replication|role:master|connected_slaves:0|")).unwrap();
    let expected = wire("role:slave|master_host:a|master_port:1|master_link_status:down|");
    assert!(info.contains(&expected), "{info}");

    lose_leaders(&mut routes);
    let unlinked = linked.replace(":up", ":down");
    let unlinked = unlinked.replace("ago:1|", "ago:-1|master_link_down_since_seconds:0|");
    assert_eq!(replication_of(&routes, role), down);
    assert_eq!(
        replication_of(&routes, &bulk(REPLICA_INFO)),
        Some(bulk(&unlinked))
    );
}
