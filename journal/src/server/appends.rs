//! Serves a writer's stream of appends.

use super::request::check;
use super::responses::{invalid, proposal_refusal, unexpected_outcome};
use crate::admission::{AdmissionOutcome, AppendEntry, Command};
use crate::raft::{JournalCopy, PendingProposal};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use redoubt_proto::{InvalidField, epoch, replid, v1};
use redoubt_types::limits::{APPEND_WINDOW_BYTES, APPEND_WINDOW_ENTRIES, ENTRY_PAYLOAD_BYTES_ACCEPTED};
use redoubt_types::{Chain, Offset, WallTime};
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use tonic::Status;

/// The maximum number of bytes that one stream has proposed to Raft and that still await a response.
///
/// A follower responds to a heartbeat only after it has synced all earlier entries. So without this limit, a large backlog of entries would
/// delay the responses to heartbeats. The leader would then refuse new proposals, because it accepts proposals only while a quorum has
/// responded recently.
const PROPOSED_BYTES_MAX: usize = 2 * APPEND_WINDOW_BYTES;

/// Sends one response for each request, in order.
pub(crate) fn serve_appends(
    copy: Arc<JournalCopy>,
    mut requests: impl Stream<Item = Result<v1::AppendRequest, Status>> + Send + Unpin + 'static,
) -> BoxStream<'static, Result<v1::AppendResponse, Status>> {
    // One task proposes in stream order, and the responses follow in the same order. The channel between them also limits the entries that
    // a stream has in flight.
    let (tx, rx) = mpsc::channel(2 * APPEND_WINDOW_ENTRIES);
    let byte_budget = Arc::new(Semaphore::new(PROPOSED_BYTES_MAX));
    let proposing = copy.env().clone().spawn(async move {
        // An undecodable request has no id to respond to. Its error ends the stream, after the responses to all earlier requests.
        while let Some(request) = requests.next().await {
            let (broken, step) = match request {
                Ok(request) => {
                    let bytes = request.entry.as_ref().map_or(0, |entry| entry.payload.len());
                    let bytes = bytes.min(PROPOSED_BYTES_MAX) as u32;
                    let permit = byte_budget.clone().acquire_many_owned(bytes).await;
                    let id = request.request_id;
                    (false, Ok((id, propose(&copy, request).await, permit)))
                }
                Err(status) => (true, Err(status)),
            };
            if tx.send(step).await.is_err() || broken {
                return;
            }
        }
    });
    let responses = stream::unfold((rx, proposing), |(mut rx, proposing)| async move {
        let response = match rx.recv().await? {
            Ok((request_id, proposed, _permit)) => Ok(await_response(request_id, proposed).await),
            Err(status) => Err(status),
        };
        Some((response, (rx, proposing)))
    });
    responses.boxed()
}

fn decode_entry(e: Option<v1::Entry>) -> Result<AppendEntry, InvalidField> {
    let e = e.ok_or_else(|| InvalidField::new("entry", "is missing"))?;
    if e.payload.len() > ENTRY_PAYLOAD_BYTES_ACCEPTED {
        let why = format!(
            "holds {} bytes, at most {ENTRY_PAYLOAD_BYTES_ACCEPTED} are taken",
            e.payload.len()
        );
        return Err(InvalidField::new("entry.payload", why));
    }
    if e.start.checked_add(e.payload.len() as u64).is_none() {
        return Err(InvalidField::new("entry.start", "ends beyond 2^64"));
    }
    Ok(AppendEntry {
        epoch: epoch("entry.epoch", e.epoch)?,
        replid: replid("entry.replid", &e.replid)?,
        start: Offset::new(e.start),
        chain: Chain::from_u64(e.chain),
        payload_crc: e.payload_crc,
        captured: WallTime::from_ms(e.captured_wall_ms),
        payload: e.payload,
    })
}

/// Proposes one append. Its order in the log is fixed when this returns.
async fn propose(copy: &JournalCopy, request: v1::AppendRequest) -> Result<PendingProposal, v1::Refusal> {
    check(copy, &request.cluster_id, &request.journal)?;
    let entry = decode_entry(request.entry).map_err(invalid)?;
    copy.propose(&Command::Append(entry))
        .await
        .map_err(proposal_refusal)
}

async fn await_response(
    request_id: u64,
    proposed: Result<PendingProposal, v1::Refusal>,
) -> v1::AppendResponse {
    use v1::append_response::Outcome;
    let outcome = match proposed {
        Ok(proposed) => proposed.verdict().await.map_err(proposal_refusal),
        Err(refused) => Err(refused),
    };
    let admitted = |end: Offset, tail: Offset, duplicate| {
        Outcome::Admitted(v1::Admitted {
            end: end.get(),
            duplicate,
            tail: tail.get(),
        })
    };
    let outcome = match outcome {
        Ok(AdmissionOutcome::Admitted { end, tail, .. }) => admitted(end, tail, false),
        Ok(AdmissionOutcome::Duplicate { end, tail }) => admitted(end, tail, true),
        Ok(other) => Outcome::Refused(unexpected_outcome(&other)),
        Err(refused) => Outcome::Refused(refused),
    };
    v1::AppendResponse {
        request_id,
        outcome: Some(outcome),
    }
}
