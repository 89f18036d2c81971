//! Tests that the virtual IP moves to the server that a majority of stock Sentinels report as the master.

use super::*;
use crate::lab::{A1, A2, B1, B2, WEST};
use redoubt_tests::REDIS_SERVER;

/// Starts a Sentinel that monitors the server of `master` as `orders`.
pub(super) fn start_sentinel(lab: &Lab, host: Host, master: Host, extra_config: &str) -> Process {
    let config = format!(
        "protected-mode no\nsentinel monitor orders {} 6379 2\n{extra_config}\n",
        master.ip()
    );
    let file = format!("sentinel-{host}.conf");
    lab.write(&file, &config);
    start(lab, host, "sentinel", REDIS_SERVER, &format!("{file} --sentinel"))
}

#[tokio::test]
async fn the_address_follows_a_majority_of_sentinels() {
    let Some(lab) = Lab::enter() else { return };
    let open = "--protected-mode no --repl-diskless-sync-delay 0";
    let master = start(&lab, A1, "server", REDIS_SERVER, open);
    reply(&A1.address(6379), "SET key value").await;
    let words = format!("{open} --replicaof {} 6379", A1.ip());
    let replica = start(&lab, A2, "server", REDIS_SERVER, &words);
    replica.wait_for_log("Finished with success").await;
    let config = "requirepass secret\nsentinel down-after-milliseconds orders 600000\nsentinel failover-timeout orders 5000";
    let sentinels = WEST.map(|host| start_sentinel(&lab, host, A1, config));
    lab.write("password", "secret\n");
    let list = WEST.map(|host| host.address(26379)).join(",");
    let flags = [
        &virtual_ip_flag("sentinel:orders"),
        "--sentinels",
        &list,
        "--sentinel-password-file=password",
    ];
    for host in [A1, A2] {
        lab.start_agent(host, &flags).await;
    }
    wait_until_held_by(&[A1], "the start").await;
    for address in ADDRESSES {
        assert_eq!(reply(address, "GET key").await, "value");
    }

    let knows_all = |log: String| log.matches("+sentinel ").count() >= 2 && log.contains("+slave");
    wait_for("the Sentinels' discovery", || {
        sentinels.iter().map(Process::log).all(knows_all)
    })
    .await;
    // Shorten the Sentinels' timeout only now. Until now the timeout was long, so that a stall of the master could not cause an early
    // failover.
    for host in WEST {
        let mut sentinel = CLIENT.connect(&host.address(26379)).await.unwrap();
        for words in ["AUTH secret", "SENTINEL SET orders down-after-milliseconds 2000"] {
            call(&mut sentinel, words).await.unwrap();
        }
    }
    master.kill().await;
    replica.wait_for_log("MASTER MODE enabled").await;
    wait_until_held_by(&[A2], "a promotion by Sentinel").await;
    wait_for_announcement(A2).await;
    assert_eq!(reply(ADDRESSES[1], "GETSET key new").await, "value");

    B1.silence();
    B2.silence();
    wait_until_held_by(&[], "the loss of a majority").await;
    B2.heal();
    wait_until_held_by(&[A2], "its return").await;
}
