//! Converts admission results and errors to gRPC responses.

use crate::admission::{AdmissionOutcome, Refused};
use crate::raft::ProposeError;
use crate::tail::TailError;
pub(crate) use redoubt_proto::refusal;
use redoubt_proto::{InvalidField, position, v1};
use std::time::Duration;
use v1::Reason;

/// The retry delay after a refusal whose cause is expected to pass quickly.
const RETRY_SOON: Duration = Duration::from_millis(50);
/// The retry delay when an administrator may have to free space.
const RETRY_WHEN_FULL: Duration = Duration::from_millis(500);

pub(crate) fn invalid(e: InvalidField) -> v1::Refusal {
    refusal(Reason::Invalid, e.to_string())
}

pub(crate) fn invalid_field(field: &'static str, why: impl Into<String>) -> v1::Refusal {
    invalid(InvalidField::new(field, why))
}

pub(crate) fn proposal_refusal(e: ProposeError) -> v1::Refusal {
    let message = e.to_string();
    match e {
        ProposeError::NotBootstrapped => refusal(Reason::NotBootstrapped, message),
        ProposeError::NotLeader { leader } => v1::Refusal {
            leader,
            ..refusal(Reason::NotLeader, message)
        },
        ProposeError::NotReady(_) => retryable_refusal(Reason::NotReady, message, RETRY_SOON),
        ProposeError::NoRoom | ProposeError::OverQuota { .. } => {
            retryable_refusal(Reason::NoRoom, message, RETRY_WHEN_FULL)
        }
    }
}

fn retryable_refusal(reason: Reason, message: String, after: Duration) -> v1::Refusal {
    v1::Refusal {
        retry_after_ms: Some(after.as_millis() as u64),
        ..refusal(reason, message)
    }
}

pub(crate) fn admission_refusal(r: &Refused) -> v1::Refusal {
    let (reason, at) = match r {
        Refused::NotBootstrapped => (Reason::NotBootstrapped, None),
        Refused::OtherCluster(_) => (Reason::WrongCluster, None),
        Refused::Fenced { .. } => (Reason::Fenced, None),
        Refused::NeverGranted(_) => (Reason::Invalid, None),
        Refused::LeaseRenewed => (Reason::LeaseRenewed, None),
        Refused::Lineage(_) | Refused::SessionNotAtTail { .. } => (Reason::Lineage, None),
        Refused::Mismatch { at, .. } => (Reason::Mismatch, Some(position(at))),
        Refused::Checksum { .. } => (Reason::Checksum, None),
        Refused::Framing(_) => (Reason::Framing, None),
        Refused::Base(_) => (Reason::BadBase, None),
    };
    v1::Refusal {
        position: at,
        ..refusal(reason, r.to_string())
    }
}

pub(crate) fn tail_refusal(e: TailError) -> v1::Refusal {
    let message = e.to_string();
    match e {
        TailError::NotReady(e) => proposal_refusal(e),
        TailError::BeforeBeginning { .. } => refusal(Reason::BeforeBeginning, message),
        TailError::BeyondEnd { .. } => refusal(Reason::BeyondEnd, message),
        TailError::Damaged { .. } | TailError::Confused { .. } => refusal(Reason::Damaged, message),
    }
}

pub(crate) fn unexpected_outcome(outcome: &AdmissionOutcome) -> v1::Refusal {
    match outcome {
        AdmissionOutcome::Refused(r) => admission_refusal(r),
        other => refusal(
            Reason::NotReady,
            format!("bug: the request had an unexpected outcome in the Raft log: {other:?}"),
        ),
    }
}
