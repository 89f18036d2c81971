//! Waits until a condition holds, and fails the test if it does not hold in time.

use std::time::{Duration, Instant};

/// Calls `check` repeatedly until it succeeds.
///
/// # Panics
/// When `timeout` has passed. The message contains `description` and the last error.
pub async fn eventually<T, E, F>(description: &str, timeout: Duration, mut check: impl FnMut() -> F) -> T
where
    E: std::fmt::Display,
    F: Future<Output = Result<T, E>>,
{
    let end = Instant::now() + redoubt_env::planted::patience(timeout);
    loop {
        match check().await {
            Ok(value) => return value,
            Err(e) if Instant::now() > end => panic!("{description} did not happen within {timeout:?}: {e}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Returns `Err(error)` unless `condition` holds. It turns a condition into a check for [`eventually`].
///
/// # Errors
/// When `condition` is false.
pub fn ensure<E>(condition: bool, error: E) -> Result<(), E> {
    if condition { Ok(()) } else { Err(error) }
}

/// Blocks the thread until `condition` holds. It asks often, so it also sees a state that lasts only a few milliseconds.
///
/// # Panics
/// When `timeout` has passed.
#[track_caller]
pub fn block_until(description: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + redoubt_env::planted::patience(timeout);
    while !condition() {
        assert!(
            Instant::now() < end,
            "waited {timeout:?} in vain until {description}"
        );
        std::thread::sleep(Duration::from_millis(2));
    }
}
