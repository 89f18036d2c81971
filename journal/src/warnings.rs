//! Words the warnings of the node's loops that keep failing, and chooses the journal whose status shows each.
//!
//! A warning about one copy appears only in that journal's status, because a caller may have no right to know the other journals. A warning
//! about the whole node appears in the status of `default`. So each named journal's `Env` has its own list of failing loops, and
//! `default` shares the node's list.

use redoubt_env::Env;
use redoubt_types::JournalName;
use redoubt_types::warning::{LOOPS_REPORTED_MAX, Topic, Warning};

/// Returns the warning of a loop that works on `journal`. A loop of the whole node works on `default`.
pub(crate) fn failing_loop(journal: &JournalName, cause: &str, remedy: &str) -> Warning {
    // Loops with the same remedy count as one, so the remedy names the journal too.
    let check = format!("`redoubt health --journal {journal}` shows whether this problem persists.");
    let cause = format!("journal {journal}: {cause}");
    Warning::new(Topic::Retry, cause, format!("{remedy} {check}"))
}

/// Returns the warnings for the status of the copy that runs in `env`.
pub(crate) fn of_copy(env: &Env) -> Vec<Warning> {
    Vec::from_iter(env.failing_loops().into_iter().take(LOOPS_REPORTED_MAX))
}
