//! Keeps the names and traits that earlier releases exported. New code must not use them.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

#[deprecated]
pub use crate::{PreallocatingCodec as RoomyCodec, PreallocatingEncoder as RoomyEncoder};

// Version 0.1.1 derived these two traits. The field `rival` has lists of messages, for which prost derives neither.
impl Eq for crate::v1::GetRegionRequest {}

impl std::hash::Hash for crate::v1::GetRegionRequest {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (&self.cluster_id, &self.journal, self.settings_after).hash(state);
    }
}
