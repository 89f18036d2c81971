//! Keeps the names that earlier releases exported. New code must not use them.
//!
//! A module `in_x` holds the old names of the module `x`, which exports them again.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

pub(crate) mod in_limits {
    #[deprecated]
    pub use crate::limits::{
        BARRIER_REPLY_WAIT_MAX as FENCE_ANSWER_MAX, BATCHES_IN_FLIGHT_MAX as FLIGHTS_IN_THE_AIR_MAX,
        COMPACTION_OFFER_EVERY as FOLD_OFFER_EVERY, DIRTY_KEY_SLOTS as TOUCHED_SLOTS,
        NODE_BACKOFF_MAX as MASK_MAX, NODE_BACKOFF_MIN as MASK_MIN, PAUSE_REPLY_WAIT_MAX as PAUSE_ANSWER_MAX,
        PIPELINE_BATCH_BYTES_MAX as FLIGHT_BYTES_MAX, REFUSED_LOGIN_LOG_EVERY as REFUSED_LOGIN_TOLD_EVERY,
        SHARED_BARRIER_EVERY as SHARED_FENCE_EVERY,
        SHARED_CLIENT_IN_FLIGHT_INITIAL as GUEST_UNANSWERED_FIRST,
        SHARED_CLIENT_IN_FLIGHT_MAX as GUEST_UNANSWERED_MAX,
        SHARED_CLIENT_REPLY_BYTES_MAX as GUEST_ANSWER_BYTES_MAX, TAIL_STALL_CHECK_AFTER as TAIL_DOUBT_AFTER,
    };
}
