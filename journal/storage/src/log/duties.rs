//! Lists the recurring background jobs of one log, and the events that make each job due.

use crate::workers::Duty;
use redoubt_env::Env;

/// The duties of one log. They run only with [`Execution::Threads`](crate::Execution::Threads). Otherwise waking them does
/// nothing.
pub(crate) struct Duties {
    /// Processes the write queue. Due with every operation.
    pub(crate) write: Duty,
    /// Preallocates the files for future editlogs. Due when the writer takes such a file, and when the active editlog is half full.
    pub(crate) provide: Duty,
    /// Removes trimmed files. Due after a trim, and while the writer waits for space.
    pub(crate) remove: Duty,
    /// Merges small editlogs. Due after the log opens, and after the writer starts a new editlog.
    pub(crate) merge: Duty,
    /// Rereads all files. This is the only timer that an idle log has.
    pub(crate) scrub: Duty,
    /// Reopens the metadata store. Due while the store has fallen back to memory.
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
