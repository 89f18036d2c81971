//! Serves a writer's stream of appends.

#[cfg(test)]
mod tests;

use super::request::check;
use super::responses::{invalid, proposal_refusal, unexpected_outcome};
use crate::admission::{AdmissionOutcome, AppendEntry, Command};
use crate::copy::JournalCopy;
use crate::proposal::PendingProposal;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use redoubt_proto::{InvalidField, epoch, replid, required, v1};
use redoubt_types::limits::{APPEND_WINDOW_BYTES, APPEND_WINDOW_ENTRIES, ENTRY_PAYLOAD_BYTES_ACCEPTED};
use redoubt_types::{BootTime, Chain, Offset, WallTime};
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::Status;
use v1::append_response::Outcome;

/// The maximum number of bytes that one stream has proposed to Raft and that still await a response. The last entry may cross it.
///
/// Without this limit, a large backlog of entries would delay the writer's renewals, and fill the node's memory.
const PROPOSED_BYTES_MAX: usize = 2 * APPEND_WINDOW_BYTES;

/// The maximum number of requests of one stream that await a response.
const PROPOSED_ENTRIES_MAX: usize = 2 * APPEND_WINDOW_ENTRIES;

/// A request that awaits its response.
struct Unanswered {
    request_id: u64,
    payload_bytes: usize,
    received_at: BootTime,
    proposed: Result<PendingProposal, v1::Refusal>,
}

/// Sends one response for each request, in order. The task that polls the responses also reads and proposes the requests.
pub(crate) fn serve_appends(
    copy: Arc<JournalCopy>,
    requests: impl Stream<Item = Result<v1::AppendRequest, Status>> + Send + 'static,
) -> BoxStream<'static, Result<v1::AppendResponse, Status>> {
    let measured = copy.clone();
    let on_commit = move |append: &Unanswered| {
        let now = measured.env().now_for_monitoring();
        let duration = now.since(append.received_at);
        measured.appends.longest.record(duration, now);
        measured.appends.durations.record_duration(duration);
        measured.appends.sizes.record_size(append.payload_bytes);
    };
    let proposals = requests.and_then(move |request| {
        let copy = copy.clone();
        async move {
            Ok(Unanswered {
                request_id: request.request_id,
                payload_bytes: request.entry.as_ref().map_or(0, |entry| entry.payload.len()),
                received_at: copy.env().now_for_monitoring(),
                proposed: propose(&copy, request).await,
            })
        }
    });
    respond_in_order(proposals.boxed(), on_commit)
}

/// Takes proposals while the stream is within its limits, and yields their responses. Calls `on_commit` for each append that adds bytes.
fn respond_in_order(
    mut proposals: BoxStream<'static, Result<Unanswered, Status>>,
    on_commit: impl Fn(&Unanswered) + Send + 'static,
) -> BoxStream<'static, Result<v1::AppendResponse, Status>> {
    let (mut unanswered, mut proposed_bytes) = (VecDeque::<Unanswered>::new(), 0);
    let (mut has_ended, mut error) = (false, None);
    let responses = stream::poll_fn(move |cx| {
        loop {
            if let Some(first) = unanswered.front_mut()
                && let Poll::Ready(response) = first.poll_response(cx)
            {
                if matches!(&response.outcome, Some(Outcome::Admitted(admitted)) if !admitted.duplicate) {
                    on_commit(first);
                }
                proposed_bytes -= first.payload_bytes;
                unanswered.pop_front();
                return Poll::Ready(Some(Ok(response)));
            }
            if has_ended && unanswered.is_empty() {
                // An undecodable request has no id to respond to. Its error ends the stream, after the responses to all earlier requests.
                return Poll::Ready(error.take().map(Err));
            }
            if has_ended || unanswered.len() >= PROPOSED_ENTRIES_MAX || proposed_bytes >= PROPOSED_BYTES_MAX {
                return Poll::Pending;
            }
            match ready!(proposals.poll_next_unpin(cx)) {
                Some(Ok(next)) => {
                    proposed_bytes += next.payload_bytes;
                    unanswered.push_back(next);
                }
                last => (has_ended, error) = (true, last.and_then(Result::err)),
            }
        }
    });
    responses.boxed()
}

fn decode_entry(e: Option<v1::Entry>) -> Result<AppendEntry, InvalidField> {
    let e = required("entry", e)?;
    if e.payload.len() > ENTRY_PAYLOAD_BYTES_ACCEPTED {
        let why = format!(
            "holds {} bytes, but the limit is {ENTRY_PAYLOAD_BYTES_ACCEPTED}",
            e.payload.len()
        );
        return Err(InvalidField::new("entry.payload", why));
    }
    if e.start.checked_add(e.payload.len() as u64).is_none() {
        return Err(InvalidField::new(
            "entry.start",
            "is too large: the entry would end beyond offset 2^64",
        ));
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

impl Unanswered {
    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<v1::AppendResponse> {
        let outcome = match &mut self.proposed {
            Ok(proposed) => ready!(proposed.poll_verdict(cx)).map_err(proposal_refusal),
            Err(refused) => Err(refused.clone()),
        };
        Poll::Ready(response(self.request_id, outcome))
    }
}

fn response(request_id: u64, outcome: Result<AdmissionOutcome, v1::Refusal>) -> v1::AppendResponse {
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
