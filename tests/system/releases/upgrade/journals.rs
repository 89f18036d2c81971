//! Tests that nodes of both versions carry named journals, and that the proxy, replay and command line of the earlier release work with
//! those nodes.

use super::cluster::{Cluster, DEFAULT};
use super::{Load, assert_nothing_lost, versions};
use redoubt_tests::{contains, journal_client, read_journal_bytes, take_over_and_write};

#[tokio::test]
async fn earlier_programs_work_against_nodes_that_carry_named_journals() {
    let (earlier, today) = versions();
    let mut cluster = Cluster::start(&earlier).await;
    let load = Load::start(&cluster, "default");

    // A follower goes first. So an earlier leader creates the first named journal, and checks today's node for that.
    let leader = cluster.wait_until_healthy(DEFAULT, &earlier).await.leader;
    for (step, cli, name) in [(1, &today, "shop"), (2, &earlier, "blog"), (0, &earlier, "wiki")] {
        cluster.restart_node((leader + step) % 3, &today).await;
        load.progress().await;
        cluster
            .run_until_success(cli, &format!("journal create {name}"))
            .await;
    }
    let shop = journal_client(&cluster.addresses(), "shop");
    take_over_and_write(&shop, b"key", b"only in shop").await;
    cluster.wait_until_healthy(DEFAULT, &earlier).await;
    cluster.compact(DEFAULT, &earlier).await;
    cluster.hand_over(DEFAULT, &earlier).await;

    // The command line of the earlier release must replace node 0 in the named journals too. Otherwise those journals have no majority when
    // node 1 stops.
    cluster.wipe_and_replace(0, &today, &earlier).await;
    cluster.stop_node(1).await;
    assert!(contains(&read_journal_bytes(&shop).await, b"only in shop"));
    load.progress().await;
    cluster.start_node(1, &today);
    cluster.wait_until_healthy(DEFAULT, &earlier).await;
    assert_nothing_lost(&cluster, &earlier, &load.stop().await).await;
}
