//! Counts the memory for calls from readers against the node's [budget](crate::budget).
//!
//! A connection is *privileged* once it has made a call that needs the writer, admin or node role. On a privileged connection, only `Tail`
//! and `GetBase` calls are charged to the budget. The budget frees memory by closing connections that have charges. Redoubt's programs open
//! a separate connection for each `Tail` or `GetBase` call. Their connections for appends and Raft messages therefore have no charges, and
//! the budget never closes those connections.

use super::connection_limits::Peer;
use crate::budget::{BufferCharge, CallCharge, Exhausted};
use bytes::Bytes;
use http_body_util::BodyExt;
use redoubt_security::Role;
use std::sync::Arc;
use tonic::body::Body;

/// The charges of one call.
pub(crate) struct Meter {
    peer: Arc<Peer>,
    is_download: bool,
    call: CallCharge,
}

/// A part of a response. HTTP/2 drops it once it is sent.
struct UnsentPart {
    bytes: Bytes,
    _hold: BufferCharge,
}

impl AsRef<[u8]> for UnsentPart {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Meter {
    /// Charges a call of the method at `path`. Returns `None` for a call that is not charged.
    pub(crate) fn start(
        peer: &Arc<Peer>,
        path: &str,
        required_role: Role,
    ) -> Result<Option<Meter>, Exhausted> {
        if required_role != Role::Reader {
            peer.note_privileged_call();
        }
        let is_download = matches!(
            path,
            "/redoubt.v1.Journal/Tail" | "/redoubt.v1.Lineages/Tail" | "/redoubt.v1.Journal/GetBase"
        );
        if peer.is_privileged() && !is_download {
            return Ok(None);
        }
        Ok(Some(Meter {
            peer: peer.clone(),
            is_download,
            call: peer.account.call()?,
        }))
    }

    /// Charges each part of a request until the service has read the whole request.
    pub(crate) fn charge_request(&self, body: Body) -> Body {
        let (account, mut holds) = (self.peer.account.clone(), Vec::new());
        Body::new(body.map_frame(move |frame| {
            holds.extend(frame.data_ref().map(|bytes| account.hold(bytes.len())));
            frame
        }))
    }

    /// Charges each part of a response until that part is sent. The call itself stays charged until the response ends.
    pub(crate) fn charge_response(mut self, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| frame.map_data(|bytes| self.charge_part(bytes))))
    }

    fn charge_part(&mut self, bytes: Bytes) -> Bytes {
        if self.peer.is_privileged() && !self.is_download {
            return bytes;
        }
        // The response encoder keeps its largest buffer, so charge that buffer to the call.
        self.call.cover_buffer(bytes.len());
        let _hold = self.peer.account.hold(bytes.len());
        Bytes::from_owner(UnsentPart { bytes, _hold })
    }
}
