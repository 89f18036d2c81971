//! Makes and recognizes *receipts*, which prove where the replies to a connection's earlier commands end. This module is pure.
//!
//! A server does not always send one reply for each command (H37). So the proxy follows a client's commands with a command of its own,
//! whose reply quotes a token. Only the proxy can compute that token.
//!
//! ```text
//! sent:      SELECT 1   SELECT 0   AUTH app outdated   PING token
//! received:  +OK        +OK                            token        two replies for three commands
//! ```
//!
//! The search ignores the framing, because a script's error can begin a string that swallows the later replies.

use bytes::BytesMut;
use memchr::memmem::Finder;
use redoubt_resp::stream::encode_command;
use siphasher::sip::SipHasher24;
use std::io::Write;
use std::sync::LazyLock;

/// A token is this prefix, the receipt's number and that number's keyed hash. Each number has 16 hexadecimal digits.
const PREFIX: &str = "RECEIPT-";
const TOKEN_BYTES: usize = PREFIX.len() + 32;
/// The proxy hides a command with this end from `MONITOR` and `SLOWLOG`.
const SUFFIX: &str = " redoubt";

static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(PREFIX));

/// The command that asks for a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// A server accepts `ECHO` even while it can't write to its disk.
    Echo,
    /// More users may send `PING` than `ECHO`.
    Ping,
    /// The token itself. A server quotes an unknown command for every user, and even while it is busy. But it counts that reply as an
    /// error, and aborts an open transaction.
    Unknown,
}

/// A receipt that has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    pub(crate) number: u64,
    /// The position after the line that has the token.
    pub(crate) end: usize,
}

/// The receipts of one connection.
pub(crate) struct Receipts {
    hasher: SipHasher24,
    /// The numbers of the receipts that may still arrive.
    awaited: std::ops::Range<u64>,
    /// The end of the earlier bytes, which may hold the start of a token.
    tail: Vec<u8>,
    /// A receipt whose token has arrived, but not the end of its line.
    unfinished: Option<u64>,
}

impl std::fmt::Debug for Receipts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Receipts").field(&self.awaited).finish()
    }
}

impl Receipts {
    /// `key` MUST be random and secret.
    pub(crate) fn new(key: [u8; 16]) -> Self {
        Receipts {
            hasher: SipHasher24::new_with_key(&key),
            awaited: 0..0,
            tail: Vec::new(),
            unfinished: None,
        }
    }

    /// Appends the command for the next receipt to `output`, and returns that receipt's number.
    pub(crate) fn ask(&mut self, form: Form, output: &mut BytesMut) -> u64 {
        let number = self.awaited.end;
        self.awaited.end += 1;
        let text = self.text(number);
        match form {
            Form::Echo => encode_command(&[b"ECHO", &text], output),
            Form::Ping => encode_command(&[b"PING", &text], output),
            Form::Unknown => encode_command(&[&text], output),
        }
        number
    }

    /// Searches the server's next `bytes` for the first receipt. The next call must get the bytes after that receipt.
    pub(crate) fn find(&mut self, bytes: &[u8]) -> Option<Receipt> {
        let (number, from) = match self.unfinished.take() {
            Some(number) => (number, 0),
            None => self.find_token(bytes)?,
        };
        self.awaited.start = number + 1;
        let line_end = memchr::memchr(b'\n', &bytes[from..]);
        self.unfinished = line_end.is_none().then_some(number);
        line_end.map(|at| Receipt {
            number,
            end: from + at + 1,
        })
    }

    /// Returns the number of the first token that ends in `bytes`, and the position after it.
    fn find_token(&mut self, bytes: &[u8]) -> Option<(u64, usize)> {
        let (earlier, edge) = (self.tail.len(), bytes.len().min(TOKEN_BYTES - 1));
        self.tail.extend_from_slice(&bytes[..edge]);
        let begun_earlier = self.token_in(&self.tail);
        let found = begun_earlier
            .map(|(number, end)| (number, end - earlier))
            .or_else(|| self.token_in(bytes));
        if found.is_some() {
            self.tail.clear();
        } else {
            self.tail.truncate(earlier);
            self.tail.extend_from_slice(&bytes[bytes.len() - edge..]);
            self.tail.drain(..self.tail.len().saturating_sub(TOKEN_BYTES - 1));
        }
        found
    }

    fn token_in(&self, bytes: &[u8]) -> Option<(u64, usize)> {
        let last_start = bytes.len().checked_sub(TOKEN_BYTES)?;
        let mut starts = FINDER.find_iter(&bytes[..last_start + PREFIX.len()]);
        starts.find_map(|at| {
            let token = &bytes[at..at + TOKEN_BYTES];
            let number = u64::from_str_radix(str::from_utf8(&token[PREFIX.len()..][..16]).ok()?, 16).ok()?;
            let is_real = self.awaited.contains(&number) && self.text(number).starts_with(token);
            is_real.then_some((number, at + TOKEN_BYTES))
        })
    }

    fn text(&self, number: u64) -> [u8; TOKEN_BYTES + SUFFIX.len()] {
        let (mut text, hash) = ([0; _], self.hasher.hash(&number.to_le_bytes()));
        // The text fills the array exactly.
        let _ = write!(&mut text[..], "{PREFIX}{number:016x}{hash:016x}{SUFFIX}");
        text
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const KEY: [u8; 16] = [7; 16];

    /// Returns a server's reply to the command for receipt `number` of a connection with [`KEY`].
    pub(crate) fn reply(number: u64, form: Form) -> String {
        let text = String::from_utf8(Receipts::new(KEY).text(number).into()).unwrap();
        match form {
            Form::Echo | Form::Ping => format!("${}\r\n{text}\r\n", text.len()),
            Form::Unknown => format!("-ERR unknown command '{text}', with args beginning with: \r\n"),
        }
    }

    /// Asks for two receipts, and returns those in `wire`, with their positions in it.
    fn find_all(key: [u8; 16], wire: &str, cut: usize) -> Vec<(u64, usize)> {
        let (mut receipts, mut found, mut at) = (Receipts::new(key), Vec::new(), 0);
        (0..2).for_each(|_| _ = receipts.ask(Form::Ping, &mut BytesMut::new()));
        for mut piece in wire.as_bytes().chunks(cut) {
            while let Some(Receipt { number, end }) = receipts.find(piece) {
                (piece, at) = (&piece[end..], at + end);
                found.push((number, at));
            }
            at += piece.len();
        }
        found
    }

    #[test]
    fn a_receipt_is_found_inside_any_frame_however_it_is_cut() {
        let first = format!("$900\r\nRECEIPT-RECEIPT-{}", reply(0, Form::Echo));
        let wire = format!("{first}+OK\r\n{}", reply(1, Form::Unknown));
        for cut in 1..=wire.len() {
            assert_eq!(find_all(KEY, &wire, cut), [(0, first.len()), (1, wire.len())]);
        }
    }

    #[test]
    fn h37_neither_another_keys_token_nor_an_earlier_token_is_a_receipt() {
        let [first, second, unasked] = [0, 1, 2].map(|number| reply(number, Form::Ping));
        assert_eq!(find_all([8; 16], &first, 9), []);
        let wire = [&*unasked, &second, &first, &second].concat();
        assert_eq!(find_all(KEY, &wire, 9), [(1, 2 * second.len())]);
    }
}
