//! Lets long computations yield the runtime thread, which all journals share.

use redoubt_env::Env;
use redoubt_types::BootTime;
use std::time::Duration;

const SLICE: Duration = Duration::from_millis(1);

/// The time that a task may compute before other tasks get their turn.
pub struct TimeSlice {
    env: Env,
    began: BootTime,
}

impl TimeSlice {
    /// Begins a slice.
    pub fn new(env: &Env) -> Self {
        TimeSlice {
            env: env.clone(),
            began: env.now(),
        }
    }

    /// Lets other tasks run if the slice is used up, and then begins a new one.
    pub async fn yield_if_used_up(&mut self) {
        if self.env.now().since(self.began) >= SLICE {
            tokio::task::yield_now().await;
            self.began = self.env.now();
        }
    }
}
