//! Enables planted bugs. Each bug is a known way to break a guarantee. A test enables a bug by its name, to prove that the test catches
//! that bug. Release builds lack the `planted-bugs` feature, so they contain no planted bugs.

use std::time::Duration;

/// Whether the comma-separated environment variable `REDOUBT_PLANTED_BUGS` names the bug `name`. Without the `planted-bugs` feature, the
/// result is false at compile time.
#[cfg(feature = "planted-bugs")]
pub fn on(name: &str) -> bool {
    let planted = planted().iter().any(|b| b == name);
    if planted {
        reached();
    }
    planted
}

/// Whether this process must pause at the step `name`. That is so if a pause is planted as `name=PATH` and the file PATH exists. A test
/// uses this to delay a step for as long as it likes, and to force an order of events. If the file lists process ids, only those processes
/// pause.
#[cfg(feature = "planted-bugs")]
pub fn held(name: &str) -> bool {
    let path = planted()
        .iter()
        .find_map(|b| b.strip_prefix(name)?.strip_prefix('='));
    let text = path.and_then(|path| std::fs::read_to_string(path).ok());
    let own_pid = std::process::id().to_string();
    let held = text.is_some_and(|ids| ids.is_empty() || ids.split_whitespace().any(|id| id == own_pid));
    if held {
        reached();
    }
    held
}

/// Returns how much time this process's boot-time clock has missed. A test plants `clock_loses=PATH`, and the file PATH holds a process id
/// and then a number of milliseconds. In this way a test makes a paused process look like a virtual machine whose clock stopped.
#[cfg(feature = "planted-bugs")]
pub(crate) fn lost_time() -> Duration {
    Duration::from_millis(own_milliseconds("clock_loses=").unsigned_abs())
}

/// Returns how many milliseconds this process's wall clock is ahead. A test plants `wall_jumps=PATH`, with a file as for [`lost_time`].
pub(crate) fn wall_error_ms() -> i64 {
    #[cfg(feature = "planted-bugs")]
    return own_milliseconds("wall_jumps=");
    #[cfg(not(feature = "planted-bugs"))]
    0
}

#[cfg(feature = "planted-bugs")]
fn own_milliseconds(switch: &str) -> i64 {
    let path = planted().iter().find_map(|b| b.strip_prefix(switch));
    let text = path.and_then(|path| std::fs::read_to_string(path).ok());
    let own = format!("{} ", std::process::id());
    let ms = text
        .as_deref()
        .and_then(|text| text.lines().find_map(|line| line.strip_prefix(&own)));
    ms.and_then(|ms| ms.parse().ok()).unwrap_or_default()
}

/// Returns zero: without the `planted-bugs` feature, the boot-time clock misses no time.
#[cfg(not(feature = "planted-bugs"))]
#[inline(always)]
pub(crate) const fn lost_time() -> Duration {
    Duration::ZERO
}

/// Records for [`assert_catches`] that this process has reached the planted bug.
#[cfg(feature = "planted-bugs")]
fn reached() {
    use std::sync::Once;
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if let Some(marker_path) = std::env::var_os(REACHED_MARKER_VAR) {
            // If this write fails, the test that checks for the file fails.
            let _ = std::fs::write(marker_path, b"");
        }
    });
}

#[cfg(feature = "planted-bugs")]
fn planted() -> &'static [String] {
    use std::sync::OnceLock;
    static PLANTED: OnceLock<Vec<String>> = OnceLock::new();
    PLANTED.get_or_init(|| {
        let list = std::env::var("REDOUBT_PLANTED_BUGS").unwrap_or_default();
        list.split(',')
            .filter(|s| !s.is_empty())
            .map(str::to_owned)
            .collect()
    })
}

/// Whether the bug `name` is planted: never, in a build without the `planted-bugs` feature.
#[cfg(not(feature = "planted-bugs"))]
#[inline(always)]
pub const fn on(_name: &str) -> bool {
    false
}

/// Whether this process must pause at a step. Without the `planted-bugs` feature, the result is always false.
#[cfg(not(feature = "planted-bugs"))]
#[inline(always)]
pub const fn held(_name: &str) -> bool {
    false
}

/// The environment variable that names a marker file. A process creates that file when it reaches a planted bug.
const REACHED_MARKER_VAR: &str = "REDOUBT_PLANTED_BUGS_REACHED";

/// Returns how long a test waits for an event that takes at most `limit` on an idle machine. The wait is normally six times `limit`. If a
/// bug is planted, the event may never happen, so the wait is only `limit`.
pub fn patience(limit: Duration) -> Duration {
    if std::env::var_os(REACHED_MARKER_VAR).is_some() {
        limit
    } else {
        limit * 6
    }
}

/// Asserts that the test `test` of this binary fails when `bug` is planted. The test runs in a new process, whose children inherit the bug.
/// One of these processes must reach the bug: a test that fails for another reason, such as a missing server, has caught nothing.
///
/// # Panics
/// When the test passes despite the bug, fails before it reaches the bug, or does not run.
pub fn assert_catches(test: &str, bug: &str) {
    let exe = std::env::current_exe().unwrap_or_else(|e| panic!("the test's own path is not known: {e}"));
    // A name without a module refers to the calling test's module.
    let thread = std::thread::current();
    let module = thread.name().and_then(|name| name.rsplit_once("::"));
    let test = match module {
        Some((module, _)) if !test.contains("::") => format!("{module}::{test}"),
        _ => test.to_owned(),
    };
    let marker = format!("redoubt-reached-{}-{bug}", std::process::id()).replace('/', "_");
    let marker = std::env::temp_dir().join(marker);
    let output = std::process::Command::new(exe)
        .args(["--exact", &test, "--nocapture", "--test-threads=1"])
        .env("REDOUBT_PLANTED_BUGS", bug)
        .env(REACHED_MARKER_VAR, &marker)
        .output()
        .unwrap_or_else(|e| panic!("the test binary does not run: {e}"));
    let reached = std::fs::remove_file(&marker).is_ok();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.contains("running 1 test"),
        "{test} is no test of this binary: {text}"
    );
    assert!(
        !output.status.success(),
        "{test} passes although {bug} is planted"
    );
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(reached, "{test} fails before it comes to {bug}: {errors}");
}
