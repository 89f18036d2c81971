//! Carries a node's [`Vitals`] in the metadata of a `Status` response, if the request asks for them. Earlier releases ignore the metadata.

use crate::service::WireDetails;
use prost::Message;
use redoubt_types::{HolderId, Vitals};
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::metadata::{MetadataMap, MetadataValue};

const REQUEST_KEY: &str = "redoubt-wants-vitals";
const RESPONSE_KEY: &str = "redoubt-vitals-bin";

#[derive(Message)]
struct WireVitals {
    #[prost(bool, tag = "1")]
    is_disk_full: bool,
    #[prost(uint64, optional, tag = "2")]
    disk_full_in_seconds: Option<u64>,
    #[prost(string, repeated, tag = "3")]
    certificate_warnings: Vec<String>,
    #[prost(uint64, tag = "4")]
    commits: u64,
    #[prost(uint64, tag = "5")]
    commit_microseconds: u64,
    #[prost(string, repeated, tag = "6")]
    warnings: Vec<String>,
    #[prost(bool, tag = "7")]
    is_new_leader: bool,
    #[prost(btree_map = "uint64, message", tag = "8")]
    cells: BTreeMap<u64, WireDetails>,
}

/// Makes a request ask for the vitals.
pub fn request(metadata: &mut MetadataMap) {
    metadata.insert(REQUEST_KEY, MetadataValue::from_static("1"));
}

/// Whether a request asks for the vitals.
pub fn are_requested(metadata: &MetadataMap) -> bool {
    metadata.contains_key(REQUEST_KEY)
}

/// Adds the vitals to a response.
pub fn write(metadata: &mut MetadataMap, vitals: Vitals) {
    crate::region::write(metadata, vitals.region);
    let cells = vitals.cells.iter();
    let wire = WireVitals {
        is_disk_full: vitals.is_disk_full,
        disk_full_in_seconds: vitals.disk_full_in.map(|time| time.as_secs()),
        certificate_warnings: vitals.certificate_warnings,
        commits: vitals.commits,
        commit_microseconds: vitals.commit_time.as_micros() as u64,
        warnings: vitals.warnings,
        is_new_leader: vitals.is_new_leader,
        cells: cells.map(|(holder, cell)| (holder.get(), cell.into())).collect(),
    };
    metadata.insert_bin(RESPONSE_KEY, MetadataValue::from_bytes(&wire.encode_to_vec()));
}

/// Returns the vitals of a response, unless they are missing or invalid.
pub fn read(metadata: &MetadataMap) -> Option<Vitals> {
    let wire = WireVitals::decode(metadata.get_bin(RESPONSE_KEY)?.to_bytes().ok()?).ok()?;
    let mut vitals = Vitals::default();
    vitals.is_disk_full = wire.is_disk_full;
    vitals.disk_full_in = wire.disk_full_in_seconds.map(Duration::from_secs);
    vitals.certificate_warnings = wire.certificate_warnings;
    vitals.commits = wire.commits;
    vitals.commit_time = Duration::from_micros(wire.commit_microseconds);
    vitals.warnings = wire.warnings;
    vitals.is_new_leader = wire.is_new_leader;
    let cell = |(holder, cell): (u64, WireDetails)| Some((HolderId::new(holder)?, cell.into()));
    vitals.cells = wire.cells.into_iter().filter_map(cell).collect();
    vitals.region = crate::region::read(metadata).ok()?;
    Some(vitals)
}

#[cfg(test)]
mod tests {
    use super::*;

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
