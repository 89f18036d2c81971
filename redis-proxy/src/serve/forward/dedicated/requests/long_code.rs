//! Forwards a command whose code is too long for the scanner's buffer, and searches that code meanwhile.
//!
//! The first [`REQUEST_HOLD_BYTES_MAX`] bytes wait here, so a refusal because of them is an ordinary error reply. After them, the server
//! has a part of the command. A refusal then closes the connection, and the server never runs the command.

use super::{Passed, ProtocolError, Requests};
use crate::serve::inspect::RefusalCode;
use bytes::BytesMut;
use redoubt_types::limits::REQUEST_HOLD_BYTES_MAX;

impl Requests {
    /// Takes the command's next `bytes`. The result does not depend on how the command was split into reads.
    pub(super) fn pass_long_code(
        &mut self,
        code: RefusalCode,
        (mut bytes, last): (&[u8], bool),
        output: &mut BytesMut,
        passed: &mut Passed,
    ) {
        if !self.midway {
            let space = REQUEST_HOLD_BYTES_MAX - self.undecided.len();
            let (first, rest) = bytes.split_at(bytes.len().min(space));
            self.undecided.extend_from_slice(first);
            if !last && first.len() < space {
                return;
            }
            let first = std::mem::take(&mut self.undecided);
            if self.refuses_code(&first) {
                self.route = self.refuse(code, output, passed);
                return;
            }
            output.extend_from_slice(&first);
            bytes = rest;
        }
        if self.refuses_code(bytes) {
            self.failed = true;
            passed.error = Some(ProtocolError::Midway(format!("-{}", code.text())));
            return;
        }
        output.extend_from_slice(bytes);
        self.midway = !last;
    }

    pub(super) fn refuses_code(&mut self, bytes: &[u8]) -> bool {
        self.code_search
            .as_mut()
            .is_none_or(|search| search.refuses(bytes))
    }
}
