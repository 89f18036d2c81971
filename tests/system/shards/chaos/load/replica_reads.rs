//! Reads registers after `READONLY`, and adds these reads to the registers' histories.
//!
//! Each client stays with one cell, whether that is a standby or a master. It follows no `MOVED`, so it still reads there when the cell
//! changes its role or loses the slot.

use super::{Load, read_of};
use futures_util::future::join_all;
use redis::{ErrorKind, RedisResult};
use redoubt_tests::sharded::key_in_slot;
use redoubt_tests::{Random, try_connect, try_exec, try_query};
use std::time::Duration;

const RECONNECT_DELAY: Duration = Duration::from_millis(50);

impl Load {
    /// Runs one client for each port, for ever.
    pub(super) async fn read_at_replicas(&self, ports: &[u16], seed: u64) {
        let clients = ports.iter().zip(1_u64..).map(|(port, number)| async move {
            let mut random = Random::new(seed, number << 48);
            while self.read_until_closed(*port, &mut random).await.is_err() {
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        });
        join_all(clients).await;
    }

    async fn read_until_closed(&self, port: u16, random: &mut Random) -> RedisResult<()> {
        let mut conn = try_connect(port).await?;
        try_exec(&mut conn, "READONLY").await?;
        loop {
            random.pause(1, 12).await;
            let (key, called_at) = (key_in_slot(self.random_slot(random), "register"), self.tick());
            match try_query::<Option<u64>>(&mut conn, ("GET", &key)).await {
                Err(error) if error.kind() == ErrorKind::Server(redis::ServerErrorKind::Moved) => {}
                Err(error) if error.is_io_error() => return Err(error),
                reply => {
                    if let Some(value) = self.count("READONLY reads", reply) {
                        self.record(key, read_of(value), called_at, Some(self.tick()));
                    }
                }
            }
        }
    }
}
