//! Tests datasets with several shards.

mod chaos;
mod clients;
mod commands;
mod hazards;
mod leaders;
mod life;
mod limits;
mod nodes;
mod repeats;
mod replicas;
mod security;
mod servers;
mod stock_comparison;

use redoubt_tests::sharded::Sharded;
use redoubt_tests::{assert_contains, ensure, eventually, succeeded, try_connect, try_query, words_of};
use std::time::Duration;

/// Waits until the server on `port` follows its replay. A demotion closes the server's connections, so each try opens another.
async fn wait_until_fed(port: u16) {
    eventually("a replica", Duration::from_secs(5), || async {
        let info = async { try_query::<String>(&mut try_connect(port).await?, "INFO").await };
        ensure(
            info.await
                .is_ok_and(|info| info.contains("master_link_status:up")),
            "its link is down",
        )
    })
    .await;
}

/// Runs `redoubt`, which must succeed, and returns its stdout.
async fn run(dataset: &Sharded, line: &str) -> String {
    succeeded(dataset.admin(&words_of(line)).await)
}

async fn assert_fails(dataset: &Sharded, line: &str, expected_code: i32, text: &str) {
    let (code, out, err) = dataset.admin(&words_of(line)).await;
    assert_eq!(code, expected_code, "{line}: {out}{err}");
    assert_contains(&err, &[text]);
}
