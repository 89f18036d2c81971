//! Serves the calls that read, upload and commit bases, and those that schedule compaction.

use super::request::check;
use super::responses::{invalid, invalid_field, proposal_refusal, refusal, unexpected_outcome};
use crate::admission::{AdmissionOutcome, Adopt, NewBase};
use crate::base::commit::BaseCommand;
use crate::base::{Incoming, PutError, ReadBaseError};
use crate::budget::Account;
use crate::compaction::leader::Routine;
use crate::compaction::{CompactionState, Offer, notes};
use crate::copy::JournalCopy;
use crate::open_copy::OpenCopy;
use futures_util::stream::{self, BoxStream, StreamExt};
use redoubt_proto::{epoch, holder, v1};
use redoubt_types::limits::BASE_CHUNK_BYTES;
use redoubt_types::warning::Warning;
use redoubt_types::{Base, BaseName, payload_crc};
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};
use v1::Reason;
use v1::get_base_response::Event;
use v1::put_base_request::Part;
use v1::put_base_response::Outcome;

/// The maximum length of a replay's name, and of each other text in a request.
const TEXT_BYTES_MAX: usize = 1024;
/// The maximum number of divergent replicas in a replay's report.
pub(crate) const DIFFERING_MAX: usize = 64;
/// The maximum number of responses that are queued for a client that uploads a base.
const RESPONSE_QUEUE_MAX: usize = 16;

pub(crate) type GetBaseStream = BoxStream<'static, Result<v1::GetBaseResponse, Status>>;
pub(crate) type PutBaseStream = BoxStream<'static, Result<v1::PutBaseResponse, Status>>;
type NextPart = Result<Option<Part>, v1::Refusal>;

fn read_refusal(e: &ReadBaseError) -> v1::Refusal {
    let reason = match e {
        ReadBaseError::NotHeld(_) => Reason::NoBase,
        ReadBaseError::Damaged { .. } | ReadBaseError::Io { .. } => Reason::Damaged,
    };
    refusal(reason, e.to_string())
}

fn put_refusal(e: PutError) -> v1::Refusal {
    let reason = match e {
        PutError::Bad { .. } => Reason::BadBase,
        PutError::Busy(_) | PutError::Again(_) => Reason::NotReady,
        PutError::NoRoom(_) => Reason::NoRoom,
        PutError::Io { .. } => Reason::Damaged,
    };
    refusal(reason, e.to_string())
}

/// Streams a base's RDB from the requested byte on.
pub(crate) fn get(copy: Arc<JournalCopy>, account: Arc<Account>, r: v1::GetBaseRequest) -> GetBaseStream {
    let requested_name = check(&copy, &r.cluster_id, &r.journal).and_then(|()| {
        let name = r.name.as_ref().map(redoubt_proto::base_name_from);
        name.ok_or_else(|| invalid_field("name", "is missing"))
    });
    let event = |event| Ok(v1::GetBaseResponse { event: Some(event) });
    let name = match requested_name {
        Ok(name) => name,
        Err(refused) => return stream::iter([event(Event::Refused(refused))]).boxed(),
    };
    let next = move |at: Option<(Arc<JournalCopy>, Arc<Account>, BaseName, u64)>| async move {
        let (copy, account, name, from) = at?;
        let _reading = match account.reserve(BASE_CHUNK_BYTES) {
            Ok(hold) => hold,
            Err(e) => {
                let refused = refusal(Reason::NotReady, e.to_string());
                return Some((event(Event::Refused(refused)), None));
            }
        };
        match copy.read_base(name, from).await {
            Ok(bytes) if bytes.is_empty() => None,
            Ok(bytes) => {
                let next_byte = from + bytes.len() as u64;
                let chunk = redoubt_proto::base_chunk(from, bytes);
                Some((event(Event::Chunk(chunk)), Some((copy, account, name, next_byte))))
            }
            Err(e) => Some((event(Event::Refused(read_refusal(&e))), None)),
        }
    };
    stream::unfold(Some((copy, account, name, r.start.unwrap_or(r.from))), next).boxed()
}

/// Lists the bases on this node that a restore can start from.
pub(crate) async fn list(copy: &JournalCopy, r: &v1::ListBasesRequest) -> v1::ListBasesResponse {
    let (beginning, _) = copy.begins_at();
    let (bases, refused) = match check(copy, &r.cluster_id, &r.journal) {
        Ok(()) => (copy.bases_vouched_for().await, None),
        Err(refused) => (Vec::new(), Some(refused)),
    };
    v1::ListBasesResponse {
        bases: bases.iter().map(redoubt_proto::base).collect(),
        beginning: beginning.get(),
        refused,
    }
}

/// Receives a base. The caller has already read the first part, and passes it as `first`. The transfer ends when `closed` resolves.
pub(crate) fn put(
    copy: &Arc<JournalCopy>,
    closed: impl Future<Output = ()> + Send + 'static,
    first: NextPart,
    parts: Streaming<v1::PutBaseRequest>,
) -> PutBaseStream {
    let (outcomes, receiver) = mpsc::channel(RESPONSE_QUEUE_MAX);
    let received = receive_base(copy.clone(), first, parts, outcomes);
    let task = copy.env().spawn(async move {
        tokio::select! {
            biased; // a closed copy's directory may be open again, and must not be written to
            () = closed => {}
            () = received => {}
        }
    });
    let responses = stream::unfold((receiver, task), |(mut receiver, task)| async move {
        let outcome = Some(receiver.recv().await?);
        Some((Ok(v1::PutBaseResponse { outcome }), (receiver, task)))
    });
    responses.boxed()
}

async fn receive_base(
    copy: Arc<JournalCopy>,
    first: NextPart,
    mut parts: Streaming<v1::PutBaseRequest>,
    outcomes: mpsc::Sender<Outcome>,
) {
    let received = async {
        let started = begin(&copy, first?).await?;
        let Some(mut incoming) = started else {
            return Ok(());
        };
        if outcomes.send(Outcome::Stored(incoming.came())).await.is_err() {
            return Ok(());
        }
        while !incoming.is_whole() {
            let Some(Part::Chunk(chunk)) = next_part(&mut parts).await? else {
                return Err(refusal(
                    Reason::Invalid,
                    "the upload of the base ended before its last chunk",
                ));
            };
            let next = incoming.came();
            if chunk.from != next {
                let why = format!("is {}, but the next chunk must begin at byte {next}", chunk.from);
                return Err(invalid_field("chunk.from", why));
            }
            if payload_crc(&chunk.bytes) != chunk.crc {
                let why = format!("the base's chunk at byte {next} was damaged in transit");
                return Err(refusal(Reason::Checksum, why));
            }
            let (rest, durable) = incoming.write(chunk.bytes).await.map_err(put_refusal)?;
            incoming = rest;
            // Don't wait: a sender that does not read its responses must not stop the transfer.
            if let Some(durable) = durable {
                drop(outcomes.try_send(Outcome::Stored(durable)));
            }
        }
        incoming.finish().await.map_err(put_refusal)
    };
    let outcome = match received.await {
        Ok(()) => Outcome::Held(true),
        Err(refused) => Outcome::Refused(refused),
    };
    // The sender may have disconnected.
    drop(outcomes.send(outcome).await);
}

pub(crate) async fn next_part(parts: &mut Streaming<v1::PutBaseRequest>) -> NextPart {
    match parts.message().await {
        Ok(message) => Ok(message.and_then(|m| m.part)),
        Err(status) => Err(refusal(Reason::Invalid, status.message())),
    }
}

async fn begin(copy: &JournalCopy, part: Option<Part>) -> Result<Option<Incoming>, v1::Refusal> {
    let Some(Part::Start(start)) = part else {
        return Err(invalid_field(
            "start",
            "must be the first message of a base's upload",
        ));
    };
    check(copy, &start.cluster_id, &start.journal)?;
    let base = decode_base(start.base.as_ref())?;
    // A base that is not newer than the journal's current base can never replace it, so skip the transfer.
    if let Some(current) = copy.state().admission.base()
        && base.at() <= current.at()
        && base.name != current.name
    {
        let why = format!(
            "base {} is not newer than the journal's current base {}",
            base.name, current.name
        );
        return Err(refusal(Reason::BadBase, why));
    }
    if let Some(quota) = copy.usage().quota.disk_bytes.filter(|quota| base.bytes > *quota) {
        let why = format!(
            "the base has {} bytes, more than the journal's disk quota of {quota}",
            base.bytes
        );
        return Err(refusal(Reason::NoRoom, why));
    }
    copy.bases().begin(base).await.map_err(put_refusal)
}

fn decode_base(base: Option<&v1::Base>) -> Result<Base, v1::Refusal> {
    let base = base.ok_or_else(|| invalid_field("base", "is missing"))?;
    let base = redoubt_proto::base_from(base).map_err(invalid)?;
    if base.server.len() > TEXT_BYTES_MAX {
        return Err(invalid_field("base.server", "is too long"));
    }
    // A client escapes the line breaks in most text that it receives from a node, so that the text is safe to print. But a client must
    // forward a base's manifest (the `Base` that describes the RDB) unchanged, so the manifest must contain no line break.
    if base.server.contains('\n') {
        return Err(invalid_field("base.server", "has more than one line"));
    }
    Ok(base)
}

/// Makes the base in the request the journal's current base.
pub(crate) async fn commit(copy: &JournalCopy, r: v1::CommitBaseRequest) -> Result<(), v1::Refusal> {
    check(copy, &r.cluster_id, &r.journal)?;
    let base = decode_base(r.base.as_ref())?;
    let name = base.name;
    let command = match r.adopt_as {
        None => BaseCommand::New(NewBase {
            base,
            previous: r.previous.as_ref().map(redoubt_proto::base_name_from),
        }),
        Some(writer) => BaseCommand::Adopt(Adopt {
            epoch: epoch("adopt_as", writer).map_err(invalid)?,
            base,
        }),
    };
    match copy.commit_base(command).await.map_err(proposal_refusal)? {
        Ok(AdmissionOutcome::Done) => {
            tracing::info!(base = %name, "the journal has a new base");
            Ok(())
        }
        Ok(AdmissionOutcome::Adopted(at)) => {
            tracing::info!(base = %name, %at, "the journal has adopted a running server's dataset as its first base");
            Ok(())
        }
        Ok(other) => Err(unexpected_outcome(&other)),
        Err(why) => Err(refusal(Reason::BadBase, why)),
    }
}

/// Handles a replay's offer to compact, and returns whether that replay should compact now.
pub(crate) async fn offer(
    open: &OpenCopy,
    r: v1::OfferFoldRequest,
    is_resting: bool,
    obstacle: Option<Warning>,
) -> Result<bool, v1::Refusal> {
    let copy = &open.copy;
    check(copy, &r.cluster_id, &r.journal)?;
    let is_short = |text: &str| text.len() <= TEXT_BYTES_MAX;
    let names = |all: &[String]| all.len() <= DIFFERING_MAX && all.iter().all(|name| is_short(name));
    if !is_short(&r.replay) {
        return Err(invalid_field(
            "replay",
            "the name in a replay's report of its compactions is too long",
        ));
    }
    if !names(&r.differing) {
        return Err(invalid_field(
            "differing",
            "a replay's list of the replicas that differ from the journal is too long",
        ));
    }
    let message: String = r.message.chars().take(TEXT_BYTES_MAX).collect();
    let compaction_state = match r.state() {
        v1::FoldState::Folding => CompactionState::Running(message),
        v1::FoldState::Failed => CompactionState::Failed(message),
        v1::FoldState::Done => CompactionState::Done,
        v1::FoldState::Idle | v1::FoldState::Unspecified => CompactionState::Idle,
    };
    // A replay without a replica reports load 0, so it would normally be chosen first. But it must check the result of a compaction against
    // the replica of another replay. If that replica listens on loopback, its address means a different server on each host. For example,
    // the serving cell's replay has no replica, and on that replay's host the loopback address would lead to the cell's own master. So if a
    // replica listens on loopback, a replay without a replica is chosen last.
    let load = match r.load {
        0 if open.replica_reports.has_loopback_replica(copy.env()) => Offer::LAST_RESORT,
        load => load,
    };
    // A compaction would fork a server that is catching up, and so delay its takeover.
    let has_server = match open.cells.all(copy.env().now()).is_empty() {
        true => r.load > 0,
        false => copy.state().serving_writer(copy.env().now()).is_some(),
    };
    let routine = match (has_server, is_resting) {
        (false, _) => Routine::Never,
        (true, true) => Routine::Rests,
        (true, false) => Routine::Takes,
    };
    let offer = Offer {
        replay: r.replay,
        holder: holder("holder", r.holder).map_err(invalid)?,
        load,
        state: compaction_state,
        differing: r.differing,
    };
    copy.compaction_schedule().hear_obstacle(offer.holder, obstacle);
    copy.compaction
        .answer_offer(offer, routine)
        .await
        .map_err(proposal_refusal)
}

/// Stores a replay's note. Returns the notes of the other replays, and their version.
pub(crate) async fn exchange_notes(
    copy: &JournalCopy,
    r: v1::ExchangeNotesRequest,
) -> Result<(Vec<v1::ReplayNote>, u64), v1::Refusal> {
    check(copy, &r.cluster_id, &r.journal)?;
    let note = r.note.unwrap_or_default();
    holder("holder", note.holder).map_err(invalid)?;
    if note.content.len() > notes::CONTENT_BYTES_MAX {
        return Err(invalid_field("content", "a replay's note is too long"));
    }
    let compaction = &copy.compaction;
    compaction
        .consensus
        .leading_with_quorum()
        .map_err(proposal_refusal)?;
    Ok(compaction.notes.exchange(copy.env(), note, r.known_version).await)
}

/// Requests a compaction.
pub(crate) fn compact(copy: &JournalCopy, r: &v1::CompactRequest) -> Result<(), v1::Refusal> {
    check(copy, &r.cluster_id, &r.journal)?;
    match copy.want_compaction().map_err(proposal_refusal)? {
        true => Ok(()),
        false if copy.state().admission.base().is_none() => Err(refusal(
            Reason::BadBase,
            "there is nothing to compact: the journal is empty",
        )),
        false => Err(refusal(
            Reason::BadBase,
            "there is nothing to compact: the base already covers the whole journal",
        )),
    }
}
