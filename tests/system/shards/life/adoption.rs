//! Adopts a stock Redis Cluster.

use super::{SLOTS, SOON, assert_refused, run};
use crate::shards::wait_until_fed;
use redoubt_tests::sharded::{CellOptions, ClusterClient, Sharded, StockCluster, key_in_slot};
use redoubt_tests::{
    Server, assert_catches, assert_contains, config_set, connect, ensure, eventually, exec, stock_server,
    try_exec,
};
use std::collections::BTreeSet;
use std::time::Duration;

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
        for cell in &dataset.cells[2..] {
            wait_until_fed(cell.server_port).await;
        }
        tokio::join!(
            run(&dataset, "failover --journal data-1"),
            run(&dataset, "failover --journal data-2")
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
    let options = CellOptions::default();
    let (stock, mut dataset) = tokio::join!(
        StockCluster::start(1, 0, &options),
        Sharded::start(0, 0, options.clone())
    );
    stock.client().exec(("SET", "b", 1)).await;
    dataset.add_cell(1).start_before(stock.ports[0]);
    let (port, dir) = (stock.ports[0], dataset.nodes.dir().display());
    run(
        &dataset,
        &format!("shards adopt data 127.0.0.1:{port} --dir {dir}"),
    )
    .await;
    dataset.cell(1, 1).proxy.stop().await;
    dataset.options = options.server(stock_server("valkey-9.1.2"));
    dataset.start_cells([1], 1).await;
    assert_eq!(dataset.client().query::<u64>(("INCR", "b")).await, 2);
    dataset.cell(1, 1).proxy.start();
    wait_until_refusing(port, 0).await;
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
