//! Controls a planted pause: a point in a test build where a program waits for as long as the test needs.

use std::path::PathBuf;

/// A marker file. While it exists, every program with the planted pause `name=PATH` waits at that step.
pub struct PausePoint {
    _dir: tempfile::TempDir,
    path: PathBuf,
    planted: &'static str,
}

impl PausePoint {
    /// Creates the control for the pause called `name`. Programs don't wait until the test calls `hold`.
    pub fn new(name: &str) -> PausePoint {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join(name);
        let planted = format!("{name}={}", path.display());
        PausePoint {
            _dir: dir,
            path,
            // Leak the string, because `Options::bugs` takes a `&'static str`. The leak costs only a few bytes per test process.
            planted: planted.leak(),
        }
    }

    /// Returns the value for [`crate::Options::bugs`].
    pub fn planted(&self) -> &'static str {
        self.planted
    }

    /// Makes every program that reaches the step wait there.
    pub fn hold(&self) {
        std::fs::write(&self.path, "").expect("a marker file");
    }

    /// Makes the clock of process `pid` fall behind by `lag`. This works only on a `PausePoint` that was created with the name
    /// `clock_loses`.
    pub fn set_clock_behind(&self, pid: u32, lag: std::time::Duration) {
        // Replace the file atomically, so that the clock never reads a partial file.
        let new = self.path.with_extension("new");
        std::fs::write(&new, format!("{pid} {}", lag.as_millis())).expect("a marker file");
        std::fs::rename(&new, &self.path).expect("its place");
    }

    /// Sets the wall clocks of the processes `pids` ahead by `seconds`, and corrects all others. This works only on a `PausePoint` that was
    /// created with the name `wall_jumps`.
    pub fn set_wall_ahead(&self, pids: &[u32], seconds: i64) {
        let new = self.path.with_extension("new");
        let lines = String::from_iter(pids.iter().map(|pid| format!("{pid} {}\n", seconds * 1000)));
        std::fs::write(&new, lines).expect("a marker file");
        std::fs::rename(&new, &self.path).expect("its place");
    }

    /// Lets all waiting programs continue.
    pub fn release(&self) {
        std::fs::remove_file(&self.path).expect("the marker file is there");
    }
}
