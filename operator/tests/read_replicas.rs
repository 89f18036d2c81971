//! Tests a read replica on a host with an agent.

use crate::lab::{A1, A2, CLIENT, Host, Lab, WAIT_TIMEOUT, clusters, wait_for};
use redis::AsyncCommands;
use redoubt_tests::eventually;

fn declare(lab: &Lab, read_replicas: u32) {
    lab.declare(&format!(
        "rules.one.master = 'east'
        {}
        [instances.orders]
        rule = 'one'
        containers = 1
        allow-no-password = true
        read-replicas = {read_replicas}",
        clusters(&[A1, A2])
    ));
}

#[tokio::test]
async fn a_read_replica_serves_current_reads_and_leaves_without_a_restart_of_the_master() {
    let Some(lab) = Lab::enter() else { return };
    for host in [A1, A2] {
        lab.start_agent(host, &[]).await;
    }
    lab.write_members(&[("journal-1", A1)]);
    declare(&lab, 1);
    lab.start_operator("op-1", CLIENT, &[]);
    let plan = lab.settled().await;
    let master = Host::named(plan.master("orders").unwrap());
    let listed = &plan.instances[0]["read_replicas"][0];
    let replica = Host::named(listed["name"].as_str().unwrap());
    let address = &replica.address(6384);
    assert_eq!(listed["address"], *address);

    let mut writer = CLIENT.connect(&master.address(6379)).await.unwrap();
    let mut reader = eventually("a read", WAIT_TIMEOUT, || async {
        let mut reader = CLIENT.connect(address).await?;
        let read: redis::RedisResult<Option<u32>> = reader.get("count").await;
        read.map(|_| reader)
    })
    .await;
    for _ in 0..20 {
        let written: u32 = writer.incr("count", 1).await.unwrap();
        let read: u32 = reader.get("count").await.unwrap();
        assert_eq!(read, written);
    }

    declare(&lab, 0);
    let is_removed = || !lab.workload_dir(replica, "orders").exists();
    wait_for("the removal of the read replica", is_removed).await;
    let count: u32 = writer.get("count").await.unwrap();
    assert_eq!(count, 20);
    assert!(
        lab.events()
            .await
            .iter()
            .all(|event| event.subject != "orders" || event.kind != "restart")
    );
}
