//! Adopts a stock Redis Cluster.

use super::{SLOTS, SOON, assert_refused, run};
use redoubt_env::planted::patience;
use redoubt_tests::sharded::{CellOptions, ClusterClient, Sharded, StockCluster, key_in_slot};
use redoubt_tests::{
    Server, assert_catches, assert_contains, config_set, connect, ensure, eventually, exec, on_path, query,
    stock_server, succeeded, try_exec, words_of,
};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The members that clients have added to one set per slot.
#[derive(Default)]
struct Load {
    sent: u64,
    acknowledged: Vec<(u16, u64)>,
}

impl Load {
    /// Writes to `slots` until `step` is done. Returns the number of errors.
    async fn during(&mut self, mut client: ClusterClient, slots: &[u16], step: impl Future) -> usize {
        let mut errors = 0;
        let write = async {
            for slot in slots.iter().cycle() {
                self.sent += 1;
                match client
                    .try_query(("SADD", key_in_slot(*slot, "set"), self.sent))
                    .await
                {
                    Ok(()) => self.acknowledged.push((*slot, self.sent)),
                    Err(_) => errors += 1,
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            biased;
            _ = step => {}
            () = write => {}
        }
        errors
    }
}

#[tokio::test]
async fn s17_a_cluster_is_adopted_under_load_and_its_servers_lose_their_slots() {
    let options = CellOptions::default();
    let (stock, mut dataset) = tokio::join!(
        StockCluster::start(2, 0, &options),
        Sharded::start(0, 0, options.clone())
    );
    // The second master stays idle during its adoption, and has never had a replica.
    let mut load = Load::default();
    stock
        .client()
        .exec(("SADD", key_in_slot(SLOTS[2], "set"), 0))
        .await;
    load.acknowledged.push((SLOTS[2], 0));
    for shard in 1..=2 {
        let user = words_of("ACL SETUSER app on >secret +ping");
        exec(&mut connect(stock.ports[shard - 1]).await, user).await;
        dataset.add_cell(shard).start_before(stock.ports[shard - 1]);
    }
    let adopt = format!(
        "shards adopt data 127.0.0.1:{} --dir {}",
        stock.ports[1],
        dataset.nodes.dir().display()
    );
    assert_eq!(
        load.during(stock.client(), &SLOTS[..2], run(&dataset, &adopt))
            .await,
        0
    );
    run(&dataset, &adopt).await;

    dataset.wait_until_serving().await;
    assert_eq!(
        load.during(dataset.client(), &SLOTS, dataset.start_cells(1..=2, 1))
            .await,
        0
    );
    let hand_over = async {
        tokio::join!(
            dataset.nodes.hand_over("data-1", None),
            dataset.nodes.hand_over("data-2", None)
        )
    };
    // A handover closes the clients' connections, so some writes fail.
    load.during(dataset.client(), &SLOTS, hand_over).await;
    for (port, slot) in stock.ports.iter().zip(&SLOTS[1..]) {
        wait_until_refusing(*port, *slot).await;
    }
    dataset.cells.drain(..2);
    drop(stock);

    dataset.wait_until_serving().await;
    for cell in &dataset.cells {
        exec(&mut connect(cell.port).await, ("AUTH", "app", "secret")).await;
    }
    assert_eq!(
        load.during(dataset.client(), &SLOTS, dataset.move_slots(1, 2, "0-99"))
            .await,
        0
    );
    for slot in SLOTS {
        let members: BTreeSet<u64> = dataset
            .client()
            .query(("SMEMBERS", key_in_slot(slot, "set")))
            .await;
        let written = BTreeSet::from_iter(
            load.acknowledged
                .iter()
                .filter(|(of, _)| *of == slot)
                .map(|(_, member)| *member),
        );
        assert!(written.len() > 1);
        assert_eq!(&written - &members, BTreeSet::new(), "lost in slot {slot}");
    }
}

#[tokio::test]
async fn s17_an_adopted_server_loses_its_slots_to_a_later_version() {
    let (stock, mut dataset) = adopted(1, CellOptions::default()).await;
    stock.client().exec(("SET", "b", 1)).await;
    dataset.client().exec(("GET", "b")).await;
    dataset.cell(1, 1).proxy.stop().await;
    dataset.options = CellOptions::default().server(stock_server("valkey-9.1.2"));
    dataset.start_cells([1], 1).await;
    assert_eq!(dataset.client().query::<u64>(("INCR", "b")).await, 2);
    dataset.cell(1, 1).proxy.start();
    wait_until_refusing(stock.ports[0], 0).await;
}

async fn start_both(masters: usize, options: CellOptions) -> (StockCluster, Sharded) {
    tokio::join!(
        StockCluster::start(masters, 0, &options),
        Sharded::start(0, 0, CellOptions::default())
    )
}

/// Runs `redoubt shards adopt`, and returns its exit code, stdout and stderr. `step` runs after the copy, before the proxies start.
async fn adopt(stock: &StockCluster, dataset: &mut Sharded, step: impl Future) -> (i32, String, String) {
    let masters = stock.ports.len();
    for shard in 1..=masters {
        dataset.add_cell(shard);
    }
    let mut cells = std::mem::take(&mut dataset.cells);
    let start_proxies = async {
        // A proxy that starts earlier pauses for seconds.
        for shard in 1..=masters {
            eventually("a released lease", SOON, || async {
                let journal = dataset.journal(shard).describe(SOON).await;
                ensure(journal.is_ok_and(|journal| journal.writer.released), "none")
            })
            .await;
        }
        step.await;
        for (cell, port) in cells.iter_mut().zip(&stock.ports) {
            cell.start_before(*port);
        }
    };
    let (port, dir) = (stock.ports[0], dataset.nodes.dir().display());
    let line = format!("shards adopt data 127.0.0.1:{port} --dir {dir}");
    let args = words_of(&line);
    let (result, ()) = tokio::join!(
        tokio::time::timeout(patience(SOON), dataset.admin(&args)),
        start_proxies
    );
    dataset.cells = cells;
    result.expect("the adoption ends")
}

/// Returns a stock cluster with `options`, and the dataset whose proxies serve its masters.
async fn adopted(masters: usize, options: CellOptions) -> (StockCluster, Sharded) {
    let (stock, mut dataset) = start_both(masters, options).await;
    succeeded(adopt(&stock, &mut dataset, async {}).await);
    (stock, dataset)
}

#[tokio::test]
async fn an_adopted_server_keeps_serving_without_the_other_old_masters() {
    const NODE_TIMEOUT: Duration = Duration::from_millis(700);
    let flags = format!(
        "--cluster-node-timeout {} --cluster-allow-reads-when-down yes",
        NODE_TIMEOUT.as_millis()
    );
    let (mut stock, mut dataset) = adopted(2, CellOptions::default().flags("server", &flags)).await;
    let mut survivor = dataset.connect(2).await;
    stock.servers[0].kill().await;
    let until = Instant::now() + 2 * NODE_TIMEOUT;
    dataset.add_cell(1).start().await;
    while Instant::now() < until {
        exec(&mut survivor, ("INCR", "a")).await;
    }
    // The dead master's slots have no owner in the old cluster now.
    exec(
        &mut connect(stock.ports[1]).await,
        ("CLUSTER", "FORGET", &stock.ids[0]),
    )
    .await;
    exec(&mut survivor, ("INCR", "a")).await;
    exec(&mut dataset.connect(1).await, ("INCR", "b")).await;
}

#[tokio::test]
async fn s21_a_handover_is_refused_until_a_resharded_slot_is_assigned() {
    let (stock, mut dataset) = adopted(2, CellOptions::default()).await;
    let key = key_in_slot(0, "key");
    dataset.client().exec(("SET", &key, 1)).await;
    dataset.start_cells(1..=2, 1).await;
    let reshard = format!(
        "--cluster reshard 127.0.0.1:{} --cluster-from {} --cluster-to {} --cluster-slots 1 --cluster-yes",
        stock.ports[0], stock.ids[0], stock.ids[1]
    );
    let mut cli = tokio::process::Command::new(on_path("redis-cli"));
    assert!(
        cli.args(reshard.split(' '))
            .output()
            .await
            .unwrap()
            .status
            .success()
    );
    // This request does not pass the command line's check.
    eventually("a planned handover", SOON, || async {
        dataset.journal(2).hand_over(None, SOON).await
    })
    .await;
    let refusals = [1, 2].map(|shard| {
        format!("data-{shard}-cell-1 can't hand over: the adopted cluster has moved the slots 0")
    });
    eventually("both refusals", Duration::from_secs(3), || async {
        let (_, health, _) = dataset.admin(&["health"]).await;
        ensure(refusals.iter().all(|refusal| health.contains(refusal)), health)
    })
    .await;
    assert_refused(&dataset, "failover --journal data-1", &refusals[0]).await;
    assert_eq!(dataset.port(2).await, dataset.cell(2, 1).port);

    run(&dataset, "shards assign data --slots 0 --to data-2 --yes").await;
    tokio::join!(
        run(&dataset, "failover --journal data-1"),
        run(&dataset, "failover --journal data-2 --to data-2-cell-2")
    );
    assert_eq!(
        query::<u64>(&mut dataset.connect(2).await, ("INCR", &key)).await,
        2
    );
}

#[tokio::test]
async fn s21_no_new_cell_serves_a_slot_that_began_to_leave_during_the_adoption() {
    let (mut stock, mut dataset) = start_both(2, CellOptions::default()).await;
    let (key, ports) = (key_in_slot(0, "key"), &stock.ports);
    stock.client().exec(("SET", &key, 1)).await;
    let migrate = async {
        let (mut source, mut target) = (connect(ports[0]).await, connect(ports[1]).await);
        exec(&mut target, ("CLUSTER", "SETSLOT", 0, "IMPORTING", &stock.ids[0])).await;
        exec(&mut source, ("CLUSTER", "SETSLOT", 0, "MIGRATING", &stock.ids[1])).await;
        exec(&mut source, ("MIGRATE", "127.0.0.1", ports[1], &key, 0, 5000)).await;
    };
    let (code, _, errors) = adopt(&stock, &mut dataset, migrate).await;
    assert_contains(&errors, &["changed during the adoption"]);
    assert_eq!(code, 1);
    stock.servers[0].kill().await;
    dataset.add_cell(1).start().await;
    let reply = try_exec(&mut dataset.connect(1).await, ("GET", &key)).await;
    assert_eq!(reply.unwrap_err().code(), Some("CLUSTERDOWN"));
}

#[test]
fn catches_s21_resharded_slot_is_served() {
    assert_catches(
        "s21_no_new_cell_serves_a_slot_that_began_to_leave_during_the_adoption",
        "s21_resharded_slot_is_served",
    );
}

async fn wait_until_refusing(port: u16, slot: u16) {
    eventually("a refused direct write", Duration::from_secs(3), || async {
        let reply = try_exec(&mut connect(port).await, ("DEL", key_in_slot(slot, "absent"))).await;
        ensure(
            reply.as_ref().is_err_and(|e| e.code() == Some("CLUSTERDOWN")),
            format!("{reply:?}"),
        )
    })
    .await;
}

#[test]
fn catches_s17_adopted_server_keeps_its_slots() {
    assert_catches(
        "s17_a_cluster_is_adopted_under_load_and_its_servers_lose_their_slots",
        "s17_adopted_server_keeps_its_slots",
    );
}

#[tokio::test]
async fn an_unfit_cluster_is_refused_and_nothing_is_created() {
    let options = CellOptions::default().flags("server", "--cluster-node-timeout 3000");
    let valkey = CellOptions::default()
        .server(stock_server("valkey-9.1.2"))
        .flags("server", "--cluster-databases 2");
    let (valkey, stock, dataset) = tokio::join!(
        StockCluster::start(1, 0, &valkey),
        StockCluster::start(2, 1, &options),
        Sharded::start(0, 0, options.clone())
    );
    let adopt = format!("shards adopt data 127.0.0.1:{}", valkey.ports[0]);
    assert_refused(&dataset, &adopt, "has several cluster-databases").await;
    let plain = Server::start(&[]).await;
    assert_refused(
        &dataset,
        &format!("shards adopt data {}", plain.address()),
        "is not in cluster mode",
    )
    .await;

    let adopt = format!("shards adopt data 127.0.0.1:{}", stock.ports[0]);
    for replica in &stock.ports[2..] {
        assert_refused(&dataset, &adopt, "is a replica that may fail over").await;
        config_set(&mut connect(*replica).await, "cluster-replica-no-failover", "yes").await;
    }
    let plan = run(&dataset, &format!("{adopt} --dry-run")).await;
    assert_contains(
        &plan,
        &[&format!(
            "data-2: 127.0.0.1:{} with the slots 8192-16383",
            stock.ports[1]
        )],
    );

    let mut second = connect(stock.ports[1]).await;
    config_set(&mut second, "maxmemory", "1mb").await;
    let warning = format!("of the memory of 127.0.0.1:{}", stock.ports[1]);
    assert_refused(&dataset, &adopt, &warning).await;
    config_set(&mut second, "maxmemory", "0").await;
    exec(&mut second, ("CLUSTER", "SETSLOT", 0, "IMPORTING", &stock.ids[0])).await;
    assert_refused(&dataset, &adopt, "has an open migration").await;
    exec(&mut second, ("CLUSTER", "SETSLOT", 0, "STABLE")).await;
    exec(&mut second, ("CLUSTER", "DELSLOTS", 9000)).await;
    assert_refused(&dataset, &adopt, "the slots 9000 have no owner").await;
    let journals = dataset
        .nodes
        .client("default")
        .journals(SOON)
        .await
        .unwrap()
        .journals;
    assert!(journals.iter().all(|journal| journal.name.is_default()));
}
