//! Translates between `Report` and the older method `ReportCell`, whose metadata carries the further facts. Version 0.1.0 ignores the
//! metadata.

use crate::reports::{details_from, details_to, warning_from, warning_to};
use crate::{v1, zone};
use prost::Message;
use redoubt_types::warning::Warning;
use redoubt_types::{CellDetails, Offset, WallTime, Zone};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response};

const REQUEST_KEY: &str = "redoubt-cell-bin";
const RESPONSE_KEY: &str = "redoubt-service-bin";

/// Returns a report as an older leader takes it.
pub fn to_older_request(report: v1::ReportRequest) -> Request<v1::ReportCellRequest> {
    let mut request = Request::new(v1::ReportCellRequest {
        cluster_id: report.cluster_id,
        journal: report.journal,
        cell: report.cell,
    });
    zone::write(request.metadata_mut(), Zone::parse(&report.zone).ok().as_ref());
    if let Some(details) = report.details {
        write_details(request.metadata_mut(), &details_from(details));
    }
    request
}

/// Returns the report of an older cell.
pub fn from_older_request(request: Request<v1::ReportCellRequest>) -> Request<v1::ReportRequest> {
    let (zone, details) = (zone::read(request.metadata()), read_details(request.metadata()));
    request.map(|older| v1::ReportRequest {
        cluster_id: older.cluster_id,
        journal: older.journal,
        cell: older.cell,
        details: details.as_ref().map(details_to),
        zone: zone.as_ref().map_or("", Zone::as_str).to_owned(),
        ..v1::ReportRequest::default()
    })
}

/// Returns a response as an older cell takes it.
pub fn to_older_response(answer: v1::ReportResponse) -> Response<v1::ReportCellResponse> {
    let (refused, hand_over) = (answer.refused, answer.hand_over);
    let mut response = Response::new(v1::ReportCellResponse { refused, hand_over });
    if let Some(tail) = answer.tail {
        let state = ServiceState {
            tail,
            outage: answer.outage.map(|outage| warning_from(outage).to_string()),
            writer_wall_ms: answer.writer_wall_ms,
            role: answer.region_role,
            is_paired: answer.is_paired,
        };
        state.write(response.metadata_mut());
    }
    response
}

/// Returns the response of an older leader.
pub fn from_older_response(response: Response<v1::ReportCellResponse>) -> Response<v1::ReportResponse> {
    let state = ServiceState::read(response.metadata());
    let tail = state.as_ref().map(|state| state.tail);
    let state = state.unwrap_or_default();
    response.map(|older| v1::ReportResponse {
        refused: older.refused,
        hand_over: older.hand_over,
        tail,
        outage: state
            .outage
            .map(|text| warning_to(&Warning::of_older_peer(&text))),
        writer_wall_ms: state.writer_wall_ms,
        region_role: state.role,
        is_paired: state.is_paired,
        ..Default::default()
    })
}

/// The state of a journal's service, as the leader knows it.
#[derive(Message)]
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

/// Adds a cell's details to its report. The warnings and settings are left out, because metadata has little room.
pub fn write_details(metadata: &mut MetadataMap, details: &CellDetails) {
    let mut wire = details_to(details);
    wire.warnings.clear();
    wire.unsettled_settings.clear();
    metadata.insert_bin(REQUEST_KEY, MetadataValue::from_bytes(&wire.encode_to_vec()));
}

/// Returns the details in a report, unless they are missing or invalid.
pub fn read_details(metadata: &MetadataMap) -> Option<CellDetails> {
    let wire = v1::CellDetails::decode(metadata.get_bin(REQUEST_KEY)?.to_bytes().ok()?);
    wire.ok().map(details_from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::ServerCondition;
    use redoubt_types::warning::Topic;

    #[test]
    fn the_older_method_carries_a_report_and_its_response() {
        let report = v1::ReportRequest {
            cluster_id: "c".to_owned(),
            journal: "j".to_owned(),
            cell: Some(v1::Cell::default()),
            details: Some(v1::CellDetails {
                gives_way: true,
                ..Default::default()
            }),
            zone: "east".to_owned(),
            ..Default::default()
        };
        assert_eq!(
            from_older_request(to_older_request(report.clone())).into_inner(),
            report
        );
        let response = v1::ReportResponse {
            refused: None,
            hand_over: Some(3),
            tail: Some(0),
            outage: Some(warning_to(&Warning::new(Topic::Outage, "it is busy", "Wait."))),
            writer_wall_ms: Some(9),
            region_role: v1::RegionRole::Mirror.into(),
            is_paired: true,
            ..Default::default()
        };
        for response in [response, v1::ReportResponse::default()] {
            assert_eq!(
                from_older_response(to_older_response(response.clone())).into_inner(),
                response
            );
        }
    }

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
