//! Defines the messages between cells and the journal. A request also serves as its own log entry.

use crate::stream::Stream;

/// Replaces the sender of a message when the sender's process or session has ended. No proxy receives the response.
pub(crate) const NO_PROXY: u8 = u8::MAX;

/// A message, or an entry of the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, PartialOrd, Ord, Default)]
pub(crate) struct Message {
    /// The proxy that sent the request.
    pub(crate) proxy: u8,
    /// The epoch of the request. A grant carries the new epoch.
    pub(crate) epoch: u8,
    /// If this request succeeds, it gives the sender a lease. This field holds the remaining ticks of that lease. They count down from when
    /// the request was *sent*.
    pub(crate) lease: u8,
    /// One bit for each client request whose barrier had been answered when this message was sent. A *barrier* is the proxy's query for the
    /// server's offset. The proxy sends that query after the client's request. If this message succeeds, it proves that the proxy was still
    /// the writer after those barriers.
    pub(crate) covers: u8,
    pub(crate) body: Body,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, PartialOrd, Ord, Default)]
pub(crate) enum Body {
    /// Renews the lease.
    #[default]
    Renew,
    /// Claims the next epoch. `is_outdated` is set if the lease was renewed after the leader decided to propose this claim.
    Acquire { is_outdated: bool },
    /// Appends bytes. `stream` is the whole journal after the append, and the bytes from `start` on are new.
    Append { replid: u8, start: u8, stream: Stream },
    /// The server process `run` is about to serve.
    RecordSession { run: u8 },
    /// The stream continues under `replid` from `start` on.
    RecordLineage { replid: u8, start: u8 },
    /// Releases the lease.
    Release,

    /// Grants the next epoch. The fields hold the journal's bytes, its last session record and its last replid at the time of the grant.
    Granted { stream: Stream, run: u8, replid: u8 },
    /// The journal holds all bytes before `end`. Either this append added them, or it repeats an earlier append that did.
    Appended { end: u8, is_repeated: bool },
    /// The append does not continue the journal's bytes.
    Mismatch { stream: Stream },
    /// The lease was renewed.
    Renewed,
    /// The journal holds the record.
    Recorded,
    /// The epoch is over, or the claim was refused.
    Refused,
}

impl Body {
    pub(crate) fn is_response(&self) -> bool {
        use Body::*;
        matches!(
            self,
            Granted { .. } | Appended { .. } | Mismatch { .. } | Renewed | Recorded | Refused
        )
    }

    /// Whether a success renews the sender's lease.
    pub(crate) fn renews(&self) -> bool {
        matches!(self, Body::Renew | Body::Acquire { .. } | Body::Append { .. })
    }
}

/// The descriptions of the journal's steps in a counterexample.
impl Body {
    pub(crate) fn when_proposed(&self) -> &'static str {
        match self {
            Body::Acquire { .. } => "proposes a claim",
            Body::Append { .. } => "proposes an append",
            Body::RecordSession { .. } => "proposes a session record",
            Body::RecordLineage { .. } => "proposes a lineage record",
            Body::Release => "proposes a release",
            _ => "proposes a renewal",
        }
    }

    pub(crate) fn when_applied(&self, is_refused: bool) -> &'static str {
        match (self, is_refused) {
            (Body::Acquire { .. }, false) => "grants an epoch",
            (Body::Acquire { .. }, true) => "refuses a claim",
            (Body::Append { .. }, false) => "commits an append",
            (Body::Append { .. }, true) => "refuses an append",
            (Body::RecordSession { .. }, false) => "commits a session record",
            (Body::RecordSession { .. }, true) => "refuses a session record",
            (Body::RecordLineage { .. }, false) => "commits a lineage record",
            (Body::RecordLineage { .. }, true) => "refuses a lineage record",
            (Body::Release, false) => "commits a release",
            (Body::Release, true) => "refuses a release",
            (_, false) => "commits a renewal",
            (_, true) => "refuses a renewal",
        }
    }
}
