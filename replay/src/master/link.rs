//! Serves one replica's connection (a link): the handshake, the reply to PSYNC, and the stream.
//!
//! The link answers a PSYNC only after a quorum has confirmed the journal's tail (H8). Until then, the link sends only newlines. Once the
//! stream has begun, the link adds no bytes of its own (H15). The link buffers one journal entry plus [`LINK_BUFFER_BYTES`], and reads the
//! journal only as fast as the replica reads. [`LinkPlan`] decides what may be sent.

use super::budget::Share;
use super::full_sync::{FullSync, check_loadable, continue_from_min};
use super::registry::address;
use super::save::{Data, OTHER_DATA, Who, knows};
use super::shared::Shared;
use super::{hold, login};
use crate::config::{
    CATCH_UP_POLL_EVERY, CLOSE_DEADLINE, HANDSHAKE_DEADLINE, KEEPALIVE_EVERY, LINK_BUFFER_BYTES,
    REPLICA_SILENCE_MAX,
};
use crate::source::{LinkAction, LinkPlan, PlanError, confirmed};
use bytes::{BufMut, BytesMut};
use futures_util::FutureExt;
use redoubt_client::{CatchUp, Client, ClientError, Description, TailError, TailEvent};
use redoubt_env::net::Conn;
use redoubt_resp::psync::{
    HandshakeError, MasterHandshake, PsyncAnswer, PsyncAsk, PsyncRequest, ReplicaAcks, answer,
};
use redoubt_types::limits::{HANDSHAKE_REQUEST_BYTES_MAX, RPC_DEADLINE};
use redoubt_types::{JournalName, Lineage, LineageStep, Offset, RepairKind};
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter, split};

/// Why a link ended unexpectedly. A link ends normally at the offset where the journal's stream changes to a newer replid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("the replica closed the connection")]
    Closed,
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Handshake(#[from] HandshakeError),
    #[error("the peer closed the connection before it sent PSYNC")]
    NoRequest,
    #[error("the peer sent no PSYNC within {HANDSHAKE_DEADLINE:?}")]
    Slow,
    #[error("the replica was silent for {REPLICA_SILENCE_MAX:?}")]
    Silent,
    #[error("refused: {why}")]
    Refused { why: String, remedy: &'static str },
    #[error("can't send the journal's base to the replica: {0}")]
    Base(ClientError),
    #[error("can't read the journal: {0}")]
    Tail(#[from] TailError),
    #[error("the journal's next bytes don't follow those that the replica has received, which is a bug: {0}")]
    Plan(#[from] PlanError),
    #[error("the replica's data differs from the journal, so the replica must do a full sync")]
    Differs,
    #[error("a compaction or a repair gives the replica a full sync")]
    Reloads,
    #[error("the replica has stopped reading, so the replay gives its buffer memory to another replica")]
    Stalled,
    #[error("the link served only to read the replica's dataset, so the replica must reconnect")]
    UsedForSave,
}

const SAME_PROGRAM: &str = "Start that replica with the same product and version as the master, and with the master's modules. Give it \
                            enough memory, and space in its `dir`, for the dataset.";
const START_NODES: &str = "Start each journal node that `redoubt status` shows as down. If all run, `redoubt compact` makes a new base.";

impl LinkError {
    /// Returns the remedy for a link that keeps ending in this way, or `None` if that is no fault. `is_loading` says that the replica was
    /// sent a base, and has not loaded it.
    fn remedy(&self, is_loading: bool) -> Option<&'static str> {
        match self {
            LinkError::Refused { remedy, .. } => Some(remedy),
            LinkError::Tail(TailError::BeforeBeginning { .. }) => Some(
                "Raise `retain-seconds` and `retain-bytes` of each redoubt-journal, so that the history outlasts a full sync, and restart \
                 the nodes one by one.",
            ),
            LinkError::Base(_) | LinkError::Tail(_) | LinkError::Plan(_) => Some(START_NODES),
            LinkError::Closed | LinkError::Io(_) | LinkError::Silent if is_loading => Some(SAME_PROGRAM),
            _ => None,
        }
    }
}

/// A replica that has sent PSYNC. Dropping this value removes the replica from the registry, even if the link's task is cancelled.
struct Replica {
    shared: Arc<Shared>,
    id: u64,
    address: String,
    /// Whether the replica is receiving a base. It sends nothing meanwhile.
    is_receiving_base: AtomicBool,
}

impl Replica {
    fn new(shared: &Arc<Shared>, id: u64, address: String) -> Self {
        shared.registry().record_psync(&address, id);
        Replica {
            shared: shared.clone(),
            id,
            address,
            is_receiving_base: AtomicBool::new(false),
        }
    }

    /// Returns a client for the journal. The client uses small buffers unless the link has a large `share` of the memory budget.
    fn client(&self, share: &Share<'_>) -> Client {
        match share.is_large {
            true => self.shared.client.clone(),
            false => self.shared.client.with_small_buffers(),
        }
    }

    fn acked(&self, acked: Offset) {
        self.shared.registry().acked(&self.address, self.id, acked);
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.shared.registry().remove_link(&self.address, self.id);
    }
}

/// Serves one connection until it ends.
pub(super) async fn serve(shared: Arc<Shared>, id: u64, conn: Box<dyn Conn>, peer: String) {
    match link(&shared, id, conn, &peer).await {
        Ok(next) => {
            tracing::info!(peer, at = next.from.get(), newer = %next.replid, "link closed: a new master has changed the replid, so the replica must reconnect");
        }
        Err(e @ (LinkError::Tail(_) | LinkError::Plan(_) | LinkError::Base(_) | LinkError::Differs)) => {
            if matches!(e, LinkError::Tail(TailError::BeforeBeginning { .. })) {
                redoubt_env::simulation::reached("a trim overtakes a replica's sync");
            }
            tracing::error!(peer, "link closed: {e}");
            shared.registry().last_error = Some(e.to_string());
        }
        // Proxies and load balancers connect only to see whether the replay runs.
        Err(e @ LinkError::NoRequest) => tracing::debug!(peer, "link closed: {e}"),
        Err(e) => tracing::info!(peer, "link closed: {e}"),
    }
}

/// Runs the link. Returns the lineage step at which a newer replid replaced the link's replid.
async fn link(
    shared: &Arc<Shared>,
    id: u64,
    mut conn: Box<dyn Conn>,
    peer: &str,
) -> Result<LineageStep, LinkError> {
    let mut input = BytesMut::new();
    let asking = handshake(shared.password.is_some(), &mut conn, &mut input);
    let request = shared.env.timeout(HANDSHAKE_DEADLINE, asking).await;
    let (request, handshake) = match request.map_err(|_| LinkError::Slow)? {
        Err(error @ LinkError::Handshake(_)) => {
            // The handshake has sent an error message to the replica. Read the remaining input first, because closing a socket with unread
            // input could discard that message.
            conn.shutdown().await?;
            drain(shared, &mut conn).await;
            return Err(error);
        }
        Err(LinkError::Closed | LinkError::Io(_)) => return Err(LinkError::NoRequest),
        request => request?,
    };
    let address = address(peer, request.ip.as_deref(), request.port);
    // A stock replica announces its port. Another peer's failures are no problem of this replay. A server that listens only on a Unix
    // socket announces 0, like a program that only wants an RDB. But that program holds no byte of the stream.
    let holds_bytes = matches!(request.ask, PsyncAsk::Partial { held, .. } if held > Offset::ZERO);
    let is_replica = request.port.is_some_and(|port| port > 0 || holds_bytes) && shared.span.is_none();
    let record = |error: &LinkError, is_loading| {
        if let Some(remedy) = error.remedy(is_loading).filter(|_| is_replica) {
            shared
                .failing_replicas()
                .failed(&shared.env, &address, &error.to_string(), remedy);
        }
    };
    if let Some(password) = &shared.password
        && !password.admits(&shared.env, &handshake).await
    {
        let why = "the replay's password is missing or wrong: set masterauth to the password in the replay's --listen-password-file";
        let remedy = "Run `CONFIG SET masterauth PASSWORD` on that replica, with the password in the `listen-password-file` of \
                      redoubt-replay, and add that to the replica's configuration.";
        return refuse(&mut conn, why, remedy)
            .await
            .inspect_err(|error| record(error, false));
    }
    let replica = Replica::new(shared, id, address.clone());
    if shared
        .login()
        .is_some_and(|login| handshake.has_shown(&login.password))
    {
        shared.registry().showed_password(&address, id);
    }
    let ended = async {
        let quorum = confirmed(&shared.env, &shared.client, &shared.endpoints);
        let description = await_with_keepalive(shared, &mut conn, &mut input, quorum).await?;
        shared.learn_repair(&description);
        if let Some(why) = await_with_keepalive(shared, &mut conn, &mut input, login::refusal(shared)).await?
        {
            return refuse(&mut conn, &why, login::REMEDY).await;
        }
        save_lost_writes(
            &replica,
            &request,
            &handshake,
            &description,
            &mut conn,
            &mut input,
        )
        .await?;
        let (plan, full, share) =
            reply_to_psync(&replica, &request, description, &mut conn, &mut input).await?;
        stream(&replica, &share, plan, full, conn, input).await
    };
    ended.await.inspect_err(|error| {
        let is_loading = shared.registry().is_loading(&address, id);
        record(error, is_loading);
        if is_loading && request.port.is_some() && matches!(error, LinkError::Closed | LinkError::Io(_)) {
            shared.registry().starts.doubts.notify_one();
        }
        if is_replica && matches!(error, LinkError::Closed | LinkError::Io(_)) {
            shared.registry().record_break(&address, id, shared.env.now());
        }
    })
}

/// Answers the replica's handshake requests until PSYNC arrives. Returns the PSYNC without answering it.
pub(crate) async fn handshake(
    expects_auth: bool,
    conn: &mut Box<dyn Conn>,
    input: &mut BytesMut,
) -> Result<(PsyncRequest, MasterHandshake), LinkError> {
    let mut handshake = match expects_auth {
        true => MasterHandshake::expecting_auth(),
        false => MasterHandshake::new(),
    };
    let mut out = BytesMut::new();
    loop {
        let request = handshake.feed(input, &mut out);
        if let Err(error) = &request {
            // PSYNC is not answered yet, so this line is not part of any stream (H15).
            out.put_slice(format!("-ERR {error}\r\n").as_bytes());
        }
        // Write before handling an error, so that the replica can log our reply.
        conn.write_all(&out).await?;
        out.clear();
        if let Some(request) = request? {
            return Ok((request, handshake));
        }
        read_more(conn, input).await?;
    }
}

/// Awaits `future`, and sends newlines to the replica meanwhile. To a stock replica, newlines mean that the master is preparing its reply.
async fn await_with_keepalive<T>(
    shared: &Shared,
    conn: &mut Box<dyn Conn>,
    input: &mut BytesMut,
    future: impl Future<Output = T>,
) -> Result<T, LinkError> {
    let env = &shared.env;
    let mut future = pin!(future);
    let mut newline_at = env.now().plus(KEEPALIVE_EVERY);
    loop {
        tokio::select! {
            biased;
            found = &mut future => return Ok(found),
            () = env.sleep_until(newline_at) => {
                conn.write_all(b"\n").await?;
                newline_at = env.now().plus(KEEPALIVE_EVERY);
            }
            // No input is expected. Read anyway, to notice a replica that disconnects.
            read = read_more(conn, input) => {
                read?;
                if input.len() > HANDSHAKE_REQUEST_BYTES_MAX {
                    return Err(HandshakeError::TooLarge.into());
                }
            }
        }
    }
}

/// Saves the replica's dataset if it may hold acknowledged writes that a recovery has dropped from the journal (H35). It also
/// saves a former master that may hold a write which the stream does not reproduce (H36), and saves or refuses a server with data from
/// another history.
///
/// # Errors
/// Unless the replica may get a full sync on this link.
async fn save_lost_writes(
    replica: &Replica,
    request: &PsyncRequest,
    handshake: &MasterHandshake,
    journal: &Description,
    conn: &mut Box<dyn Conn>,
    input: &mut BytesMut,
) -> Result<(), LinkError> {
    let (shared, address) = (&replica.shared, &replica.address);
    // A peer that announces no port is no server.
    let (Some(saver), Some(_)) = (&shared.saver, request.port) else {
        return Ok(());
    };
    let (lineage, tail) = (&journal.lineage, journal.position.tail);
    let data = match request.ask {
        PsyncAsk::Partial { replid, held } if knows((lineage, tail), replid, held) => Data::Replaceable,
        _ => {
            let asking = saver.examine(&shared.env, address, handshake, (lineage, tail));
            await_with_keepalive(shared, conn, input, asking).await?
        }
    };
    // The journal records a login only once a cell has served. A replica of a journal without a login may have its own password.
    let is_new = tail == Offset::ZERO || is_foreign(&request.ask, lineage);
    if data == Data::Locked && shared.checks_login && is_new {
        return refuse(conn, login::CAUSE, login::REMEDY).await;
    }
    let has_other_data = data == Data::Other;
    let position = match request.ask {
        PsyncAsk::Partial { replid, held } => (replid, held),
        PsyncAsk::Full if has_other_data => return refuse(conn, OTHER_DATA.0, OTHER_DATA.1).await,
        PsyncAsk::Full => return Ok(()),
    };
    let may_have_lost = has_other_data
        || lineage.may_have_lost(journal.cluster, tail, position)
        || (is_foreign(&request.ask, lineage)
            && await_with_keepalive(shared, conn, input, may_be_created_again(&shared.client)).await?);
    let who = {
        let registry = shared.registry();
        let has_skipped = (registry.reloads.repair).is_some_and(|it| it.kind == RepairKind::SkippedCommands);
        if may_have_lost || registry.differing_master.as_ref() == Some(address) {
            Who::AnyServer
        } else if registry.is_differing(address)
            || (has_skipped
                && registry
                    .reloads
                    .is_due(address, &request.ask, &journal.lineage, journal.base.as_ref()))
        {
            Who::FormerMaster
        } else {
            return Ok(());
        }
    };
    let preparing = saver.prepare(&shared.env, (address, who), position, handshake);
    match await_with_keepalive(shared, conn, input, preparing).await? {
        Ok(None) => Ok(()),
        Ok(Some(download)) => {
            download.run(address, conn, request.version.clone()).await;
            Err(LinkError::UsedForSave)
        }
        Err(_) if redoubt_env::planted::on("h35_unsaved_replica_is_not_reported") => {
            Err(LinkError::UsedForSave)
        }
        Err(failure) => refuse(conn, &failure.why, failure.remedy).await,
    }
}

/// Whether the journal is a named one on recovered nodes. The recovery may have lost a former journal of that name. So even
/// a replica that can't be examined must be saved.
async fn may_be_created_again(client: &Client) -> bool {
    if client.journal().is_default() {
        return false;
    }
    // A certificate may lack the right to read `default`.
    let default = client.of_journal(&JournalName::default());
    let described = default.describe(RPC_DEADLINE).await;
    described.is_ok_and(|it| it.lineage.recovered_in(it.cluster).is_some())
}

/// Whether the replica has data that did not come from this journal.
fn is_foreign(ask: &PsyncAsk, lineage: &Lineage) -> bool {
    matches!(ask, PsyncAsk::Partial { replid, held } if *held > Offset::ZERO && lineage.steps().all(|step| step.replid != *replid))
}

/// Answers the PSYNC. After this, only the base of a full sync and the stream may be written.
async fn reply_to_psync<'a>(
    replica: &'a Replica,
    request: &PsyncRequest,
    description: Description,
    conn: &mut Box<dyn Conn>,
    input: &mut BytesMut,
) -> Result<(LinkPlan, Option<FullSync>, Share<'a>), LinkError> {
    let shared = &replica.shared;
    if !request.psync2 {
        // Without psync2 the replica can't receive the newest replid, which every reply must name (H15).
        let why = "redoubt-replay needs replicas with capa psync2, and this replica did not announce it";
        return refuse(conn, why, SAME_PROGRAM).await;
    }
    let (had_base, needs_base) = {
        let registry = shared.registry();
        let had_base = registry.full_syncs(&replica.address) > 0;
        let follows_repair = registry.reloads.is_due(
            &replica.address,
            &request.ask,
            &description.lineage,
            description.base.as_ref(),
        );
        (had_base, registry.needs_base(&replica.address) || follows_repair)
    };
    let ask = if (shared.span.is_some() && !had_base) || needs_base {
        PsyncAsk::Full
    } else {
        request.ask
    };
    let (lineage, tail) = (description.lineage.clone(), description.position.tail);
    // For a rebuild or a compaction, the replay sends only a fixed range of the journal, called a span. The code that created the span has
    // already chosen the base, and at least one journal node has the stream that follows that base.
    let span = shared.span.as_ref();
    let (start, file) = {
        let starts = &shared.registry().starts;
        (starts.start_for(description.base.clone()), starts.file.clone())
    };
    let base = span.map_or(start, |span| span.base.clone());
    let base_at = base.as_ref().map_or(Offset::ZERO, |b| b.at());
    let beginning = match span {
        None if base == description.base => description.beginning,
        // The node that has described the journal may have trimmed more than the others.
        None => description.beginning.min(base_at),
        Some(_) => base_at,
    };
    let loadable = base
        .as_ref()
        .filter(|base| check_loadable(base, request.version.as_deref()).is_ok());
    let lowest = loadable.map_or(beginning, continue_from_min).max(beginning);
    let reply = answer(&lineage, tail, lowest, base_at, &ask);
    let sends_base = base.is_some() && matches!(reply, PsyncAnswer::FullResync { .. });
    let Some(share) = shared.budget.reserve(replica.id, sends_base, shared.env.now()) else {
        let remedy = "Start another redoubt-replay for this journal, and run `REPLICAOF HOST PORT` with its address on that replica.";
        let why = "the replay has no memory for another replica: move some replicas to another replay";
        return refuse(conn, why, remedy).await;
    };
    let (from, full) = match reply {
        PsyncAnswer::Continue { from, .. } => (from, None),
        PsyncAnswer::FullResync { at, .. } if at < beginning => {
            let why = "the journal has no base to start a full sync from";
            return refuse(conn, why, START_NODES).await;
        }
        // A replica must not discard its data for a base that it can't load (H24) or that can't be read (H16). So check both before
        // announcing the full sync.
        PsyncAnswer::FullResync { at, .. } => {
            if let Some(base) = &base
                && let Err(why) = check_loadable(base, request.version.as_deref())
            {
                shared.registry().last_error = Some(why.clone());
                return refuse(conn, &why, SAME_PROGRAM).await;
            }
            let client = replica.client(&share);
            let starting_sync = FullSync::begin(&shared.env, &client, base, file);
            match await_with_keepalive(shared, conn, input, starting_sync).await? {
                Ok(full) => (at, Some(full)),
                Err(e) => {
                    shared.registry().last_error = Some(e.to_string());
                    let why =
                        format!("the full sync can't start, because the journal's base can't be read: {e}");
                    return refuse(conn, &why, START_NODES).await;
                }
            }
        }
    };
    let replid = lineage.last().replid;
    let mut out = BytesMut::new();
    reply.encode(request.psync2, &mut out);
    replica.is_receiving_base.store(full.is_some(), Ordering::Relaxed);
    let full_syncs = {
        let (mut registry, link) = (shared.registry(), (&*replica.address, replica.id));
        // A repair may have become known since the description.
        if span.is_none() && registry.reloads.is_newer_than(&description) {
            return Err(LinkError::Reloads);
        }
        if full.is_some() {
            registry.reloads.begin(link, &request.ask, &lineage);
        }
        registry.record_reply(link.0, link.1, replid, from, full.is_some())
    };
    let (address, offset, tail) = (&replica.address, from.get(), tail.get());
    match &full {
        // With a span, the receiver is a scratch server or a rebuild target, so the full sync does not overwrite a real replica's data.
        Some(full) if shared.span.is_some() => {
            tracing::debug!(address, %replid, offset, bytes = full.bytes, "sending the journal's base to the server");
        }
        Some(full) => {
            tracing::info!(address, %replid, offset, bytes = full.bytes, tail, full_syncs, asked = ?request.ask, "full sync");
        }
        None => {
            tracing::info!(address, %replid, offset, tail, full_syncs, asked = ?request.ask, "partial sync: the replica can continue")
        }
    }
    conn.write_all(&out).await?;
    let limit = span.map(|span| span.end);
    Ok((LinkPlan::new(lineage, from, limit), full, share))
}

/// Refuses the replica without making it lose its position. After `-NOMASTERLINK`, a stock replica keeps its replid and offset and tries
/// again. After any other error, the replica forgets its replid and offset.
async fn refuse<T>(conn: &mut Box<dyn Conn>, why: &str, remedy: &'static str) -> Result<T, LinkError> {
    // The reply must be a single line.
    let line = why.replace(['\r', '\n'], " ");
    conn.write_all(format!("-NOMASTERLINK {line}\r\n").as_bytes())
        .await?;
    conn.shutdown().await?;
    Err(LinkError::Refused { why: line, remedy })
}

/// Sends the base, if this is a full sync. Then sends the stream up to the offset where a newer replid begins. Closes the connection after
/// the last byte.
async fn stream(
    replica: &Replica,
    share: &Share<'_>,
    plan: LinkPlan,
    full: Option<FullSync>,
    conn: Box<dyn Conn>,
    input: BytesMut,
) -> Result<LineageStep, LinkError> {
    let (mut reader, mut writer) = split(conn);
    let sending = async {
        if let Some(full) = full {
            full.send(&replica.shared.env, share, &mut writer).await?;
            share.base_sent();
            replica
                .shared
                .registry()
                .record_base_sent(&replica.address, replica.id);
            replica.is_receiving_base.store(false, Ordering::Relaxed);
        }
        let mut buffered = BufWriter::with_capacity(LINK_BUFFER_BYTES, &mut writer);
        let fed = feed(replica, share, plan, &mut buffered).await;
        if fed.is_err() {
            // The buffered bytes are verified, so it is safe to send them. The flush must not hide or delay the error.
            let _unsent = replica.shared.env.timeout(CLOSE_DEADLINE, buffered.flush()).await;
        }
        let next = fed?;
        buffered.flush().await?;
        match next {
            Some(next) => Ok::<_, LinkError>(next),
            None => pending().await,
        }
    };
    let next = tokio::select! {
        biased;
        gone = read_acks(replica, &mut reader, input) => return gone.map(|never| match never {}),
        why = wait_until_expelled(replica) => return Err(why),
        () = share.replaced() => return Err(LinkError::Stalled),
        never = mark_online(replica) => match never {},
        fed = sending => fed?,
    };
    // Close the write side first. With unread acknowledgements, a full close would reset the connection, and the replica could lose bytes
    // that it has not read yet.
    writer.shutdown().await?;
    drain(&replica.shared, &mut reader).await;
    Ok(next)
}

/// Marks the replica as online once it has caught up with the tail (H29). Never ends.
async fn mark_online(replica: &Replica) -> std::convert::Infallible {
    let (shared, mut catch_up) = (&replica.shared, CatchUp::default());
    // Skip this if the replay sends only a span (a fixed range of the journal). Such a link does not follow the tail, and no clients read
    // from the receiving server.
    while shared.span.is_none() {
        let acked_offset = shared.registry().acked_offset(&replica.address, replica.id);
        if let Some(acked_offset) = acked_offset
            && catch_up.check(&shared.client, acked_offset, RPC_DEADLINE).await
        {
            shared.registry().mark_online(&replica.address, replica.id);
            shared.failing_replicas().succeeded(&replica.address);
            break;
        }
        shared.env.sleep(CATCH_UP_POLL_EVERY).await;
    }
    pending().await
}

/// Waits until the link must close because the replica needs a full sync, and returns the reason.
async fn wait_until_expelled(replica: &Replica) -> LinkError {
    let mut differing = replica.shared.differing.subscribe();
    while !replica.shared.registry().is_expelled(replica.id) {
        if differing.changed().await.is_err() {
            return pending().await;
        }
    }
    match replica.shared.registry().is_differing(&replica.address) {
        true => LinkError::Differs,
        false => LinkError::Reloads,
    }
}

/// Discards input until the replica closes the connection or `CLOSE_DEADLINE` passes.
async fn drain(shared: &Shared, reader: &mut (impl AsyncRead + Unpin)) {
    let closed = async {
        let mut rest = BytesMut::with_capacity(1024);
        while read_more(reader, &mut rest).await.is_ok() {
            rest.clear();
        }
    };
    let _late = shared.env.timeout(CLOSE_DEADLINE, closed).await;
}

/// Sends the bytes that the plan allows. Returns the lineage step at which a newer replid begins, or `None` at the end of a span (a fixed
/// range of the journal).
///
/// This function flushes `writer` before it waits for the journal. So buffering never delays an entry while the function waits for the next
/// one.
async fn feed(
    replica: &Replica,
    share: &Share<'_>,
    mut plan: LinkPlan,
    writer: &mut (impl AsyncWrite + Unpin),
) -> Result<Option<LineageStep>, LinkError> {
    if plan.next_action()? == LinkAction::Idle {
        return Ok(None);
    }
    let env = &replica.shared.env;
    let client = replica.client(share);
    let mut tailer = match replica.shared.follows_leader {
        true => client.tail_following_leader(plan.position()),
        false => client.tail(plan.position(), true),
    };
    let mut steps_known = 0;
    loop {
        let event = match tailer.next().now_or_never() {
            Some(event) => event?,
            None => {
                share.write(env, writer.flush()).await?;
                tailer.next().await?
            }
        };
        // Handle the lineage first. A promotion may have happened after the reply to PSYNC and before the tailer started. The link must
        // know where its replid ends before it handles an entry.
        let mut decision = plan.next_action()?;
        if let Some(lineage) = tailer.lineage()
            && lineage.len() != steps_known
        {
            steps_known = lineage.len();
            decision = plan.learn_lineage(lineage)?;
        }
        if decision == LinkAction::Continue {
            decision = match event {
                TailEvent::Entry(entry) => {
                    if let Some(span) = &replica.shared.span {
                        span.record_entry(&entry);
                    }
                    let bytes = plan.sendable_part(entry.start, entry.bytes, entry.replid)?;
                    let (link, part) = (
                        (&*replica.address, replica.id),
                        (entry.start, bytes, entry.captured),
                    );
                    hold::send(&replica.shared, link, part, (share, &mut *writer)).await?;
                    plan.next_action()?
                }
                TailEvent::Lineage(step) => plan.learn_step(&step)?,
                TailEvent::Mark { .. } | TailEvent::End => decision,
            };
        }
        match decision {
            LinkAction::Continue => {}
            LinkAction::Ended(next) => return Ok(Some(next)),
            LinkAction::Idle => return Ok(None),
        }
    }
}

/// Reads acknowledgements until the replica disconnects or stays silent for too long. A replica sends nothing while it receives a base, so
/// silence is allowed during the transfer. The code that sends the base has its own timeout. While the replica then loads the base, it
/// sends newlines.
async fn read_acks(
    replica: &Replica,
    reader: &mut (impl AsyncRead + Unpin),
    mut input: BytesMut,
) -> Result<std::convert::Infallible, LinkError> {
    let mut acks = ReplicaAcks::new();
    loop {
        acks.feed(&mut input, |ack| replica.acked(ack.offset))?;
        let is_receiving_base = replica.is_receiving_base.load(Ordering::Relaxed);
        let reading = read_more(reader, &mut input);
        match replica.shared.env.timeout(REPLICA_SILENCE_MAX, reading).await {
            Ok(read) => read?,
            Err(_) if is_receiving_base => {}
            Err(_) => return Err(LinkError::Silent),
        }
    }
}

/// Reads at least one byte. Cancel-safe.
async fn read_more(reader: &mut (impl AsyncRead + Unpin), input: &mut BytesMut) -> Result<(), LinkError> {
    input.reserve(1024);
    match reader.read_buf(input).await? {
        0 => Err(LinkError::Closed),
        _ => Ok(()),
    }
}
