//! Tests the executor with real sockets and processes. The tests assert the order of events. They print the delays, but do not assert them.
//! The executor's own crate has the table-driven tests of the executor's decisions.

mod alarms;
mod fake_host;
mod hosts;
mod programs;
mod revival;
mod tries;

use crate::lab::{WAIT_TIMEOUT, wait_for};
use redoubt_env::Env;
use redoubt_executor::{Executor, ExecutorFlags};
use std::time::Duration;

fn start(flags: &ExecutorFlags) -> Executor {
    Executor::new(&Env::real(), flags).unwrap()
}

/// Returns flags whose timeouts are so long that no attempt to run a command times out during a test.
fn flags_without_timeouts() -> ExecutorFlags {
    ExecutorFlags {
        command_timeout: Duration::from_secs(3600),
        command_time_limit: Duration::from_secs(3600),
        ..ExecutorFlags::default()
    }
}

fn metric(executor: &Executor, name: &str) -> u64 {
    let mut page = redoubt_metrics::Page::of("test");
    executor.add_metrics(&mut page);
    let (text, prefix) = (page.into_text(), format!("test_executor_{name} "));
    let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
    value.expect(&text).parse().unwrap()
}

async fn finish_in_time<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, work)
        .await
        .expect("the work finishes")
}
