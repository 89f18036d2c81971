//! Runs the cluster clients of several libraries through moves and a failover.
//!
//! A program's arguments are the port of one proxy and the RESP version. It uses the hash tags `b`, `c` and `a`, which the shards 1, 2 and
//! 3 own at first. It checks pipelines, transactions, scripts, `CROSSSLOT` and both kinds of pub/sub. Then it prints these lines, and waits
//! for an answer to each:
//!
//! - `move`: the test moves the slot of `b`. Meanwhile the program counts and blocks in that slot, and must see no error.
//! - `kill`: the test kills the master of that slot. The program must find the next master and its count.

use super::TIMEOUT;
use redoubt_tests::sharded::Sharded;
use redoubt_tests::{ClientProgram, ensure, eventually, info_field};

/// Each item is a program and a RESP version. `CLUSTER_CLIENTS` replaces the list.
const PROGRAMS: &str = "cluster_redis_py.py,2 cluster_redis_py.py,3 cluster_ioredis.cjs,2";

pub(super) async fn check(dataset: &mut Sharded) {
    let list = std::env::var("CLUSTER_CLIENTS").unwrap_or_else(|_| PROGRAMS.to_owned());
    let seeds = [dataset.standby(2).await.port, dataset.port(1).await];
    let mut programs = Vec::new();
    for (item, seed) in list.split(' ').zip(seeds.iter().cycle()) {
        let (name, protocol) = item.split_once(',').unwrap();
        programs.push(ClientProgram::start(name, &[&seed.to_string(), protocol]));
    }
    for program in &mut programs {
        program.wait_for_line("move", TIMEOUT).await;
    }
    let conn = dataset.connect(1).await;
    eventually("a BLPOP of each program", TIMEOUT, || async {
        let blocked = info_field(&mut conn.clone(), "clients", "blocked_clients").await;
        ensure(blocked == programs.len().to_string(), blocked)
    })
    .await;
    dataset.move_slots(1, 3, "3250-3349").await;
    for program in &mut programs {
        program.input("done").await;
        program.wait_for_line("kill", TIMEOUT).await;
    }
    dataset.serving(3).await.kill().await;
    for program in &mut programs {
        program.input("done").await;
    }
    for program in programs {
        program.wait_for_exit(2 * TIMEOUT).await;
    }
}
