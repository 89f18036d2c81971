//! Carries a mark in the gRPC metadata of the older method `OfferFold`: the replay rests after a compaction, and wants only urgent ones.
//! Version 0.1.0 ignores the metadata.

use tonic::metadata::{MetadataMap, MetadataValue};

const KEY: &str = "redoubt-resting";

/// Adds the mark if `is_resting`.
pub fn write(metadata: &mut MetadataMap, is_resting: bool) {
    if is_resting {
        metadata.insert(KEY, MetadataValue::from_static("1"));
    }
}

/// Returns whether the sender rests.
pub fn read(metadata: &MetadataMap) -> bool {
    metadata.contains_key(KEY)
}
