//! Moves bytes between one client and its dedicated connection to the server.
//!
//! This module does the I/O for [`Requests`] and [`Replies`]. One task reads and writes both connections. The task also waits for replies
//! to be released, for the session's end, for backpressure to end, and for the release deadline. It writes only released replies. Once the
//! session is over or the deadline has passed, it writes nothing more and drops the connection, as if the server had died.
//!
//! Each round checks for the session's end, writes released replies, reads the server, writes to the server and reads the client, in that
//! order. So the task finishes work in progress before it accepts new work.

mod answering;
mod conditions;
mod drain;
mod last_messages;
mod outage;
mod parts;
mod reading;
mod waiting;

pub(super) use drain::Drain;

use super::replies::Replies;
use super::requests::Requests;
use crate::cell::settings::record::ChangeWatch;
use crate::protocol::client_names::ClientNames;
use crate::protocol::identity::Identity;
use crate::serve::accept::client_limit::ClientPermit;
use crate::serve::accept::closing::{ClosingClient, close_and_discard};
use crate::serve::accept::thread_state::ThreadContext;
use crate::serve::forward::bad_replies::BadReplies;
use crate::serve::forward::reply_budget::BudgetShare;
use crate::serve::forward::send_permit::SendPermit;
use crate::serve::forward::shared::{GroupSearch, Reservation};
use crate::serve::refused_logins::RefusedLogins;
use crate::serve::rewrite::cursors::CursorTag;
use crate::session::counters::DedicatedCount;
use crate::session::hold::{Cache, Outbox, Round};
use crate::session::watched::Watched;
use crate::session::{Lapse, Session};
use bytes::{Buf, BufMut, BytesMut};
use outage::OutageWatch;
use parts::{BarrierWait, Caching, Pauses};
use redoubt_env::net::Conn;
use redoubt_env::{Env, Timer, planted};
use redoubt_types::BootTime;
use redoubt_types::limits::{CLIENT_READ_BYTES_MAX, CLIENT_READ_BYTES_MIN, CLIENT_ROUNDS_MAX};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite};

/// When a connection has no pending replies, it frees its reply buffer if the buffer is larger than this.
const IDLE_BUFFER_BYTES_MAX: usize = 4 * CLIENT_READ_BYTES_MIN;

/// Why a connection's loop has ended.
enum ConnectionEnd {
    /// The server has closed its side, and all its replies are released.
    Delivered,
    /// The connection is dropped at once, for this reason.
    Dropped(&'static str),
    /// The client's unread replies exceeded the memory budget.
    Evicted,
    /// The server's replies don't match the client's commands.
    OutOfStep(BadReplies),
    /// The client has all its replies and no longer needs a dedicated connection. It has a place in a group unless it is anonymous.
    MayShare(Identity, Option<Reservation>),
}

/// The client's next step after its dedicated connection.
pub(crate) enum Outcome {
    Shares(Box<ReturningClient>),
    /// The client must get its last replies, and be closed.
    Closes(ClosingClient),
    /// The client was dropped, for this reason.
    Dropped(&'static str),
    /// The client was dropped, because its unread replies exceeded the memory budget.
    Evicted,
    /// The client was dropped, because the server's replies don't match its commands.
    OutOfStep(BadReplies),
}

/// A client that no longer needs a dedicated connection.
pub(crate) struct ReturningClient {
    /// The connection to the client.
    pub(crate) client: Box<dyn Conn>,
    /// Input that was not forwarded: nothing, or part of a command.
    pub(crate) input: BytesMut,
    /// The names that the client has set for itself.
    pub(crate) names: ClientNames,
    /// The dedicated connection, which is idle.
    pub(crate) upstream: Box<dyn Conn>,
    pub(crate) identity: Identity,
    /// The client's place in a group. `None` for an anonymous client.
    pub(crate) reservation: Option<Reservation>,
}

/// The result of polling one direction.
enum Step {
    Progress,
    Idle,
    Close(ConnectionEnd),
}

/// A client and its dedicated connection.
pub(crate) struct Connection {
    env: Env,
    session: Arc<Session>,
    release_deadline: Duration,
    client: Box<dyn Conn>,
    requests: Requests,
    upstream: Box<dyn Conn>,
    replies: Replies,
    input: BytesMut,
    outbound: BytesMut,
    client_read: ReadSize,
    upstream_read: ReadSize,
    client_read_side: ClientRead,
    upstream_write_side: UpstreamWrite,
    /// Whether the server connection can be read.
    upstream_readable: bool,
    /// The error line that the client gets once the server has closed.
    last_line: Option<String>,
    send_permit: SendPermit,
    pauses: Pauses,
    outage: OutageWatch,
    /// When the client's requests began to wait.
    waiting_since: Option<BootTime>,
    deadline: Option<Timer>,
    drain: Drain,
    /// Set once the client uses client-side caching.
    caching: Option<Caching>,
    /// When the client was last read.
    last_read_at: BootTime,
    /// When the server last got bytes, while it has sent none since.
    sent_at: Option<BootTime>,
    refused_logins: RefusedLogins,
    barrier_wait: BarrierWait,
    /// Whether reading from the server is paused, because the memory budget is exceeded.
    waits_for_budget: bool,
    lapse: Watched<Lapse>,
    /// When the client first got a reply after it had asked for cache invalidations or Pub/Sub messages.
    listening_since: Option<BootTime>,
    /// Whether this client has changed the server's functions and the change is not yet committed. The session counts such clients.
    changes_functions: bool,
    /// Set once the client has sent a command that changes users or parameters.
    settings: Option<Box<ChangeWatch>>,
    /// `None` if the client may join no group.
    group_search: Option<GroupSearch>,
    count: DedicatedCount,
}

/// The purpose for which the proxy reads from the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientRead {
    Requests,
    /// The client made a protocol error. The proxy keeps reading only to detect when the client closes, because a blocked command must not
    /// outlive its client.
    EndOnly,
    Ended,
}

/// Whether the server can be written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UpstreamWrite {
    Open,
    /// The write side closes once everything is written.
    Closing,
    Closed,
}

/// The size of the next read. The size doubles after a read that returns the full size, and halves after a read that returns less than a
/// quarter of it.
struct ReadSize(usize);

impl ReadSize {
    fn adapt(&mut self, n: usize) {
        if n >= self.0 {
            self.0 = (self.0 * 2).min(CLIENT_READ_BYTES_MAX);
        } else if n < self.0 / 4 {
            self.0 = (self.0 / 2).max(CLIENT_READ_BYTES_MIN);
        }
    }
}

impl Connection {
    /// Creates a connection. The caller must have checked that `upstream` reaches the session's server process.
    pub(crate) fn new(
        common: &ThreadContext,
        session: &Arc<Session>,
        (client, input): (Box<dyn Conn>, BytesMut),
        upstream: Box<dyn Conn>,
        mut requests: Requests,
        replies: Replies,
        group_search: Option<GroupSearch>,
    ) -> Self {
        let env = common.env.clone();
        requests.unanswered = session.shard().map(|shard| shard.unanswered());
        requests.holds_behind_blocked = true;
        requests.allows_clean_reads = common.options.clean_reads;
        requests.backlog = Some(Arc::clone(&session.services.backlog));
        requests.cursor_tag = Some(CursorTag::of(session.epoch));
        requests.repeats_removals = session.shard().is_some();
        requests.begin_mending(Arc::clone(&session.services.rewrites));
        requests.begin_pairing(env.random_bytes());
        Connection {
            send_permit: SendPermit::new(Arc::clone(session)),
            pauses: Pauses::new(Arc::clone(session), env.clone()),
            outage: OutageWatch::new(common, session),
            lapse: Watched::new(session.lapse.subscribe()),
            waits_for_budget: false,
            listening_since: requests.has_subscribed().then(|| env.now()),
            changes_functions: false,
            settings: None,
            waiting_since: None,
            last_read_at: env.now(),
            sent_at: None,
            refused_logins: common.refused_logins.clone(),
            env,
            session: Arc::clone(session),
            release_deadline: common.options.release_deadline,
            client,
            upstream,
            requests,
            replies,
            input,
            outbound: BytesMut::new(),
            client_read: ReadSize(CLIENT_READ_BYTES_MIN),
            upstream_read: ReadSize(CLIENT_READ_BYTES_MIN),
            client_read_side: ClientRead::Requests,
            upstream_write_side: UpstreamWrite::Open,
            upstream_readable: true,
            last_line: None,
            deadline: None,
            drain: Drain::default(),
            caching: None,
            barrier_wait: BarrierWait::default(),
            group_search,
            count: session.counters.count_dedicated(),
        }
    }

    pub(super) fn with_drain(self, drain: Drain) -> Self {
        Connection { drain, ..self }
    }

    /// Serves the client until the connection ends. Once `drains` is ready, the connection ends as soon as the client has the replies to
    /// the commands that it has sent so far.
    pub(crate) async fn run(
        mut self,
        (permit, peer): (&mut ClientPermit, &str),
        drains: impl Future<Output = ()>,
    ) -> Outcome {
        let session = Arc::clone(&self.session);
        let mut drains = pin!(drains);
        let mut session_end = pin!(session.wait_end());
        poll_fn(|cx| {
            permit.charge.wake_with(cx.waker());
            permit.update_listing(|listing| listing.wake_with(cx.waker()));
            Poll::Ready(())
        })
        .await;
        let ended = poll_fn(|cx| {
            if session_end.as_mut().poll(cx).is_ready() {
                return Poll::Ready(ConnectionEnd::Dropped("this cell has stopped serving"));
            }
            if let Some(caching) = &mut self.caching
                && caching.must_close(cx)
            {
                return Poll::Ready(ConnectionEnd::Dropped(
                    "the client may have cached keys that are moving to another shard",
                ));
            }
            if !self.drain.is_leaving() && drains.as_mut().poll(cx).is_ready() {
                self.begin_leaving(cx);
            }
            if permit.is_killed() {
                return Poll::Ready(ConnectionEnd::Dropped("CLIENT KILL has named the client"));
            }
            let charge = &mut permit.charge;
            if charge.is_evicted() {
                return Poll::Ready(ConnectionEnd::Evicted);
            }
            // Poll a caching client with the cache's waker, so that every wake-up marks the client as active (see `Cache::waker`).
            let polled = match self.cache().map(|cache| cache.waker(cx.waker())) {
                Some(waker) => self.poll(charge, &mut Context::from_waker(&waker)),
                None => {
                    let polled = self.poll(charge, cx);
                    if self.caching.is_some() {
                        // The client has just begun to cache, so its cache has no waker yet. Poll again to register one. The reply to
                        // another client's write waits until this task confirms that it has sent this client's invalidations. Without a
                        // waker, the cache could not wake this task for that confirmation.
                        cx.waker().wake_by_ref();
                    }
                    polled
                }
            };
            if self.replies.take_refused_login() {
                self.refused_logins.log(peer);
            }
            if self.drain.awaits_last_messages() {
                permit.leave_session();
            }
            polled
        })
        .await;
        let outcome = match ended {
            ConnectionEnd::MayShare(identity, reservation) => {
                return Outcome::Shares(Box::new(ReturningClient {
                    client: self.client,
                    // Free the large read buffer.
                    input: self.input[..].into(),
                    names: self.requests.into_names(),
                    upstream: self.upstream,
                    identity,
                    reservation,
                }));
            }
            ConnectionEnd::Delivered => {
                if self.changes_functions {
                    session.hold.end_function_change_at_next_barrier();
                }
                return Outcome::Closes(ClosingClient {
                    ending: self.proven_ending(),
                    conn: self.client,
                    released: self.replies.take_released(),
                });
            }
            ConnectionEnd::Dropped(why) => Outcome::Dropped(why),
            ConnectionEnd::Evicted => Outcome::Evicted,
            ConnectionEnd::OutOfStep(why) => Outcome::OutOfStep(why),
        };
        // The server may still execute the change, so wait until it has closed the connection. After a drain the session ends anyway.
        if self.changes_functions && !self.drain.is_leaving() {
            permit
                .charge
                .set(&Outbox::default(), 0, &self.env, || Waker::noop().clone());
            let mut upstream = self.into_upstream();
            tokio::select! {
                biased;
                _ = session.wait_end() => {}
                () = drains => {}
                // An error counts as the close, as in `read_upstream`.
                _ = close_and_discard(&mut upstream) => session.hold.end_function_change_at_next_barrier(),
            }
        }
        outcome
    }

    fn cache(&self) -> Option<&Cache> {
        self.caching.as_ref().map(|caching| &caching.cache)
    }

    /// Drops the client with all its state.
    fn into_upstream(self) -> Box<dyn Conn> {
        self.upstream
    }

    fn poll(&mut self, charge: &mut BudgetShare, cx: &mut Context<'_>) -> Poll<ConnectionEnd> {
        if self.caching.is_some() && planted::held("pause_caching_clients") {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        // Register the waker before checking for released replies. In the opposite order, a release between the two steps would wake no
        // task.
        self.replies.waiter().register(cx.waker());
        // Each barrier begins an *invalidation round*, which this task confirms once it has passed on the client's invalidations. The task
        // may confirm a round only if it has read the server connection since that round began. So get the round's number before the loop
        // below reads the server connection.
        let invalidation_round = self.cache().map(|cache| cache.begin_reading());
        for round in 1.. {
            let mut progress = false;
            // Keep reading from the server for a caching client, even if the memory budget is exceeded. The replies to other clients'
            // writes wait until this client has been sent its invalidations.
            self.waits_for_budget = self.caching.is_none() && charge.must_wait();
            for direction in [
                Self::write_client,
                Self::read_upstream,
                Self::write_upstream,
                Self::read_client,
            ] {
                match direction(self, cx) {
                    Step::Progress => progress = true,
                    Step::Idle => {}
                    Step::Close(ended) => return Poll::Ready(ended),
                }
            }
            charge.set(self.replies.outbox(), 0, &self.env, || cx.waker().clone());
            if !progress {
                if let Some(ended) = self.report_invalidation_round(invalidation_round, cx) {
                    return Poll::Ready(ended);
                }
                self.end_function_change();
                self.replies.shrink(IDLE_BUFFER_BYTES_MAX);
                if let Some((identity, reservation)) = self.find_destination() {
                    return Poll::Ready(ConnectionEnd::MayShare(identity, reservation));
                }
                self.count
                    .set(self.requests.why_dedicated(self.replies.reply_count()));
                break;
            }
            if round == CLIENT_ROUNDS_MAX {
                cx.waker().wake_by_ref();
                break;
            }
        }
        if let Some(ended) = self.poll_lapse(cx) {
            return Poll::Ready(ended);
        }
        ready!(self.poll_deadline(cx));
        Poll::Ready(ConnectionEnd::Dropped(
            "a reply or a request waited longer than --release-deadline-ms",
        ))
    }

    /// Confirms `round` to the cache, if the client has been sent all its invalidations up to that round. Call this when the server
    /// connection has no more input.
    fn report_invalidation_round(
        &mut self,
        round: Option<Round>,
        cx: &mut Context<'_>,
    ) -> Option<ConnectionEnd> {
        if self.caching.is_none() && self.replies.has_invalidations() {
            // Another connection redirects its invalidations to this one.
            self.caching = Some(Caching::begin(&self.session));
        }
        let round = round.filter(|round| {
            self.pauses.propagation.is_none() && self.replies.has_delivered_invalidations(*round)
        })?;
        // Another thread may have released an invalidation since the last write.
        match (self.write_client(cx), self.cache()) {
            (Step::Idle, Some(cache)) if self.replies.has_invalidations() => cache.confirm_round(round),
            (Step::Idle, Some(cache)) => cache.confirm_and_go_idle(round),
            (Step::Idle, None) => {}
            (Step::Progress, _) => cx.waker().wake_by_ref(),
            (Step::Close(ended), _) => return Some(ended),
        }
        None
    }

    /// Finds the shared connection that the client may move to now.
    fn find_destination(&mut self) -> Option<(Identity, Option<Reservation>)> {
        if !self.may_share_again() {
            return None;
        }
        let (identity, commands) = self.requests.identity()?;
        if identity.is_anonymous() {
            return (!commands.is_empty()).then(|| (identity.clone(), None));
        }
        let search = self.group_search.as_mut()?;
        let reservation = search.reserve(identity, commands, self.replies.reply_count())?;
        Some((identity.clone(), Some(reservation)))
    }

    /// Whether this connection is idle and the client no longer needs it.
    fn may_share_again(&self) -> bool {
        let quiet = self.client_read_side == ClientRead::Requests
            && !self.drain.has_begun()
            && self.outbound.is_empty()
            && self.replies.is_empty();
        let small_replies = self.replies.small_reply_streak();
        quiet && self.requests.replies_owed_before_sharing(small_replies) == Some(self.replies.reply_count())
    }

    /// Writes pending requests to the server, and then closes the write side if that is due.
    fn write_upstream(&mut self, cx: &mut Context<'_>) -> Step {
        if self.upstream_write_side == UpstreamWrite::Closed {
            return Step::Idle;
        }
        self.requests.end_batch(&mut self.outbound);
        if !self.outbound.is_empty() {
            return match Pin::new(&mut self.upstream).poll_write(cx, &self.outbound) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    self.outbound.advance(n);
                    self.sent_at = Some(self.env.now_for_monitoring());
                    Step::Progress
                }
                // The server has closed. Its earlier replies must still be read.
                Poll::Ready(_) => {
                    self.stop_requests(UpstreamWrite::Closed);
                    Step::Progress
                }
                Poll::Pending => Step::Idle,
            };
        }
        if self.upstream_write_side == UpstreamWrite::Closing {
            return match Pin::new(&mut self.upstream).poll_shutdown(cx) {
                Poll::Ready(_) => {
                    self.upstream_write_side = UpstreamWrite::Closed;
                    Step::Progress
                }
                Poll::Pending => Step::Idle,
            };
        }
        Step::Idle
    }

    /// Becomes ready when a held reply or a waiting request is older than the release deadline. There is only one timer. It is set for the
    /// oldest reply or request, and is not changed until it fires. A timer per reply would cost more than handling the reply.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(since) = self
            .replies
            .held_since()
            .into_iter()
            .chain(self.waiting_since)
            .min()
        {
            let at = self.session.deadline_start(since).plus(self.release_deadline);
            let timer = self.deadline.get_or_insert_with(|| self.env.timer_until(at));
            ready!(timer.as_mut().poll(cx));
            self.deadline = None;
            // The deadline may have moved since the timer was set.
            if self.env.now() >= at && !planted::on("no_deadline") {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}

fn poll_read(
    conn: &mut Box<dyn Conn>,
    to: &mut impl BufMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    pin!(conn.read_buf(to)).poll(cx)
}
