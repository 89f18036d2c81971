//! Makes the server itself report a client's protocol error.

use bytes::{BufMut, BytesMut};
use redoubt_resp::request::RequestError;
use redoubt_types::limits::LINE_BYTES_MAX;

/// Appends the shortest input that makes a server reply with `error`. The server must be at the start of a command. The client's own bytes
/// can't be used, because the server may be less strict than the proxy's scanner.
pub(super) fn append_error_trigger(error: RequestError, output: &mut BytesMut) {
    let endless = |begin: &[u8], output: &mut BytesMut| {
        output.put_slice(begin);
        output.put_bytes(b'1', LINE_BYTES_MAX + 1);
    };
    match error {
        RequestError::InvalidMultibulkLength => output.put_slice(b"*x\r\n"),
        RequestError::InvalidBulkLength => output.put_slice(b"*1\r\n$x\r\n"),
        RequestError::ExpectedDollar(got) => {
            output.put_slice(b"*1\r\n");
            // Send a dot in place of a NUL, because a NUL would stop the server's search for the end of the line.
            output.put_u8(if got == 0 { b'.' } else { got });
            output.put_slice(b"\r\n");
        }
        RequestError::TooBigCount => endless(b"*", output),
        RequestError::TooBigBulkCount => endless(b"*1\r\n$", output),
        RequestError::TooBigInline => endless(b"", output),
        RequestError::UnbalancedQuotes => output.put_slice(b"\"\r\n"),
    }
}
