//! Makes a proxy's holder id, which identifies its process in the journal.
//!
//! A standby reads the writer's holder id from the journal, and asks the process at the writer's address to confirm the id (H26).

use redoubt_env::Env;
use redoubt_types::HolderId;

/// The upper 24 bits of the id. A standby of version 0.1.3 asks for a confirmation only if it finds them.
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
