//! Carries the codes of closed copies in the metadata of a refusal, or of a list of journals.
//! `GetStatus` carries the code as a field.

use crate::v1::GetStatusResponse;
use redoubt_types::Unavailable;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

const KEY: &str = "redoubt-closed-bin";
const CODES_MAX: usize = 4096;

/// A code's index is its number in the schema's enum `ClosedCopy`. Add new codes at the end.
const CODES: [Unavailable; 5] = [
    Unavailable::CopyFailed,
    Unavailable::CopyOpening,
    Unavailable::CopyWaitsForSpace,
    Unavailable::CopyRepairing,
    Unavailable::CopyReverted,
];

/// Returns the refusal of a node whose copy is closed. Its status is that of a node that is down, so the caller tries another node.
pub fn refusal(code: Unavailable, reason: &str) -> Status {
    let mut status = Status::unavailable(reason);
    write(status.metadata_mut(), [code]);
    status
}

/// Converts a [`refusal`] to the response of `GetStatus`.
///
/// # Errors
/// Returns any other error unchanged.
pub fn to_response(error: Status) -> Result<GetStatusResponse, Status> {
    match read(error.metadata()).first() {
        Some(code) => Ok(GetStatusResponse {
            closed: Some(number_of(*code).into()),
            closed_reason: error.message().to_owned(),
            ..Default::default()
        }),
        None => Err(error),
    }
}

/// Returns the [`refusal`] that a response of `GetStatus` stands for, if the copy is closed.
pub fn from_response(response: &GetStatusResponse) -> Option<Status> {
    Some(refusal(code_of(response.closed?), &response.closed_reason))
}

/// Adds one code for each closed copy, up to the size that metadata may have.
pub fn write(metadata: &mut MetadataMap, codes: impl IntoIterator<Item = Unavailable>) {
    let bytes = Vec::from_iter(codes.into_iter().take(CODES_MAX).map(number_of));
    metadata.insert_bin(KEY, MetadataValue::from_bytes(&bytes));
}

/// Returns the codes of [`write`]. An unknown code counts as a failed copy.
pub fn read(metadata: &MetadataMap) -> Vec<Unavailable> {
    let bytes = metadata.get_bin(KEY).and_then(|value| value.to_bytes().ok());
    bytes.into_iter().flatten().map(i32::from).map(code_of).collect()
}

fn number_of(code: Unavailable) -> u8 {
    CODES.iter().position(|known| *known == code).unwrap_or_default() as u8
}

fn code_of(number: i32) -> Unavailable {
    *CODES.get(number as usize).unwrap_or(&Unavailable::CopyFailed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Unavailable::{CopyFailed, CopyOpening, CopyRepairing, CopyReverted, CopyWaitsForSpace};

    #[test]
    fn codes_keep_their_encoding() {
        let mut metadata = MetadataMap::new();
        assert_eq!(read(&metadata), []);
        metadata.insert_bin(KEY, MetadataValue::from_bytes(&[1, 2, 3, 4, 0, 99]));
        let expected = [
            CopyOpening,
            CopyWaitsForSpace,
            CopyRepairing,
            CopyReverted,
            CopyFailed,
            CopyFailed,
        ];
        assert_eq!(read(&metadata), expected);
        assert_eq!(
            read(refusal(CopyRepairing, "any words").metadata()),
            [CopyRepairing]
        );
    }

    #[test]
    fn a_status_has_the_schemas_code_of_a_closed_copy() {
        use crate::v1::ClosedCopy;
        for (code, in_schema) in [
            (CopyFailed, ClosedCopy::Failed),
            (CopyOpening, ClosedCopy::Opening),
            (CopyWaitsForSpace, ClosedCopy::WaitsForSpace),
            (CopyRepairing, ClosedCopy::Repairing),
            (CopyReverted, ClosedCopy::Reverted),
        ] {
            let response = to_response(refusal(code, "any words")).unwrap();
            assert_eq!(response.closed, Some(in_schema.into()));
            let error = from_response(&response).unwrap();
            assert_eq!(
                (read(error.metadata()), error.message()),
                (vec![code], "any words")
            );
        }
        assert!(to_response(Status::permission_denied("another journal")).is_err());
        assert!(from_response(&GetStatusResponse::default()).is_none());
    }
}
