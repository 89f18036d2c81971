//! Runs commands on a sharded dataset, and waits for its servers.

use super::Sharded;
use crate::{assert_contains, ensure, eventually, succeeded, try_connect, try_query, words_of};
use std::time::Duration;

/// Waits until the server on `port` follows its replay. A demotion closes the server's connections, so each try opens another.
pub async fn wait_until_fed(port: u16) {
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
pub async fn run(dataset: &Sharded, line: &str) -> String {
    succeeded(dataset.admin(&words_of(line)).await)
}

/// Runs `redoubt`, which must exit with `expected_code` and print `text` as its error.
pub async fn assert_fails(dataset: &Sharded, line: &str, expected_code: i32, text: &str) {
    let (code, out, err) = dataset.admin(&words_of(line)).await;
    assert_eq!(code, expected_code, "{line}: {out}{err}");
    assert_contains(&err, &[text]);
}
