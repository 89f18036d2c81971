//! Parses the commands of a Sentinel client. This module does no I/O.

use bytes::{Buf, Bytes, BytesMut};
use redoubt_resp::reply::parse_frame;
use redoubt_types::limits::HANDSHAKE_REQUEST_BYTES_MAX;
use std::io;

/// Takes the next command from `input`, once it is whole. An empty line is a command without words.
pub(super) fn take_command(input: &mut BytesMut) -> io::Result<Option<Vec<Bytes>>> {
    let found = if input.first().is_some_and(|byte| *byte != b'*') {
        input.iter().position(|byte| *byte == b'\n').map(|end| {
            let words = input[..end]
                .split(u8::is_ascii_whitespace)
                .filter(|word| !word.is_empty());
            (words.map(Bytes::copy_from_slice).collect(), end + 1)
        })
    } else {
        parse_frame(input).map_err(io::Error::other)?.map(|(value, end)| {
            let words = value.as_array().unwrap_or_default().iter();
            let words = words.map(|word| Bytes::copy_from_slice(word.as_bytes().unwrap_or_default()));
            (words.collect(), end)
        })
    };
    match found {
        Some((words, end)) => {
            input.advance(end);
            Ok(Some(words))
        }
        None if input.len() > HANDSHAKE_REQUEST_BYTES_MAX => Err(io::Error::other("a command is too long")),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_and_multibulk_commands_are_parsed_once_complete() {
        let mut input = BytesMut::from(&b"*2\r\n$8\r\nSENTINEL\r\n$7\r\nmas"[..]);
        assert_eq!(take_command(&mut input).unwrap(), None);
        input.extend_from_slice(b"ters\r\nPING\r\n");
        assert_eq!(
            take_command(&mut input).unwrap().unwrap(),
            ["SENTINEL", "masters"]
        );
        assert_eq!(take_command(&mut input).unwrap().unwrap(), ["PING"]);
        assert_eq!(take_command(&mut input).unwrap(), None);
        let mut endless = BytesMut::from(&vec![b'x'; HANDSHAKE_REQUEST_BYTES_MAX + 1][..]);
        assert!(take_command(&mut endless).is_err());
    }
}
