//! Tests that the executor retries a command with longer timeouts, until the command reaches its limits. The tests run in simulated time.

use super::{finish_in_time, flags_without_timeouts, metric};
use redoubt_env::Env;
use redoubt_executor::{Command, Executor, ExecutorFlags, Failure, Weight};
use std::future::{pending, ready};
use std::time::Duration;
use tokio::time::Instant;

fn start(flags: &ExecutorFlags) -> Executor {
    Executor::new(&Env::real().with_tokio_clock(), flags).unwrap()
}

fn command(weight: Weight) -> Command {
    Command::new(weight, "a1", "restart orders")
}

#[tokio::test(start_paused = true)]
async fn the_number_of_tries_depends_on_weight_and_failure() {
    let (reset, refused) = (Failure::Transient("reset".into()), Failure::Refused("no".into()));
    // Each row has the command, the failure of its first three tries, the expected number of tries, and the expected result.
    let rows = [
        (command(Weight::Low).once(), &reset, 1, Err(&reset)),
        (command(Weight::Low), &reset, 3, Err(&reset)),
        (command(Weight::Normal), &reset, 4, Ok(&())),
        (command(Weight::Critical), &refused, 1, Err(&refused)),
    ];
    let executor = start(&flags_without_timeouts());
    for (command, failure, expected_tries, expected) in rows {
        let mut tries = 0;
        let attempt = || {
            tries += 1;
            ready(if tries <= 3 { Err(failure.clone()) } else { Ok(()) })
        };
        let result = executor.run(command.clone(), attempt).await;
        assert_eq!(
            (tries, result.as_ref()),
            (expected_tries, expected),
            "{command:?}"
        );
    }
    assert_eq!(metric(&executor, "given_up_total"), 3);
}

#[tokio::test(start_paused = true)]
async fn a_hung_command_gets_longer_timeouts() {
    let executor = start(&ExecutorFlags {
        command_timeout: Duration::from_millis(100),
        ..flags_without_timeouts()
    });
    // The first timeout is 100 ms. The executor lengthens its timeouts when the machine is busy, but at most by a factor of two, which
    // gives 200 ms. So a timeout of 225 ms proves that the retries increased the timeout.
    let third_timeout = Duration::from_millis(225);
    for (command, runs) in [(command(Weight::Low), 1), (command(Weight::Low).once(), 3)] {
        let mut last_start = Instant::now();
        for _ in 0..runs {
            let hang = || {
                last_start = Instant::now();
                pending::<Result<(), Failure>>()
            };
            executor.run(command.clone(), hang).await.unwrap_err();
        }
        assert!(last_start.elapsed() >= third_timeout, "{command:?}");
    }
    assert_eq!(metric(&executor, "timeouts_total"), 6);
}

#[tokio::test(start_paused = true)]
async fn the_time_limit_ends_running_and_waiting_commands() {
    let executor = start(&ExecutorFlags {
        command_time_limit: Duration::from_millis(200),
        command_connections: 1,
        ..flags_without_timeouts()
    });
    let hang = |command| executor.run(command, pending::<Result<(), Failure>>);
    finish_in_time(hang(command(Weight::Low))).await.unwrap_err();
    tokio::select! {
        biased;
        _ = hang(command(Weight::Low).lasting(Duration::from_secs(3600))) => panic!("the long command ended"),
        result = finish_in_time(hang(command(Weight::Low))) => {
            assert_eq!(result.unwrap_err().to_string(), "not started in time: earlier commands to this host or server still hold all connections");
        }
    }
}
