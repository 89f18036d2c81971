use super::*;

const SERVER: &str = "127.0.0.1:7201";

/// Returns the server of the cell on `host`.
fn upstream(host: &str, address: &str, is_master: bool) -> Upstream {
    Upstream {
        address: address.to_owned(),
        is_tls: false,
        network: host.to_owned(),
        cell_host: host.to_owned(),
        is_master,
    }
}

fn servers<'a>(network: &'a str, own: &[(&str, bool)], upstreams: &[Upstream]) -> KnownServers<'a> {
    let own = own.iter().map(|&(address, showed_password)| Follower {
        address: address.to_owned(),
        is_online: true,
        showed_password,
    });
    KnownServers {
        network,
        own_replicas: own.collect(),
        upstreams: upstreams.to_vec(),
    }
}

/// Lists the candidates, each with `+` if it gets the password.
fn order(servers: &KnownServers<'_>, others: &[&str]) -> Vec<String> {
    let others: Vec<_> = others.iter().map(|&other| other.to_owned()).collect();
    let format_candidate = |c: Candidate| format!("{c}{}", if c.is_trusted { "+" } else { "" });
    servers
        .candidates(&others)
        .into_iter()
        .map(format_candidate)
        .collect()
}

#[test]
fn h28_only_configured_addresses_and_authenticated_replicas_get_the_password() {
    let cells = [
        upstream("a", "127.0.0.1:7209", true),
        upstream("b", SERVER, false),
    ];
    let own = [
        ("127.0.0.1:7209", false),
        ("b:7201", false),
        ("c:1", true),
        (SERVER, false),
    ];
    assert_eq!(
        order(&servers("b", &own, &cells), &[]),
        [
            "replica c:1+",
            "replica 127.0.0.1:7201+",
            "replica 127.0.0.1:7209",
            "replica b:7201"
        ]
    );
    let others = ["b:1", "b:7201", SERVER];
    assert_eq!(
        order(&servers("a host without a cell", &[], &cells), &others),
        ["replica b:7201+", "replica b:1", "replica 127.0.0.1:7201"]
    );
    assert_eq!(
        order(&servers("a", &[], &cells), &["b:7201"]),
        ["replica b:7201", "master 127.0.0.1:7209+"]
    );
}

#[test]
fn the_masters_replay_compacts_while_the_standby_is_down() {
    let cells = [upstream("a", SERVER, true)];
    assert_eq!(servers("a", &[], &cells).load(false), 0);
    assert_eq!(servers("b", &[], &cells).load(false), LAST_RESORT_LOAD);
    assert_eq!(order(&servers("b", &[], &cells), &[]), [""; 0]);
    assert_eq!(
        servers("b", &[], &[upstream("a", "redis-a:7201", true)]).load(false),
        0
    );
}

#[test]
fn h19_the_master_is_never_taken_for_a_replica_that_may_be_reloaded() {
    let cells = [upstream("a", SERVER, true), upstream("b", SERVER, false)];
    let found = servers("a", &[], &cells).candidates(&[SERVER.to_owned()]);
    assert!(
        matches!(
                    &found[..],
                    [Candidate {
                        is_master: true,
                        links,
        ..
        }] if links.is_empty()
                ),
        "{found:?}"
    );
}

#[test]
fn h19_a_standby_that_is_read_through_a_socket_is_reloaded_under_its_announced_address() {
    let cells = [upstream("b", "unix:/run/redis", false)];
    let own = [(SERVER, false), ("10.0.0.9:7202", false)];
    let found = servers("b", &own, &cells).candidates(&[]);
    assert_eq!(found[2].address, "unix:/run/redis");
    assert_eq!(found[2].links, own.map(|(address, _)| address));

    let cells = [upstream("b", "localhost:7202", false)];
    assert_eq!(
        servers("b", &own, &cells).candidates(&[])[2].links,
        ["10.0.0.9:7202"]
    );

    let cells = [upstream("c", "10.0.0.2:7202", false)];
    let found = &servers("b", &own, &cells).candidates(&[])[2];
    assert_eq!(found.links, ["10.0.0.9:7202", "10.0.0.2:7202"]);
    assert_eq!(found.own_links, ["10.0.0.9:7202"]);
}
