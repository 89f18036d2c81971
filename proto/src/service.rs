//! Carries the state of a journal's service in the metadata of `ReportCell`. Earlier releases ignore the metadata.

use prost::Message;
use redoubt_types::Offset;
use tonic::metadata::{MetadataMap, MetadataValue};

const REQUEST_KEY: &str = "redoubt-gives-way";
const RESPONSE_KEY: &str = "redoubt-service-bin";

#[derive(Message)]
struct WireService {
    #[prost(uint64, tag = "1")]
    tail: u64,
    #[prost(string, optional, tag = "2")]
    outage: Option<String>,
}

/// Makes the serving cell's report ask for a handover to a fit standby.
pub fn give_way(metadata: &mut MetadataMap) {
    metadata.insert(REQUEST_KEY, MetadataValue::from_static("1"));
}

/// Whether a report asks for a handover.
pub fn gives_way(metadata: &MetadataMap) -> bool {
    metadata.contains_key(REQUEST_KEY)
}

/// Adds the journal's tail to a response, and the serving cell's warning if that cell serves no client.
pub fn write(metadata: &mut MetadataMap, tail: Offset, outage: Option<String>) {
    let tail = tail.get();
    let bytes = WireService { tail, outage }.encode_to_vec();
    metadata.insert_bin(RESPONSE_KEY, MetadataValue::from_bytes(&bytes));
}

/// Returns the values of [`write`], unless they are missing or invalid.
pub fn read(metadata: &MetadataMap) -> Option<(Offset, Option<String>)> {
    let wire = WireService::decode(metadata.get_bin(RESPONSE_KEY)?.to_bytes().ok()?).ok()?;
    Some((Offset::new(wire.tail), wire.outage))
}
