//! Decides whether a transaction may use a shared connection. This module does no I/O.
//!
//! It may if all its commands have arrived, up to `EXEC`, and each is a plain command that the proxy forwards unchanged. The server then
//! gets exactly the client's bytes, with no other client's command between them. So it runs the same commands as on a dedicated connection.
//!
//! | the server refuses | result | state afterwards |
//! |---|---|---|
//! | `MULTI` | It runs each command at once, and refuses `EXEC`. | none, because the commands are plain |
//! | a queued command | `EXEC` discards the transaction. | none |
//! | `EXEC`, for any reason | It discards the transaction. | none |
//!
//! An unknown `EXEC` would leave the transaction open. But no cell serves with a server that has renamed or disabled that command.

use super::shareable::{ConnectionNeed, ShareableCommands};
use crate::serve::inspect::{CommandAction, inspect};
use crate::serve::mend::Form;
use crate::session::hold::runs_script;
use crate::session::upstream::protected_connections::Peers;
use bytes::BytesMut;
use redoubt_env::planted;
use redoubt_resp::request::{RequestEvent, RequestHead, RequestScanner, skip_command};
use redoubt_types::limits::{REQUEST_HOLD_BYTES_MAX, SHARED_CLIENT_IN_FLIGHT_MAX};

/// The result of a look at the input behind a `MULTI`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Transaction {
    /// The first `len` bytes hold this many `queued` commands, and `EXEC`.
    Whole { len: usize, queued: usize },
    /// The input ends before `EXEC`.
    Open,
    /// The transaction needs a dedicated connection.
    Unshareable,
}

impl Transaction {
    /// Examines the `input` that follows a `MULTI`.
    pub(super) fn scan(input: &[u8], plain: &ShareableCommands, peers: &Peers) -> Self {
        let window = &input[..input.len().min(REQUEST_HOLD_BYTES_MAX)];
        let mut rest = window;
        for queued in 0..SHARED_CLIENT_IN_FLIGHT_MAX {
            let Some((name, after)) = skip_command(rest) else {
                return match window.len() < REQUEST_HOLD_BYTES_MAX {
                    true => Transaction::Open,
                    false => Transaction::Unshareable,
                };
            };
            rest = after;
            let len = window.len() - rest.len();
            if rest.is_empty() && planted::on("shared_transaction_lacks_exec") {
                return Transaction::Whole { len, queued };
            }
            if name.eq_ignore_ascii_case(b"exec") {
                return match may_share(&window[..len], plain, peers) {
                    true => Transaction::Whole { len, queued },
                    false => Transaction::Unshareable,
                };
            }
        }
        Transaction::Unshareable
    }
}

/// Whether `commands` are only plain commands, and an `EXEC` without arguments.
fn may_share(commands: &[u8], plain: &ShareableCommands, peers: &Peers) -> bool {
    let (mut scanner, mut rest) = (RequestScanner::new(), BytesMut::from(commands));
    while let Ok(Some(RequestEvent::Head(head))) = scanner.next(&mut rest)
        && scanner.holds_whole_multibulk()
    {
        if rest.is_empty() {
            return head.arg_count == 1 && !plain.is_empty() && plain.knows("exec");
        }
        // The worker sends a script only at the end of a batch.
        let is_plain = plain.connection_need(&head) == ConnectionNeed::Plain && !runs_script(&head);
        if !is_plain || !is_forwarded_unchanged(&head, &scanner, peers) || scanner.next(&mut rest).is_err() {
            break;
        }
    }
    false
}

/// Whether the proxy neither refuses nor mends the command in `scanner`. The stand-in for a refused command would not abort the transaction.
fn is_forwarded_unchanged(head: &RequestHead, scanner: &RequestScanner, peers: &Peers) -> bool {
    let whole = || scanner.whole_head();
    (inspect(head, whole, peers) == CommandAction::Forward && Form::of(head, whole, peers).is_none())
        || planted::on("shared_transaction_is_not_inspected")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{encoded, entry};
    use redoubt_resp::reply::Value;

    fn table(names: &[&str]) -> ShareableCommands {
        let flags = |name| match name {
            "get" => "readonly",
            "set" | "hpersist" => "write",
            "blpop" => "write blocking",
            _ => "noscript",
        };
        let entries = names.iter().map(|name| entry(name, flags(*name), 0, &[]));
        ShareableCommands::from_command_reply(&Value::Array(entries.collect()))
    }

    fn bytes(commands: &str) -> Vec<u8> {
        commands.split(',').flat_map(encoded).collect()
    }

    fn scan(input: &[u8]) -> Transaction {
        let plain = table(&[
            "get", "set", "hpersist", "blpop", "eval", "multi", "exec", "discard",
        ]);
        Transaction::scan(input, &plain, &Peers::default())
    }

    #[test]
    fn a_transaction_is_whole_only_with_the_last_byte_of_exec() {
        let (len, input) = (
            bytes("SET k v,GET k,exec").len(),
            bytes("SET k v,GET k,exec,MULTI,BLPOP l 0,EXEC"),
        );
        for end in 0..=input.len() {
            let expected = match end < len {
                true => Transaction::Open,
                false => Transaction::Whole { len, queued: 2 },
            };
            assert_eq!(scan(&input[..end]), expected, "{end}");
        }
    }

    #[test]
    fn every_command_must_be_plain_and_unchanged() {
        for commands in [
            "BLPOP l 0,EXEC",
            "SET k v,EVAL x 0,EXEC",
            "MULTI,EXEC",
            "DISCARD,EXEC",
            "SELECT 1,EXEC",
            "UNKNOWN,EXEC",
            "SET k v,HPERSIST h FIELDS 1 f,EXEC",
            "SET k v,EXEC x",
        ] {
            assert_eq!(scan(&bytes(commands)), Transaction::Unshareable, "{commands}");
        }
        assert_eq!(
            scan(
                b"GET k
EXEC
"
            ),
            Transaction::Open
        );
    }

    #[test]
    fn a_long_transaction_needs_a_dedicated_connection() {
        let many = "GET k,".repeat(SHARED_CLIENT_IN_FLIGHT_MAX);
        let large = format!("SET k {},", "v".repeat(REQUEST_HOLD_BYTES_MAX / 2)).repeat(2);
        for commands in [many, large] {
            assert_eq!(scan(&bytes(&(commands + "EXEC"))), Transaction::Unshareable);
        }
    }

    #[test]
    fn the_server_must_know_exec_and_accept_clients() {
        for plain in [table(&["get", "multi"]), table(&["multi", "exec"]).for_nobody()] {
            let found = Transaction::scan(&bytes("EXEC"), &plain, &Peers::default());
            assert_eq!(found, Transaction::Unshareable);
        }
    }
}
