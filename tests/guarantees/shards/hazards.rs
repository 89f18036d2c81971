//! Tests the hazards of docs/internals/shards.md with real processes. `life` has the tests of restores and adoptions.

use redis::FromRedisValue;
use redoubt_tests::{connect, query, try_exec};
use std::time::Duration;

/// Defines a test for each planted bug, which checks that the given test catches the bug.
macro_rules! catches {
    ($($bug:ident => $test:ident,)*) => {$(
        #[test]
        fn $bug() {
            redoubt_env::planted::assert_catches(stringify!($test), stringify!($bug).trim_start_matches("catches_"));
        }
    )*};
}

mod guard;
mod moves;
mod takeover;

const SOON: Duration = Duration::from_secs(5);
const PATIENCE: Duration = Duration::from_secs(60);

async fn ask<T: FromRedisValue>(port: u16, line: &str) -> T {
    query(&mut connect(port).await, Vec::from_iter(line.split(' '))).await
}

async fn refusal(port: u16, line: &str) -> String {
    let error = try_exec(&mut connect(port).await, Vec::from_iter(line.split(' ')))
        .await
        .expect_err(line);
    format!(
        "{} {}",
        error.code().unwrap_or_default(),
        error.detail().unwrap_or_default()
    )
}
