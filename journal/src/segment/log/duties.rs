//! The recurring work of one log, and the events that make it due.

use crate::workers::Duty;
use redoubt_env::Env;

/// They get their steps only with [`Execution::Threads`](crate::segment::Execution::Threads). Otherwise waking them does nothing.
pub(crate) struct Duties {
    /// Works off the queue. Due with every operation.
    pub(crate) write: Duty,
    /// Makes and fills spares. Due when one is taken, and when the active editlog is half full.
    pub(crate) provide: Duty,
    /// Removes trimmed files. Due after a trim, and while the writer waits for room.
    pub(crate) remove: Duty,
    /// Merges small editlogs. Due after the opening and after a roll.
    pub(crate) merge: Duty,
    /// Reads all files again. Its alarm is the only one that an idle log has.
    pub(crate) scrub: Duty,
    /// Reopens the metadata store. Due while that does without its disk.
    pub(crate) revive: Duty,
}

impl Duties {
    pub(crate) fn new(env: &Env, provide: Duty) -> Self {
        Duties {
            write: Duty::new(env),
            provide,
            remove: Duty::new(env),
            merge: Duty::new(env),
            scrub: Duty::new(env),
            revive: Duty::new(env),
        }
    }
}
