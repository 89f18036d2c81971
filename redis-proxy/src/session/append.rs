//! Appends captured entries to the journal, and applies the journal's responses to the session.
//!
//! Each response either commits bytes or ends the session. A new commit also renews the lease, but a response to a duplicate append does
//! not. The [`Appender`] guarantees order and exactly-once delivery. This module does not communicate with the Redis server.
//!
//! [`lease`] computes how long the lease is valid, and [`renewal`] renews the lease. [`quorum_reads`] asks a quorum when the session does
//! not trust its lease.

pub(crate) mod lapse;
pub mod lease;
pub mod quorum_reads;
pub mod renewal;

use crate::session::capture::buffer::DoubleBuffer;
use crate::session::{EndReason, Session};
use futures_util::FutureExt;
use redoubt_client::{AppendError, Appended, Appender};
use redoubt_types::Offset;
use renewal::LeaseKeeper;
use std::sync::Arc;

/// Appends one session's entries to the journal.
pub struct Append {
    appender: Appender,
    session: Arc<Session>,
    keeper: LeaseKeeper,
}

impl Append {
    /// Prepares to append for `session`. `keeper` renews the session's lease.
    pub fn new(appender: Appender, session: Arc<Session>, keeper: LeaseKeeper) -> Self {
        Append {
            appender,
            session,
            keeper,
        }
    }

    /// Whether the appender can take another entry.
    pub(crate) fn has_space(&self) -> bool {
        self.appender.has_space()
    }

    /// Sends the entries that are ready in `buffer`, while the appender has space.
    pub(crate) fn push_from(&mut self, buffer: &mut DoubleBuffer) {
        while self.appender.has_space()
            && let Some(cut) = buffer.next_cut()
        {
            self.appender.push(cut.payload, cut.captured);
        }
    }

    /// Waits for responses and applies them. Returns the committed end. Cancel-safe. It waits for ever if no append is in flight.
    ///
    /// # Errors
    /// When the epoch is fenced or the journal refuses an append. The session is then over.
    pub async fn next(&mut self) -> Result<Offset, EndReason> {
        let mut response = self.appender.next().await;
        loop {
            let end = self.apply_response(response)?;
            // Take all responses that have arrived, so that the server gets only one ACK.
            match self.appender.next().now_or_never() {
                Some(next) => response = next,
                None => return Ok(end),
            }
        }
    }

    fn apply_response(&self, response: Result<Appended, AppendError>) -> Result<Offset, EndReason> {
        let appended = response.map_err(|error| match error {
            AppendError::Fenced(why) => EndReason::Fenced(why),
            refused @ AppendError::Refused { .. } => EndReason::AppendRefused(refused.to_string()),
        })?;
        let (end, sent_at) = (appended.end, appended.sent_at);
        let (hold, terms) = (&self.session.hold, self.keeper.terms());
        hold.on_appended(end, sent_at, appended.duplicate, terms.duration, terms.margin);
        if !appended.duplicate {
            self.keeper.renewed(sent_at);
        }
        Ok(end)
    }
}
