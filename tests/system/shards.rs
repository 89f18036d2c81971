//! Tests datasets with several shards.

mod chaos;
mod clients;
mod commands;
mod hazards;
mod life;
mod security;
mod servers;

use redoubt_tests::{ensure, eventually, try_connect, try_query};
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
