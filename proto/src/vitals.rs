//! Carries a node's [`Vitals`] in the metadata of the older method `Status`, if the request asks for them. Version 0.1.0 ignores the
//! metadata.

use crate::reports::{vitals_from, vitals_to};
use crate::v1;
use prost::Message;
use redoubt_types::Vitals;
use tonic::metadata::{MetadataMap, MetadataValue};

const REQUEST_KEY: &str = "redoubt-wants-vitals";
const RESPONSE_KEY: &str = "redoubt-vitals-bin";

/// Makes a request ask for the vitals.
pub fn request(metadata: &mut MetadataMap) {
    metadata.insert(REQUEST_KEY, MetadataValue::from_static("1"));
}

/// Whether a request asks for the vitals.
pub fn are_requested(metadata: &MetadataMap) -> bool {
    metadata.contains_key(REQUEST_KEY)
}

/// Adds the vitals to a response. Of the warnings it adds only the node's texts, because metadata has little room.
pub fn write(metadata: &mut MetadataMap, mut vitals: Vitals) {
    crate::region::write(metadata, vitals.region.take());
    let mut wire = vitals_to(vitals);
    wire.warnings.clear();
    wire.replay_warnings.clear();
    (wire.compaction_obstacle, wire.archive) = (None, None);
    wire.cells.values_mut().for_each(|cell| cell.warnings.clear());
    metadata.insert_bin(RESPONSE_KEY, MetadataValue::from_bytes(&wire.encode_to_vec()));
}

/// Returns the vitals of a response, unless they are missing or invalid.
pub fn read(metadata: &MetadataMap) -> Option<Vitals> {
    let wire = v1::Vitals::decode(metadata.get_bin(RESPONSE_KEY)?.to_bytes().ok()?).ok()?;
    let mut vitals = vitals_from(wire).ok()?;
    vitals.region = crate::region::read(metadata).ok()?;
    Some(vitals)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn vitals_keep_their_encoding_and_may_be_missing() {
        let (mut received, mut sent) = (MetadataMap::new(), MetadataMap::new());
        assert_eq!(read(&received), None);
        let bytes = [8, 1, 16, 60, 26, 1, b'x', 32, 2, 40, 9];
        received.insert_bin(RESPONSE_KEY, MetadataValue::from_bytes(&bytes));
        let vitals = read(&received).unwrap();
        assert_eq!(
            (vitals.disk_full_in, vitals.commits),
            (Some(Duration::from_secs(60)), 2)
        );
        write(&mut sent, vitals);
        assert_eq!(sent.get_bin(RESPONSE_KEY), received.get_bin(RESPONSE_KEY));
    }
}
