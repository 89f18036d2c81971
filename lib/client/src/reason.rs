//! Defines the reasons for a node's refusal, as a type of this crate.

use redoubt_proto::v1;
use std::fmt;

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// Why a journal node refused a request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Reason {
            $($(#[$doc])* $name,)*
        }

        impl Reason {
            /// Converts a protobuf reason. A number from a newer version becomes [`Reason::Unspecified`].
            pub(crate) fn from_wire(n: i32) -> Self {
                match v1::Reason::try_from(n) {
                    $(Ok(v1::Reason::$name) => Reason::$name,)*
                    Err(_) => Reason::Unspecified,
                }
            }
        }

        impl fmt::Display for Reason {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Reason::$name => $text,)*
                })
            }
        }
    };
}

reasons! {
    /// A reason that this version does not know.
    Unspecified = "unspecified",
    /// The node is not the leader.
    NotLeader = "not the leader",
    /// There is no quorum, an election is running, or the leader is catching up. Ask again.
    NotReady = "not ready",
    /// The disks of the nodes are full. Ask again.
    NoRoom = "no room",
    /// A higher epoch exists. This refusal is final for the request's epoch.
    Fenced = "fenced",
    /// Another holder's lease has not ended.
    LeaseHeld = "lease held",
    /// The lease was renewed while the request was in flight.
    LeaseRenewed = "lease renewed",
    /// The append's offset or chain does not match the journal's end, which includes the appends that are still pending.
    Mismatch = "mismatch",
    /// The payload consists neither of whole transactions nor of a fragment of one transaction.
    Framing = "framing",
    /// The payload's CRC-32 is wrong.
    Checksum = "checksum",
    /// The replid is not the last replid in the journal's lineage, or a new lineage record does not begin at the tail.
    Lineage = "lineage",
    /// The request names another cluster.
    WrongCluster = "wrong cluster",
    /// There is no journal of that name.
    UnknownJournal = "unknown journal",
    /// A field is missing, malformed or too large.
    Invalid = "invalid",
    /// The offset lies beyond the quorum-confirmed tail.
    BeyondEnd = "beyond the end",
    /// The offset lies before the first editlog.
    BeforeBeginning = "before the beginning",
    /// The node's copy of the requested data is damaged.
    Damaged = "damaged",
    /// The node is in no cluster yet.
    NotBootstrapped = "not bootstrapped",
    /// No session record of the epoch was committed.
    NoSession = "no session",
    /// The node does not hold that base.
    NoBase = "no such base",
    /// The base is not valid for this journal.
    BadBase = "bad base",
    /// The certificate's role does not permit the request.
    Forbidden = "forbidden",
}
