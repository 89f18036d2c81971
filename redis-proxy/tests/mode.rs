//! Decides whether the clients of a test share connections. Each test has its own thread, which remembers the choice.

use redoubt_env::planted::assert_catches;
use std::cell::Cell;

thread_local! {
    static IS_SHARED: Cell<bool> = const { Cell::new(true) };
}

/// Whether the clients of this test share connections.
pub(crate) fn is_shared() -> bool {
    IS_SHARED.get()
}

/// Gives each client of this test a dedicated connection. Call it before the lab starts.
pub(crate) fn use_dedicated_connections() {
    IS_SHARED.set(false);
}

/// Makes two tests of each named function: `shared::NAME` and `dedicated::NAME`. The function is compiled only once. The compiler warns of a
/// function that the list lacks.
macro_rules! in_both_modes {
    ($($name:ident,)+) => {
        mod shared {$(
            #[tokio::test]
            async fn $name() {
                super::$name().await;
            }
        )+}

        mod dedicated {$(
            #[tokio::test]
            async fn $name() {
                crate::mode::use_dedicated_connections();
                super::$name().await;
            }
        )+}
    };
}
pub(crate) use in_both_modes;

/// Asserts that a test in `path::MODULE` catches `bug`, in each mode.
pub(crate) fn assert_both_modes_catch(module: &str, test: &str, bug: &str) {
    for mode in ["shared", "dedicated"] {
        assert_catches(&format!("path::{module}::{mode}::{test}"), bug);
    }
}
