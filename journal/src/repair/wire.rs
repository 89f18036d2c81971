//! Builds and reads the responses to `FetchEntries`.

use crate::raft::types::{entry_from_disk, entry_to_wire, log_id_from_disk, log_id_to_wire};
use crate::storage::{FILLER_LEADER, LogId, LogRecord};
use redoubt_proto::v1;
use tonic::Response;
use tonic::metadata::MetadataValue;

/// The key of the response's metadata that holds the code of a [`FetchError`].
const CODE_KEY: &str = "redoubt-fetch-error";
const CODE_TRIMMED: &str = "trimmed";

/// The reason why a peer's records can't fill a gap.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FetchError {
    /// The records lie before the beginning of the peer's log.
    #[error("it has trimmed these records")]
    Trimmed,
    /// Any other reason. A later attempt may succeed.
    #[error("{0}")]
    Other(String),
}

impl From<String> for FetchError {
    fn from(why: String) -> Self {
        FetchError::Other(why)
    }
}

/// Builds the response to a fetch.
pub(crate) fn fetch_response(
    records: Vec<LogRecord>,
    before: Option<LogId>,
    last: Option<LogId>,
    committed_end: u64,
) -> Result<v1::RaftFetchResponse, FetchError> {
    if records.iter().any(|r| r.id.leader == FILLER_LEADER) {
        return Err("the peer has also lost one of the needed records"
            .to_owned()
            .into());
    }
    let to_wire = |id: LogId| log_id_to_wire(&log_id_from_disk(&id));
    let entries = records
        .into_iter()
        .map(|r| entry_from_disk(r).map(|e| entry_to_wire(&e)))
        .collect::<Result<_, _>>();
    Ok(v1::RaftFetchResponse {
        entries: entries.map_err(|e| e.to_string())?,
        before: before.filter(|id| id.leader != FILLER_LEADER).map(to_wire),
        last: last.filter(|id| id.leader != FILLER_LEADER).map(to_wire),
        committed_end,
        refused: None,
    })
}

/// Converts the result of a fetch to its gRPC response.
pub(crate) fn to_grpc(result: Result<v1::RaftFetchResponse, FetchError>) -> Response<v1::RaftFetchResponse> {
    let is_trimmed = matches!(result, Err(FetchError::Trimmed));
    let mut response = Response::new(result.unwrap_or_else(|error| v1::RaftFetchResponse {
        refused: Some(error.to_string()),
        ..Default::default()
    }));
    if is_trimmed {
        response
            .metadata_mut()
            .insert(CODE_KEY, MetadataValue::from_static(CODE_TRIMMED));
    }
    response
}

/// Converts a gRPC response to the result of the fetch.
pub(super) fn from_grpc(
    response: Response<v1::RaftFetchResponse>,
) -> Result<v1::RaftFetchResponse, FetchError> {
    let (metadata, response, _) = response.into_parts();
    let Some(why) = response.refused else {
        return Ok(response);
    };
    match metadata.get(CODE_KEY) {
        Some(code) if code == CODE_TRIMMED => Err(FetchError::Trimmed),
        _ => Err(FetchError::Other(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trimmed_log_is_known_by_its_code() {
        let mut reworded = to_grpc(Err(FetchError::Trimmed));
        reworded.get_mut().refused = Some("another text".to_owned());
        assert_eq!(from_grpc(reworded), Err(FetchError::Trimmed));
        let other = || Err(FetchError::Other("no".to_owned()));
        assert_eq!(from_grpc(to_grpc(other())), other());
    }
}
