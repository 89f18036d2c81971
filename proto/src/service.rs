//! Carries a cell's details and the state of the journal's service in the metadata of `ReportCell`. Version 0.1.0 ignores the metadata.

use prost::Message;
use redoubt_types::{CellDetails, Offset, ServerCondition, WallTime};
use tonic::metadata::{MetadataMap, MetadataValue};

const REQUEST_KEY: &str = "redoubt-cell-bin";
const RESPONSE_KEY: &str = "redoubt-service-bin";
/// The leader keeps each cell's version, and sends them all in the metadata of one response.
const VERSION_BYTES_MAX: usize = 64;

/// A condition's code is its index. Add new conditions at the end.
const CONDITIONS: [ServerCondition; 4] = [
    ServerCondition::Answers,
    ServerCondition::Loading,
    ServerCondition::Busy,
    ServerCondition::Silent,
];

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WireDetails {
    #[prost(string, optional, tag = "1")]
    version: Option<String>,
    #[prost(uint32, tag = "2")]
    server: u32,
    #[prost(bool, tag = "3")]
    gives_way: bool,
    #[prost(uint64, optional, tag = "4")]
    serving_wall_ms: Option<u64>,
    #[prost(bool, tag = "5")]
    is_read_replica: bool,
    #[prost(bool, tag = "6")]
    is_well_read_replica: bool,
    #[prost(bool, tag = "7")]
    knows_regions: bool,
    #[prost(fixed32, optional, tag = "8")]
    master_name_crc: Option<u32>,
}

impl From<&CellDetails> for WireDetails {
    fn from(details: &CellDetails) -> Self {
        let server = CONDITIONS.iter().position(|known| *known == details.server);
        WireDetails {
            version: details.version.clone(),
            server: server.unwrap_or_default() as u32,
            gives_way: details.gives_way,
            serving_wall_ms: details.serving_wall.map(WallTime::ms),
            is_read_replica: details.is_read_replica,
            is_well_read_replica: details.is_well_read_replica,
            knows_regions: details.knows_regions,
            master_name_crc: details.master_name_crc,
        }
    }
}

impl From<WireDetails> for CellDetails {
    fn from(wire: WireDetails) -> Self {
        let is_valid = |v: &String| v.len() <= VERSION_BYTES_MAX && v.bytes().all(|b| b.is_ascii_graphic());
        let mut details = CellDetails::default();
        details.version = wire.version.filter(is_valid);
        details.server = CONDITIONS.get(wire.server as usize).copied().unwrap_or_default();
        details.gives_way = wire.gives_way;
        details.serving_wall = wire.serving_wall_ms.map(WallTime::from_ms);
        details.is_read_replica = wire.is_read_replica;
        details.is_well_read_replica = wire.is_well_read_replica;
        details.knows_regions = wire.knows_regions;
        details.master_name_crc = wire.master_name_crc;
        details
    }
}

/// The state of a journal's service, as the leader knows it.
#[derive(Message)]
#[non_exhaustive]
pub struct ServiceState {
    /// The journal's tail.
    #[prost(uint64, tag = "1")]
    tail: u64,
    /// The serving cell's warning, if that cell serves no client.
    #[prost(string, optional, tag = "2")]
    pub outage: Option<String>,
    /// The writer's wall clock, which the next writer's clock must pass.
    #[prost(uint64, optional, tag = "3")]
    pub writer_wall_ms: Option<u64>,
    /// The code of the journal's role in its pair.
    #[prost(int32, tag = "4")]
    pub role: i32,
    /// Whether the journal has a partner in another region.
    #[prost(bool, tag = "5")]
    pub is_paired: bool,
}

impl ServiceState {
    /// Creates the state.
    pub fn new(tail: Offset, outage: Option<String>, writer_wall: Option<WallTime>) -> Self {
        ServiceState {
            tail: tail.get(),
            outage,
            role: 0,
            is_paired: false,
            writer_wall_ms: writer_wall.map(WallTime::ms),
        }
    }

    /// Returns the journal's tail.
    pub fn tail(&self) -> Offset {
        Offset::new(self.tail)
    }

    /// Adds the state to a response.
    pub fn write(&self, metadata: &mut MetadataMap) {
        metadata.insert_bin(RESPONSE_KEY, MetadataValue::from_bytes(&self.encode_to_vec()));
    }

    /// Returns the state in a response, unless it is missing or invalid.
    pub fn read(metadata: &MetadataMap) -> Option<Self> {
        ServiceState::decode(metadata.get_bin(RESPONSE_KEY)?.to_bytes().ok()?).ok()
    }
}

/// Adds a cell's details to its report.
pub fn write_details(metadata: &mut MetadataMap, details: &CellDetails) {
    let bytes = WireDetails::from(details).encode_to_vec();
    metadata.insert_bin(REQUEST_KEY, MetadataValue::from_bytes(&bytes));
}

/// Returns the details in a report, unless they are missing or invalid.
pub fn read_details(metadata: &MetadataMap) -> Option<CellDetails> {
    let wire = WireDetails::decode(metadata.get_bin(REQUEST_KEY)?.to_bytes().ok()?);
    Some(wire.ok()?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_keep_their_encoding_and_a_version_with_control_characters_is_dropped() {
        let (mut received, mut sent) = (MetadataMap::new(), MetadataMap::new());
        assert_eq!(read_details(&received), None);
        let bytes = [10, 1, b'7', 16, 3, 24, 1, 32, 9, 40, 1, 48, 1];
        received.insert_bin(REQUEST_KEY, MetadataValue::from_bytes(&bytes));
        let mut details = read_details(&received).unwrap();
        assert_eq!(
            (details.server, details.gives_way),
            (ServerCondition::Silent, true)
        );
        assert!(details.is_read_replica && details.is_well_read_replica);
        write_details(&mut sent, &details);
        assert_eq!(sent.get_bin(REQUEST_KEY), received.get_bin(REQUEST_KEY));
        details.version = Some("\x1b[2J".to_owned());
        write_details(&mut sent, &details);
        assert_eq!(read_details(&sent).unwrap().version, None);
    }
}
