//! Carries a node's zone in the gRPC metadata of the response of `Identify`.

use redoubt_types::Zone;
use tonic::metadata::MetadataMap;

const KEY: &str = "redoubt-zone";

/// Adds the sender's zone, if it has one.
pub fn write(metadata: &mut MetadataMap, zone: Option<&Zone>) {
    if let Some(value) = zone.and_then(|zone| zone.as_str().parse().ok()) {
        metadata.insert(KEY, value);
    }
}

/// Returns the sender's zone. An invalid name counts as no zone.
pub fn read(metadata: &MetadataMap) -> Option<Zone> {
    Zone::parse(metadata.get(KEY)?.to_str().ok()?).ok()
}
