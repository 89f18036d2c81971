//! Runs shards with TLS on every port between hosts, and with a proxy's user that has only the rights of the manual.

use redoubt_client::{Client, Freshness};
use redoubt_env::Env;
use redoubt_tests::sharded::{CellOptions, ShardCell};
use redoubt_tests::{DevCluster, Options, RawClient, client_config, free_port, wait_for_log};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const RIGHTS: &str =
    "+info +client|info +client|kill +client|unblock +config|get +config|set +command +replconf +psync +ping";

fn rights_of_the_manual() -> &'static str {
    let mut spans = include_str!("../../../docs/setup/shards.md").split('`');
    spans.find(|span| span.starts_with("+cluster")).unwrap()
}

#[tokio::test]
async fn slots_move_over_the_peer_port_and_readers_get_no_secret() {
    let cluster = DevCluster::start(Options::default().tls(true).replicas(0)).await;
    let admin = async |line: &str| {
        let line = format!("{line} --endpoints {}", cluster.endpoints().join(","));
        let (code, _, errors) = redoubt_tests::redoubt_with_env(
            &cluster.certificate("admin").variables(),
            &Vec::from_iter(line.split(' ')),
        )
        .await;
        assert_eq!(code, 0, "{line}: {errors}");
    };
    admin("shards create data --shards 1").await;
    admin("shards add data --shards 2 --no-rebalance --yes").await;
    let options = CellOptions::default()
        .flags(
            "server",
            &format!(
                "--maxmemory 1gb --user redoubt on >secret {RIGHTS} {}",
                rights_of_the_manual()
            ),
        )
        .flags("proxy", "--upstream-user redoubt");
    let (tls, mut cells) = (cluster.certificate("cell"), Vec::new());
    for journal in ["data-1", "data-2"] {
        let (mut cell, plain_port) = (
            ShardCell::new(&cluster.endpoints().join(","), journal, journal, &options),
            free_port(),
        );
        cell.replay.env.extend(tls.variables());
        cell.proxy.env.extend(tls.variables());
        cell.proxy
            .env
            .push(("REDOUBT_UPSTREAM_PASSWORD", "secret".to_owned()));
        // Nothing listens at the advertised address.
        for (flag, port) in [
            ("--advertise", plain_port),
            ("--peer-listen", free_port()),
            ("--tls-listen", free_port()),
        ] {
            cell.proxy.set_flag(flag, format!("127.0.0.1:{port}"));
        }
        for (flag, file) in [("--tls-cert", &tls.cluster_cert), ("--tls-key", &tls.cluster_key)] {
            cell.proxy.set_flag(flag, file.as_ref().unwrap().display());
        }
        cell.start().await;
        wait_for_log("serving epoch", SOON, || cell.proxy.log()).await;
        cells.push((RawClient::connect(cell.port).await, plain_port, cell));
    }
    let [(source, ..), (target, plain_port, _)] = &mut cells[..] else {
        unreachable!()
    };
    let library = b"#!lua name=l\nredis.register_function('read', function(keys) return redis.call('get', keys[1]) end)";
    source
        .exchange(&[b"FUNCTION", b"LOAD", library], "$1\r\nl\r\n", SOON)
        .await;
    source.exchange(&[b"SET", b"b", b"v"], "+OK\r\n", SOON).await;
    admin("shards move data --slots 3300 --to data-2 --yes").await;
    source
        .exchange(
            &[b"GET", b"b"],
            &format!("-MOVED 3300 127.0.0.1:{plain_port}\r\n"),
            SOON,
        )
        .await;
    target
        .exchange(&[b"FCALL", b"read", b"1", b"b"], "$1\r\nv\r\n", SOON)
        .await;

    cluster
        .redoubt(&[
            "certs",
            cluster.dir.join("tls").to_str().unwrap(),
            "--reader",
            "reporting",
        ])
        .await;
    for (owner, secret_len) in [("cell", 64), ("reporting", 0)] {
        let net = cluster.certificate(owner).net(&Env::real()).unwrap().unwrap();
        let env = Env::real().with_net_to_nodes(std::sync::Arc::new(net));
        let client = Client::new(env, client_config(cluster.endpoints(), "data-1"));
        let record = client
            .slot_map(Freshness::AllConfirmed, SOON)
            .await
            .unwrap()
            .shards
            .remove(0)
            .record;
        assert_eq!(record.master.unwrap().secret.len(), secret_len);
        let assign = redoubt_shards::Change::Assign(redoubt_shards::Slots::all(), 9);
        assert!(
            client
                .change_shard(None, record.revision, &assign, Duration::from_millis(500))
                .await
                .is_err()
        );
    }
}
