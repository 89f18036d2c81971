//! Reads the payload of `FUNCTION DUMP` and `FUNCTION RESTORE` as a stream, in bounded memory.
//!
//! The payload has an opcode and a string for each library, as an RDB has. The string is usually compressed. A footer follows.

use crate::error::{Fault, RdbError};
use crate::lexer::{Input, Lexer, Parsed};
use crate::opcode;
use std::fmt;

/// The footer has the RDB version and a checksum.
const FOOTER_BYTES: u64 = 10;

/// Extracts the code of the libraries from one payload. It leaves the check of the footer to the server.
pub struct FunctionDump {
    lexer: Lexer,
    /// The number of bytes that were read.
    at: u64,
    /// The position after the last byte that can belong to a library.
    end: u64,
    /// The number of libraries that have ended.
    libraries: usize,
    is_in_library: bool,
}

impl FunctionDump {
    /// Begins a payload of `bytes` bytes.
    pub fn new(bytes: u64) -> Self {
        FunctionDump {
            lexer: Lexer::default(),
            at: 0,
            end: bytes.saturating_sub(FOOTER_BYTES),
            libraries: 0,
            is_in_library: false,
        }
    }

    /// Reads the payload's next bytes. `code` receives a library's index, and the next piece of its code. The reader stops without an
    /// error at a byte that is no opcode, because a server then refuses the whole payload.
    ///
    /// # Errors
    /// When the payload is damaged, or may have a library in an unknown format. The reader must then get no more bytes.
    pub fn feed(&mut self, bytes: &[u8], mut code: impl FnMut(usize, &[u8])) -> Result<(), RdbError> {
        let bytes = Input::new(bytes).take_up_to(self.end.saturating_sub(self.at));
        let mut input = Input::new(bytes);
        let read = self.read_libraries(&mut input, &mut code);
        self.at += input.consumed() as u64;
        let what = match read {
            Ok(()) => {
                self.end = 0;
                return Ok(());
            }
            Err(Fault::Incomplete) if self.at < self.end || !self.is_in_library => return Ok(()),
            Err(Fault::Broken(what)) => what,
            Err(_) => "a function library is cut off",
        };
        Err(RdbError::Broken { what, at: self.at })
    }

    /// Succeeds at a byte that is no opcode.
    fn read_libraries(&mut self, input: &mut Input<'_>, code: &mut impl FnMut(usize, &[u8])) -> Parsed<()> {
        loop {
            if !self.is_in_library {
                match self.lexer.byte(input)? {
                    opcode::FUNCTION2 => self.is_in_library = true,
                    ..opcode::TYPES_END => return Ok(()),
                    _ => return Err(Fault::Broken("a function library has an unknown format")),
                }
            }
            let index = self.libraries;
            self.lexer.string(input, &mut |piece: &[u8]| code(index, piece))?;
            (self.libraries, self.is_in_library) = (index + 1, false);
        }
    }
}

impl fmt::Debug for FunctionDump {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FunctionDump")
            .field("at", &self.at)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(body: &[u8], cut: usize) -> Result<[Vec<u8>; 2], RdbError> {
        let payload = [body, &[0xf5; FOOTER_BYTES as usize]].concat();
        let (mut dump, mut codes) = (FunctionDump::new(payload.len() as u64), [Vec::new(), Vec::new()]);
        for piece in payload.chunks(cut) {
            dump.feed(piece, |index, code| codes[index].extend(code))?;
        }
        Ok(codes)
    }

    #[test]
    fn a_function_dump_gives_its_plain_and_compressed_code_however_it_is_split() {
        for cut in 1..30 {
            let codes = read(b"\xf5\x03one\xf5\xc3\x07\x09\x01ab\x80\x01\x00c", cut).unwrap();
            assert_eq!(codes, [&b"one"[..], b"ababababc"]);
            for without_libraries in [&b""[..], b"\x00\xf5\x01x"] {
                assert_eq!(read(without_libraries, cut).unwrap(), [b"", b""]);
            }
            for unreadable in [
                &b"\xf5\x04one"[..],
                b"\xf5",
                b"\xf6\x03one",
                b"\xf5\xc3\x02\x09\x80\x01",
            ] {
                assert!(read(unreadable, cut).is_err(), "{unreadable:?}");
            }
        }
    }
}
