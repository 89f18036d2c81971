//! Makes a proxy's holder id, which identifies its process in the journal.
//!
//! A standby reads the writer's holder id from the journal, and asks the process at the writer's address to confirm the id (H26). A proxy
//! of an earlier release can't do that, and neither can an unrelated process. The standby can't tell these two apart by asking, so it must
//! know beforehand whether the writer is able to confirm. A writer that is able to confirm has a tag in its id. The tag is part of the id
//! because nodes of all releases store the id unchanged.

use redoubt_env::Env;
use redoubt_types::HolderId;

/// The upper 24 bits of the id. A proxy of an earlier release picks the same bits by chance once in 16 million starts.
const TAG: u64 = 0x5e_d0b7;
/// The lower bits are random.
const RANDOM_BITS: u32 = 40;

/// Makes the id of this process.
pub(crate) fn new(env: &Env) -> HolderId {
    loop {
        let random = env.random_nonzero() & ((1 << RANDOM_BITS) - 1);
        if let Some(holder) = HolderId::new(TAG << RANDOM_BITS | random) {
            return holder;
        }
    }
}

/// Whether the process with this id is able to confirm the id when another cell asks.
pub(crate) fn confirms_itself(holder: HolderId) -> bool {
    holder.get() >> RANDOM_BITS == TAG
}
