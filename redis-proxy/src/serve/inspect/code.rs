//! Searches the code in a command for `set_repl`, the Lua function with which a script keeps its writes out of the stream (H10).
//!
//! | command | its code |
//! |---|---|
//! | `EVAL`, `EVAL_RO` | the first argument. Both leave the script in the server's cache, from which `EVALSHA` can run it with writes |
//! | `SCRIPT LOAD`, `FUNCTION LOAD` | every argument after the subcommand, because options may come first |
//! | `FUNCTION RESTORE` | the libraries in the payload, which are usually compressed |

use super::CheckOutcome;
use crate::protocol::set_repl::NAME;
use redoubt_rdb::FunctionDump;
use redoubt_resp::request::{Name, RequestHead};
use std::ops::Range;

/// Searches the code that `head` shows. The outcome is `Unseen` if nothing is found but the head lacks a part of the code.
pub(super) fn check(head: &RequestHead, shown_max: usize) -> CheckOutcome {
    let mut search = CodeSearch::of(head);
    let mut outcome = CheckOutcome::Passes;
    for position in search.positions.clone() {
        let Some(arg) = head.args.get(position) else {
            return CheckOutcome::Unseen;
        };
        if arg.len() >= shown_max {
            outcome = CheckOutcome::Unseen;
            // The reader of a payload needs its true length.
            if search.is_dump {
                continue;
            }
        }
        search.begin_argument(arg.len() as u64);
        search.read_code(arg);
        if search.is_refused {
            return CheckOutcome::Refused;
        }
    }
    outcome
}

/// Searches one command while it arrives, in bounded memory.
#[derive(Debug)]
pub(crate) struct CodeSearch {
    /// The arguments that hold code.
    positions: Range<usize>,
    is_dump: bool,
    /// The number of arguments that have ended.
    position: usize,
    place: Place,
    dump: Option<FunctionDump>,
    /// How many bytes of [`NAME`] the code so far ends with.
    matched: usize,
    is_refused: bool,
}

/// A place in a command's bytes.
#[derive(Clone, Copy, Debug)]
enum Place {
    /// Before the `$` of an argument.
    Between,
    /// In an argument's length, with the value of its digits so far.
    Length(u64),
    /// In an argument, with the number of its remaining bytes.
    Argument(u64),
}

impl CodeSearch {
    /// Begins the search of a command that passes code.
    pub(crate) fn of(head: &RequestHead) -> Self {
        let is_dump = head.is_subcommand(Name::Function, "restore");
        let positions = match head.command {
            _ if is_dump => 2..head.arg_count.min(3),
            Name::Function | Name::Script => 2..head.arg_count,
            _ => 1..head.arg_count.min(2),
        };
        CodeSearch {
            positions,
            is_dump,
            position: 0,
            place: Place::Between,
            dump: None,
            matched: 0,
            is_refused: false,
        }
    }

    /// Takes the next bytes of the command, which MUST be an array that the request scanner has accepted so far. Returns whether the code
    /// names `set_repl`, or can't be read.
    pub(crate) fn refuses(&mut self, mut bytes: &[u8]) -> bool {
        while let Some(&byte) = bytes.first()
            && self.position < self.positions.end
            && !self.is_refused
        {
            let mut used = 1;
            self.place = match (self.place, byte) {
                (Place::Argument(0), _) => {
                    self.position += 1;
                    Place::Between
                }
                (Place::Argument(left), _) => {
                    used = usize::try_from(left).map_or(bytes.len(), |left| left.min(bytes.len()));
                    if self.positions.contains(&self.position) {
                        self.read_code(&bytes[..used]);
                    }
                    Place::Argument(left - used as u64)
                }
                (Place::Between, b'$') => Place::Length(0),
                (Place::Length(length), b'0'..=b'9') => {
                    Place::Length(length.saturating_mul(10).saturating_add(u64::from(byte - b'0')))
                }
                (Place::Length(length), b'\n') => {
                    self.begin_argument(length);
                    Place::Argument(length)
                }
                (place, _) => place,
            };
            bytes = &bytes[used..];
        }
        self.is_refused
    }

    fn begin_argument(&mut self, length: u64) {
        (self.dump, self.matched) = (self.is_dump.then(|| FunctionDump::new(length)), 0);
    }

    fn read_code(&mut self, bytes: &[u8]) {
        let matched = &mut self.matched;
        let mut search = |code: &[u8]| {
            for byte in code {
                *matched = match NAME.get(*matched) {
                    None => return,
                    Some(next) if next == byte => *matched + 1,
                    Some(_) => usize::from(*byte == NAME[0]),
                };
            }
        };
        let is_readable = match &mut self.dump {
            Some(dump) => dump.feed(bytes, |_, code| search(code)).is_ok(),
            None => {
                search(bytes);
                true
            }
        };
        self.is_refused = !is_readable || self.matched == NAME.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::command;

    #[test]
    fn only_a_commands_code_is_searched_however_it_is_split() {
        // The compressed code is `set_ set_repl`, whose second `set_` is a copy.
        let compressed = b"\xf5\xc3\x0d\x0d\x04set_ \x40\x04\x03repl0123456789";
        assert!(!crate::protocol::set_repl::names_set_repl(compressed));
        let commands: [(&[&[u8]], bool); 9] = [
            (&[b"EVAL_RO", b"$1\r\nsset_repl", b"0"], true),
            (&[b"EVAL", b"", b"1", b"set_repl"], false),
            (&[b"EVAL", b"set_", b"repl"], false),
            (&[b"SCRIPT", b"LOAD", b"set_repl"], true),
            (&[b"FUNCTION", b"LOAD", b"REPLACE", b"set_repl"], true),
            (&[b"FUNCTION", b"RESTORE", compressed, b"FLUSH"], true),
            (
                &[b"FUNCTION", b"RESTORE", b"\xf5\x03one0123456789", b"set_repl"],
                false,
            ),
            (&[b"FUNCTION", b"RESTORE", b"\xf6\x03one0123456789"], true),
            (&[b"FUNCTION", b"RESTORE", b"this is no payload"], false),
        ];
        for (args, is_refused) in commands {
            let bytes = command(args);
            let head = RequestHead::whole(&bytes.clone().into()).unwrap();
            assert_eq!(
                check(&head, usize::MAX),
                CheckOutcome::from(is_refused),
                "{head:?}"
            );
            for cut in 1..=bytes.len() {
                let mut search = CodeSearch::of(&head);
                let found = bytes.chunks(cut).any(|piece| search.refuses(piece));
                assert_eq!(found, is_refused, "{head:?}, cut {cut}");
            }
        }
    }
}
