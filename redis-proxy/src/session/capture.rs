//! Reads the master's stream, as a replica would.
//!
//! If the link to the master is cut, capture reconnects and resumes at the very next byte. The server must still be the same process, with
//! the same replid. If capture can't resume in this way, the session ends. Capture never acknowledges uncommitted bytes to the master
//! (H12), and it passes all bytes on unchanged. Clients are held back while capture is down or too far ahead of the journal.
//!
//! The bytes pass through [`link`], [`overlap`] and [`buffer`], in that order. The loop in this file then moves them to
//! [`append`](crate::session::append), as often as `pacing` and `gather` allow.

pub mod acks;
pub mod buffer;
mod gather;
pub mod link;
pub mod overlap;
mod pacing;

use crate::session::append::Append;
use crate::session::upstream::cause::Diagnosis;
use crate::session::upstream::protected_connections::Registered;
use crate::session::upstream::remedy;
use crate::session::{EndReason, Session};
use acks::Acks;
use buffer::DoubleBuffer;
use futures_util::FutureExt;
use gather::Gathering;
use link::{AttachError, Link, Target};
use pacing::Pacing;
use redoubt_client::Client;
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, planted, simulation};
use redoubt_types::limits::ACK_EVERY;
use redoubt_types::warning::Topic;
use redoubt_types::{BootTime, Offset};
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two attempts to attach.
const ATTACH_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long the server's address may refuse connections before the server counts as gone. One refusal is not enough, because a relay in
/// front of the server may be restarting.
const GONE_AFTER: Duration = Duration::from_millis(200);
/// The silence after which a link counts as dead. A master sends a PING every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How long an ending session waits to commit its last captured bytes. No client gets a reply for those bytes, but committing them can save
/// a full sync. The server may still have those bytes when it rejoins as a replica, and it needs a full sync if the journal lacks them.
const DRAIN_MAX: Duration = Duration::from_secs(3);

/// The shortest time between two ACKs. ACKs are limited because each one wakes the master. The delay is harmless, because no client waits
/// for an ACK.
const ACK_PAUSE: Duration = Duration::from_millis(10);

/// Where the stream comes from.
#[expect(
    clippy::large_enum_variant,
    reason = "a session has one source, and it is nearly always a link"
)]
enum Source {
    /// A link to the master.
    Link(Link),
    /// The link was cut, and this future attaches again at the next byte.
    Cut(BoxFuture<'static, Result<Link, EndReason>>),
}

/// One session's capture.
pub struct Capture {
    env: Env,
    /// Gives the entries their times, in place of this host's clock.
    clock: Option<Client>,
    session: Arc<Session>,
    terms: CaptureTerms,
    /// Marks the current link and the previous link as the proxy's own connections, which the proxy hides from clients. A broken link stays
    /// registered for two reasons. First, the server's client list may still show the broken link. Second, `INFO` and `ROLE` may show the
    /// new link before the proxy has registered the new link. Those replies identify a link only by its IP address and announced port. The
    /// new link has the same IP address and announced port as the broken link, so the broken link's registration hides the new link too.
    ///
    /// This field is declared before `source`, so that the registrations are dropped before the link is closed.
    registered: [Option<Registered>; 2],
    source: Source,
    buffer: DoubleBuffer,
    pacing: Pacing,
    acks: Acks,
    last_received_at: BootTime,
}

/// The settings of capture.
#[derive(Clone, Copy, Debug)]
pub struct CaptureTerms {
    /// The port that capture announces to the server. The server shows this port in its list of replicas.
    pub listening_port: u16,
    /// How long a server may be unreachable before the session ends. A longer wait is useless, because the proxy holds replies for at most
    /// this long. Also, another cell may be waiting for the lease.
    pub unreachable_max: Duration,
}

/// The event that woke the loop.
enum WakeReason {
    Stopped(EndReason),
    Appended(Result<Offset, EndReason>),
    Bytes(io::Result<usize>),
    Attached(Result<Box<Link>, EndReason>),
    AckTimer,
    AppendIsDue,
}

impl Capture {
    /// Creates the capture of `session`. The stream on `link` must start where `buffer` does.
    pub fn new(
        env: Env,
        session: Arc<Session>,
        terms: CaptureTerms,
        link: Link,
        buffer: DoubleBuffer,
    ) -> Self {
        let last_received_at = env.now();
        let mut acks = Acks::default();
        acks.attached(link.patience());
        let registered = link.own_connection().map(|own| session.peers.register(own));
        Capture {
            env,
            clock: None,
            registered: [registered, None],
            session,
            terms,
            source: Source::Link(link),
            buffer,
            pacing: Pacing::default(),
            acks,
            last_received_at,
        }
    }

    pub(crate) fn with_common_time(self, client: Client) -> Self {
        let clock = Some(client);
        Capture { clock, ..self }
    }

    /// Moves bytes from the master to `append` until the session ends. The future `stop` also ends the session when it completes.
    /// Afterwards, this function tries briefly to commit the captured bytes. Returns why the session ended.
    pub async fn run(mut self, mut append: Append, stop: impl Future<Output = ()>) -> EndReason {
        let reason = self.run_until_end(&mut append, stop).await;
        let is_epoch_lost = matches!(reason, EndReason::Fenced(_) | EndReason::AppendRefused(_));
        if reason != EndReason::Shutdown {
            // From now on, no held reply may be sent to a client.
            self.session.end(reason.clone());
        }
        let env = self.env.clone();
        if !is_epoch_lost && env.timeout(DRAIN_MAX, self.drain(&mut append)).await.is_err() {
            tracing::warn!(
                captured = %self.buffer.captured(), committed = %self.buffer.committed(),
                "the server's last writes were not committed before the shutdown; their clients got no reply"
            );
        }
        self.session.end(reason);
        self.session.wait_end().await
    }

    async fn run_until_end(&mut self, append: &mut Append, stop: impl Future<Output = ()>) -> EndReason {
        let session = Arc::clone(&self.session);
        let env = self.env.clone();
        let mut ended = pin!(session.wait_end());
        let mut stop = pin!(stop);
        let mut ack_timer = pin!(env.sleep(Duration::ZERO));
        let mut ack_is_due = false;
        loop {
            let next_append_at = self.send_due(append);
            let woken = tokio::select! {
                // Check for the session's end first. Then handle commits, which free buffer space, before reading more bytes.
                biased;
                reason = &mut ended => WakeReason::Stopped(reason),
                () = &mut stop => WakeReason::Stopped(EndReason::Shutdown),
                appended = append.next() => WakeReason::Appended(appended),
                () = &mut ack_timer => WakeReason::AckTimer,
                event = next_link_event(&mut self.source, &mut self.buffer) => event,
                () = env.sleep_until(next_append_at.unwrap_or_default()), if next_append_at.is_some() => {
                    WakeReason::AppendIsDue
                }
            };
            let done = match woken {
                WakeReason::Stopped(reason) => Err(reason),
                WakeReason::Appended(Ok(end)) => {
                    self.record_commit(end);
                    if !std::mem::replace(&mut ack_is_due, true) {
                        ack_timer.set(env.sleep(ACK_PAUSE));
                    }
                    Ok(())
                }
                WakeReason::Appended(Err(reason)) => Err(reason),
                WakeReason::AckTimer => {
                    ack_timer.set(env.sleep(ACK_EVERY));
                    self.check_link_and_ack(std::mem::take(&mut ack_is_due)).await;
                    Ok(())
                }
                WakeReason::AppendIsDue => Ok(()),
                WakeReason::Bytes(read) => self.handle_read(read),
                WakeReason::Attached(link) => link.map(|link| self.use_new_link(*link)),
            };
            if let Err(reason) = done {
                return reason;
            }
            if let Err(reason) = self.gather_writes().await {
                return reason;
            }
            let down = matches!(self.source, Source::Cut(_)) && !planted::on("h12_forward_while_down");
            let (captured, committed) = (self.buffer.captured(), self.buffer.committed());
            session.pressure.capture(captured, committed, down);
            let is_waiting = down || session.pressure.uncommitted() > 0;
            session.outage.on_stream(is_waiting, env.now());
        }
    }

    /// If an append is due and no other is in flight, reads the effects that should share it.
    async fn gather_writes(&mut self) -> Result<(), EndReason> {
        let start = self.buffer.committed();
        let is_pipelined = self.pacing.next_append_at().is_some();
        if is_pipelined || start < self.buffer.due_end() || !self.buffer.can_swap() {
            return Ok(());
        }
        let env = self.env.clone();
        let reading = async {
            let mut gathering = Gathering::new(start);
            while self.buffer.may_read()
                && let Source::Link(link) = &mut self.source
                && gathering
                    .expects_more(&self.session.pressure, self.buffer.captured())
                    .await
            {
                simulation::reached("an append gathers writes");
                let read = link.read(self.buffer.space()).await;
                self.handle_read(read)?;
            }
            Ok(())
        };
        env.timeout(gather::WAIT_MAX, reading).await.unwrap_or(Ok(()))
    }

    /// Sends the entries that are due. If more entries wait only for their time, it returns that time.
    fn send_due(&mut self, append: &mut Append) -> Option<BootTime> {
        let (now, due_end) = (self.env.now(), self.buffer.due_end());
        append.push_from(&mut self.buffer);
        if append.has_space() && self.pacing.next_append_at().is_some_and(|at| at <= now) {
            self.buffer.swap();
            append.push_from(&mut self.buffer);
        }
        if self.buffer.due_end() > due_end {
            self.pacing.sent(self.buffer.due_end(), now);
        }
        let is_waiting = append.has_space() && self.buffer.can_swap();
        self.pacing.next_append_at().filter(|_| is_waiting)
    }

    /// Processes the bytes that were read, or starts a new link if the read failed or the server closed the link.
    fn handle_read(&mut self, read: io::Result<usize>) -> Result<(), EndReason> {
        if planted::on("h11_a_cut_ends_the_session") && !matches!(read, Ok(n) if n > 0) {
            return Err(EndReason::CaptureLost("the replication link was cut".to_owned()));
        }
        match read {
            Ok(0) => self.replace_link("the server closed the replication link", true),
            Err(e) => self.reconnect(&e.to_string()),
            Ok(_) => {
                self.last_received_at = self.env.now();
                self.acks.captured(self.last_received_at);
                if let Some(check) = self.session.services.before_append.get() {
                    // After an error these bytes stay unscanned, so they are never appended and release no reply (S19).
                    check.on_captured(self.buffer.captured(), self.buffer.unscanned())?;
                }
                let wall = self
                    .clock
                    .as_ref()
                    .map_or_else(|| self.env.wall(), Client::common_time);
                let buffer = &mut self.buffer;
                let filled = self.session.clean.index(|index| buffer.filled(wall, index));
                self.session.hold.on_indexed(self.session.clean.indexed_end());
                return filled.map_err(|e| EndReason::BadStream(e.to_string()));
            }
        }
        Ok(())
    }

    fn reconnect(&mut self, why: &str) {
        self.replace_link(why, false);
    }

    /// `was_closed` says that the server itself has closed the link.
    fn replace_link(&mut self, why: &str, was_closed: bool) {
        // Replies wait from the moment at which the log says so.
        let (captured, committed) = (self.buffer.captured(), self.buffer.committed());
        self.session
            .pressure
            .capture(captured, committed, !planted::on("h12_forward_while_down"));
        tracing::info!(captured = %self.buffer.captured(), why, "lost the replication link to the server: replies wait until the proxy has reconnected");
        let target = Target {
            upstream: self.session.upstream.clone(),
            run_id: self.session.run_id,
            under: self.session.replid,
            from: self.buffer.captured(),
            listening_port: self.terms.listening_port,
        };
        let attaching = attach_again(self.env.clone(), target, self.terms.unreachable_max, was_closed);
        self.source = Source::Cut(Box::pin(attaching));
    }

    fn use_new_link(&mut self, link: Link) {
        tracing::info!(captured = %self.buffer.captured(), "the replication link to the server is back");
        self.last_received_at = self.env.now();
        self.acks.attached(link.patience());
        self.registered.swap(0, 1);
        self.registered[0] = link.own_connection().map(|own| self.session.peers.register(own));
        self.source = Source::Link(link);
    }

    fn record_commit(&mut self, end: Offset) {
        self.buffer.committed_to(end);
        let now = self.env.now();
        let took = self.pacing.committed(end, now);
        self.session.outage.on_appended(took, now);
        self.acks.committed(end >= self.buffer.captured(), now);
        self.session.record_commit(now);
    }

    /// Checks the link for silence and sends an ACK. It runs soon after a commit, and otherwise once a second. Without ACKs the master
    /// drops the link, and refuses writes if `min-replicas-to-write` is set (H12).
    async fn check_link_and_ack(&mut self, has_committed: bool) {
        // A server that runs a long script sends nothing on the link, not even its PING, so the link looks dead. But such a server still
        // replies with an error to a barrier (the proxy's query for the master's stream offset). So the code below requests a barrier after
        // half of `SILENCE_MAX`. The error reply restarts the measurement of the silence.
        let counts_from = self.session.deadline_start(self.last_received_at);
        let silence = self.env.now().since(counts_from);
        if silence > SILENCE_MAX / 2 {
            self.session.hold.request_barrier();
        }
        let silent = silence > SILENCE_MAX;
        if silent && self.buffer.may_read() && matches!(self.source, Source::Link(_)) {
            self.reconnect("the server sent nothing on the replication link, not even a PING");
        }
        let may_repeat_ack =
            self.acks.should_repeat(self.env.now()) || planted::on("h12_acks_without_commits");
        if has_committed || (may_repeat_ack && !planted::on("h12_acks_not_repeated")) {
            self.ack().await;
        }
    }

    async fn ack(&mut self) {
        // Acknowledge only committed bytes, because the master counts acknowledged bytes for WAIT.
        let acked = if planted::on("h12_ack_captured") {
            self.buffer.captured()
        } else {
            self.buffer.committed()
        };
        if let Source::Link(link) = &mut self.source
            && let Err(e) = link.ack(acked).await
        {
            self.reconnect(&e.to_string());
        }
    }

    /// Reads the bytes that the server has already sent, and waits until all whole transactions are committed.
    async fn drain(&mut self, append: &mut Append) {
        loop {
            // Let the runtime poll the network first. Then a read that is not ready at once really means that no bytes have arrived.
            tokio::task::yield_now().await;
            append.push_from(&mut self.buffer);
            let read = match &mut self.source {
                Source::Link(link) if self.buffer.may_read() => link.read(self.buffer.space()).now_or_never(),
                _ => None,
            };
            match read.map(|read| self.handle_read(read)) {
                Some(Ok(())) => continue,
                Some(Err(_)) => self.reconnect("the server sent bytes that are not a replication stream"),
                None => {}
            }
            if self.buffer.is_drained() {
                return self.ack().await;
            }
            match append.next().await {
                Ok(end) => self.record_commit(end),
                Err(_) => return,
            }
        }
    }
}

/// Waits for bytes, or for a new link. Cancel-safe.
async fn next_link_event(source: &mut Source, buffer: &mut DoubleBuffer) -> WakeReason {
    match source {
        Source::Link(link) if buffer.may_read() => WakeReason::Bytes(link.read(buffer.space()).await),
        Source::Link(_) => pending().await,
        Source::Cut(attaching) => WakeReason::Attached(attaching.await.map(Box::new)),
    }
}

/// Retries until it has a link to the same process and replid. The session ends if the stream can't continue at the very next byte.
async fn attach_again(
    env: Env,
    target: Target,
    unreachable_max: Duration,
    has_closed: bool,
) -> Result<Link, EndReason> {
    let mut reached_at = env.now();
    let (mut gone_since, mut retry) = (None, env.retry());
    loop {
        while planted::held("pause_before_attach") {
            env.sleep(ATTACH_RETRY_PAUSE).await;
        }
        let began = env.now();
        match Link::attach_after(&env, &target, has_closed).await {
            Ok((link, replid)) if replid == target.under => return Ok(link),
            Ok((_, replid)) => {
                let why = format!("its replid is now {replid}, not {}", target.under);
                return Err(EndReason::ServerChanged(why));
            }
            Err(AttachError::Other(why)) => return Err(EndReason::ServerChanged(why)),
            // The server's replication backlog no longer has the next bytes, and waiting would not bring them back.
            Err(AttachError::NotContinued(why)) if !planted::on("h13_lost_capture_is_waited_for") => {
                return Err(EndReason::CaptureLost(why));
            }
            Err(AttachError::NotNow(why) | AttachError::NotContinued(why)) => {
                let failed = "the server refuses the proxy's replication link";
                let diagnosis = Diagnosis::of_reply(&why, &why);
                let warning = remedy::warning(Topic::Outage, failed, &diagnosis, &target.upstream);
                retry.failed(env.now(), warning);
                reached_at = env.now();
            }
            Err(AttachError::Gone(why)) => {
                let since = *gone_since.get_or_insert(began);
                if env.now().since(since) >= GONE_AFTER {
                    return Err(EndReason::ServerChanged(format!(
                        "it is gone, because nothing listens at its address: {why}"
                    )));
                }
                env.sleep(ATTACH_RETRY_PAUSE / 4).await;
                continue;
            }
            Err(AttachError::Unreachable(why)) => {
                gone_since = None;
                let unreachable_for = env.now().since(reached_at);
                if unreachable_for > unreachable_max {
                    let why = format!("it has been unreachable for {unreachable_for:?}: {why}");
                    return Err(EndReason::ServerChanged(why));
                }
            }
        }
        env.sleep(ATTACH_RETRY_PAUSE).await;
    }
}
