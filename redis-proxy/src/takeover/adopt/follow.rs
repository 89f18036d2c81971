//! Copies the running server's replication stream to the journal. The bytes arrive on a replica link, and wait in a spool on disk until the
//! journal can take them.
//!
//! The follower keeps reading from the server, even if the journal is slow. The journal receives the stream without a gap.

use super::AdoptError;
use super::anchor::Anchor;
use super::spool::Spool;
use crate::cell::server::Server;
use crate::session::append::renewal::LeaseKeeper;
use crate::session::capture::buffer::{Bounds, DoubleBuffer};
use crate::session::capture::link::{AttachError, Link, Target};
use crate::session::upstream::Control;
use bytes::BytesMut;
use redoubt_client::{AppendError, Appender};
use redoubt_env::Env;
use redoubt_types::limits::{ENTRY_PAYLOAD_BYTES_MAX, UNCOMMITTED_BYTES_MAX};
use redoubt_types::{BootTime, Db, Offset, ReplId};
use std::path::Path;
use std::time::Duration;

/// The size of one read.
const READ_BYTES: usize = 64 * 1024;
/// The time between two ACKs. The server closes a link on which it receives nothing.
const ACK_EVERY: Duration = Duration::from_secs(1);
/// After this long without a byte, the follower checks that the server's host is alive. By default, an idle master pings every 10 s.
const PROBE_AFTER: Duration = Duration::from_secs(15);
/// How long a living host may take to accept a connection.
const PROBE_DEADLINE: Duration = Duration::from_secs(10);
/// The number of attempts to attach before the stream counts as lost.
const ATTACHES_MAX: u32 = 10;
/// The pause between two attempts.
const ATTACH_PAUSE: Duration = Duration::from_millis(500);
/// The journal has nearly caught up when the spool holds at most this many bytes.
const NEAR_BYTES: u64 = 4 * 1024 * 1024;

/// The link, spool and buffer that carry the stream from the server to the journal.
pub(super) struct Follower {
    env: Env,
    target: Target,
    link: Link,
    anchor: Option<Anchor>,
    spool: Spool,
    input: BytesMut,
    /// The end of the bytes that the server has sent.
    sent: Offset,
    buffer: DoubleBuffer,
    /// The offset for the next ACK. It is zero until the journal has committed an append.
    acked: Offset,
    ack_due: BootTime,
    /// The last sign of life from the server's host.
    heard_at: BootTime,
}

/// The result of waiting for the server.
enum StreamEvent {
    /// Bytes arrived and are in the spool.
    Bytes,
    /// An ACK is due.
    AckDue,
    /// The link broke, or the server closed it.
    Cut,
}

impl Follower {
    /// Attaches to the server at `target`. `db` is the database that the stream has selected at the offset `target.from`.
    pub(super) async fn attach(env: &Env, target: Target, db: Db, spool: &Path) -> Result<Self, AdoptError> {
        let bounds = Bounds {
            entry_max: ENTRY_PAYLOAD_BYTES_MAX,
            uncommitted_max: UNCOMMITTED_BYTES_MAX,
        };
        Ok(Follower {
            env: env.clone(),
            link: attach_with_retries(env, &target).await?,
            anchor: None,
            spool: Spool::create(env, spool).map_err(AdoptError::Spool)?,
            input: BytesMut::new(),
            sent: target.from,
            buffer: DoubleBuffer::new(target.from, db, bounds),
            acked: Offset::ZERO,
            ack_due: env.now(),
            heard_at: env.now(),
            target,
        })
    }

    /// Returns the end of the committed stream.
    pub(super) fn committed(&self) -> Offset {
        self.buffer.committed()
    }

    /// Returns the replid that the server writes under.
    pub(super) fn replid(&self) -> ReplId {
        self.target.under
    }

    /// Makes the server keep more of its stream than its backlog holds. The follower reads nothing meanwhile.
    pub(super) async fn set_anchor(&mut self, server: &mut Server) {
        if self
            .anchor
            .as_ref()
            .is_none_or(|anchor| anchor.is_old(self.env.now()))
        {
            self.anchor = None;
            self.anchor = Anchor::attach(&self.env, server, self.target.clone()).await;
        }
    }

    /// Spools the server's stream until `done` is ready.
    pub(super) async fn spool_until<T>(&mut self, done: impl Future<Output = T>) -> Result<T, AdoptError> {
        let mut done = std::pin::pin!(done);
        loop {
            let event = tokio::select! {
                biased;
                done = &mut done => return Ok(done),
                event = self.next_event() => event?,
            };
            self.handle_event(event).await?;
        }
    }

    /// Spools the server's next bytes, or returns that an ACK is due or the link was cut. Cancel-safe.
    async fn next_event(&mut self) -> Result<StreamEvent, AdoptError> {
        self.input.clear();
        self.input.reserve(READ_BYTES);
        tokio::select! {
            biased; // a server that sends without a pause must still hear from us
            () = self.env.sleep_until(self.ack_due) => Ok(StreamEvent::AckDue),
            read = self.link.read(&mut self.input) => match read {
                Ok(n) if n > 0 => {
                    self.sent = self.sent.advance(n as u64);
                    self.heard_at = self.env.now();
                    self.spool.push(&self.input).map_err(AdoptError::Spool)?;
                    Ok(StreamEvent::Bytes)
                }
                _ => Ok(StreamEvent::Cut),
            },
        }
    }

    /// Sends the ACK that is due, or replaces a broken link. Not cancel-safe: half a command would break the link.
    async fn handle_event(&mut self, event: StreamEvent) -> Result<(), AdoptError> {
        match event {
            StreamEvent::Bytes => drop(self.anchor.take_if(|anchor| anchor.holds_too_much(self.sent))),
            StreamEvent::AckDue => {
                self.ack_due = self.env.now().plus(ACK_EVERY);
                // Ignore an error here, because the next read detects a broken link. The ACK covers only committed bytes (H12).
                let _cut = self.link.ack(self.acked).await;
                self.probe_if_silent().await?;
            }
            StreamEvent::Cut => {
                self.target.from = self.sent;
                self.link = attach_with_retries(&self.env, &self.target).await?;
            }
        }
        Ok(())
    }

    /// Fails if the server's host has vanished. TCP would take about 15 minutes to notice that, because unacknowledged ACKs suspend its
    /// keepalive. The probe only connects, so a server that is merely idle or runs a long script passes.
    async fn probe_if_silent(&mut self) -> Result<(), AdoptError> {
        if self.env.now().since(self.heard_at) < PROBE_AFTER {
            return Ok(());
        }
        let upstream = &self.target.upstream;
        if let Err(error) = Control::connect(&self.env, upstream, PROBE_DEADLINE).await {
            return Err(AdoptError::Server(format!(
                "{upstream} has fallen silent, and can't be reached: {error}. If it answers again, repeat the command"
            )));
        }
        self.heard_at = self.env.now();
        Ok(())
    }

    /// Whether everything up to `goal` has left the spool.
    fn has_left_spool(&self, goal: Option<Offset>) -> bool {
        goal.is_some_and(|goal| goal.advance(self.spool.len()) <= self.sent)
    }

    /// Appends the stream until the journal has nearly caught up, and stops at the end of a transaction.
    pub(super) async fn catch_up_journal(
        &mut self,
        appender: &mut Appender,
        keeper: &LeaseKeeper,
        report_progress: &mut (impl FnMut(Offset, Offset) + Send),
    ) -> Result<(), AdoptError> {
        let mut goal = None;
        loop {
            if goal.is_none() && self.spool.len() <= NEAR_BYTES {
                // Set the goal only once. If the goal moved with the stream, the journal would never catch up with a busy server. If the
                // goal lies inside a transaction, the rest of that transaction is appended too, but nothing more.
                goal = Some(self.sent);
            }
            while (!self.has_left_spool(goal) || self.buffer.is_inside_transaction())
                && self.spool.len() > 0
                && self.buffer.may_read()
            {
                self.spool
                    .pull(self.buffer.space(), READ_BYTES)
                    .map_err(AdoptError::Spool)?;
                let scanned = self.buffer.filled(self.env.wall(), |_, _| {});
                scanned.map_err(|e| AdoptError::Lost(e.to_string()))?;
            }
            while appender.has_space()
                && let Some(cut) = self.buffer.next_cut()
            {
                appender.push(cut.payload, cut.captured);
            }
            if self.has_left_spool(goal) && self.buffer.is_drained() && !self.buffer.is_inside_transaction() {
                return Ok(());
            }
            let event = tokio::select! {
                biased;
                why = keeper.fenced() => return Err(AdoptError::Fenced(why)),
                response = appender.next() => {
                    let appended = response.map_err(|e| match e {
                        AppendError::Fenced(why) => AdoptError::Fenced(why),
                        refused @ AppendError::Refused { .. } => AdoptError::Lost(refused.to_string()),
                    })?;
                    if !appended.duplicate {
                        keeper.renewed(appended.sent_at);
                    }
                    self.buffer.committed_to(appended.end);
                    self.acked = appended.end;
                    report_progress(appended.end, self.sent);
                    StreamEvent::Bytes
                }
                event = self.next_event() => event?,
            };
            self.handle_event(event).await?;
        }
    }
}

async fn attach_with_retries(env: &Env, target: &Target) -> Result<Link, AdoptError> {
    let mut why = String::new();
    for _ in 0..ATTACHES_MAX {
        match Link::attach(env, target).await {
            Ok((link, replid)) if replid == target.under => return Ok(link),
            Ok((_, replid)) => {
                let why = format!("the server's replid is now {replid}, not {}", target.under);
                return Err(AdoptError::Lost(why));
            }
            Err(e @ (AttachError::Other(_) | AttachError::NotContinued(_))) => {
                return Err(AdoptError::Lost(e.to_string()));
            }
            Err(e) => why = e.to_string(),
        }
        env.sleep(ATTACH_PAUSE).await;
    }
    Err(AdoptError::Lost(why))
}
