//! Feeds arbitrary client bytes to the request path, as a target of `cargo fuzz` (`tests/fuzz/`).
//!
//! A separate scanner reads the output as a server would. However the input is split, the output must contain exactly the allowed commands,
//! and no refused command.

use crate::serve::forward::dedicated::requests::{ProtocolError, Requests};
use crate::serve::inspect::pause::PauseRequest;
use crate::serve::inspect::wait::Wait;
use crate::serve::inspect::{CodeSearch, CommandAction, inspect};
use crate::session::upstream::protected_connections::Peers;
use bytes::{Bytes, BytesMut};
use redoubt_resp::request::{RequestEvent, RequestHead, RequestScanner};
use redoubt_resp::stream::encode_command;
use redoubt_types::limits::REQUEST_HOLD_BYTES_MAX;
use target::Target;

#[path = "../../tests/fuzz/target.rs"]
pub mod target;

/// All fuzz targets of this crate.
pub const TARGETS: [Target; 1] = [Target {
    name: "pass",
    run: pass,
    seeds,
}];

/// The prefix of the markers. A marker is the command that the proxy sends in place of a refused command.
const PREFIX: &str = "FZ-";
/// The number of bytes at the start of the fuzz input that serve as parameters. They choose how the remaining input is split, and how much
/// output is allowed at once.
const CUT_BYTES: usize = 4;

/// An input byte that is expanded to many copies of itself.
const REPEATED_BYTE: u8 = 0xf5;
/// The number of copies that `REPEATED_BYTE` is expanded to.
const REPEAT_COUNT: usize = 40_000;
/// The largest size of an expanded input.
const BYTES_MAX: usize = 300_000;

/// Runs the request path on a client's bytes.
///
/// # Panics
/// When it finds a fault.
pub fn pass(input: &[u8]) {
    let Some((cuts, bytes)) = input.split_first_chunk::<CUT_BYTES>() else {
        return;
    };
    // Without this expansion the fuzzer would not reach large commands.
    let expand = |b: &u8| std::iter::repeat_n(*b, if *b == REPEATED_BYTE { REPEAT_COUNT } else { 1 });
    let bytes: Vec<u8> = bytes.iter().flat_map(expand).take(BYTES_MAX).collect();
    let actual = passed(&bytes, *cuts);
    let whole = passed(&bytes, [255; CUT_BYTES]);
    let (commands, rest) = parse_commands(&actual.bytes);
    assert_eq!(commands, parse_commands(&whole.bytes).0, "the cutting is seen");
    assert_eq!(actual.protocol_error, whole.protocol_error);
    let expected_bytes = expected_output(&bytes).concat();
    let complete: Vec<u8> = commands.iter().flat_map(|c| c.body.iter().copied()).collect();
    // The commands before an error are forwarded. Later commands are not, and the faulty command is never forwarded completely.
    assert!(complete == expected_bytes, "something else was passed on");
    if let Some(incomplete) = rest {
        let passes = matches!(
            inspect_command(&incomplete.head, &incomplete.body, false),
            CommandAction::Forward | CommandAction::ForwardMonitor | CommandAction::ForwardUnlessSetRepl(_)
        );
        assert!(passes, "a part of a refused command was passed on");
    }
}

/// The output of the request path.
#[derive(Default)]
struct PathOutput {
    bytes: Vec<u8>,
    protocol_error: Option<ProtocolError>,
}

fn passed(bytes: &[u8], cuts: [u8; CUT_BYTES]) -> PathOutput {
    let mut requests = Requests::new(Peers::default(), PREFIX.into());
    let (mut input, mut actual) = (BytesMut::new(), PathOutput::default());
    let mut lengths = cuts.iter().cycle().map(|n| usize::from(*n).pow(2) + 1);
    let mut rest = bytes;
    while let (false, Some(n)) = (rest.is_empty(), lengths.next()) {
        let (piece, remainder) = rest.split_at(n.min(rest.len()));
        rest = remainder;
        input.extend_from_slice(piece);
        loop {
            let (before, mut output) = (input.len(), BytesMut::new());
            let passed = requests.pass(&mut input, &mut output, n);
            actual.bytes.extend_from_slice(&output);
            if let Some(protocol_error) = passed.error {
                assert_eq!(
                    actual.protocol_error.replace(protocol_error),
                    None,
                    "it is told once"
                );
            }
            if output.is_empty() && before == input.len() && !requests.is_paused() {
                break;
            }
        }
        assert!(input.len() <= REQUEST_HOLD_BYTES_MAX || actual.protocol_error.is_some());
    }
    actual
}

/// A command as a server reads it.
#[derive(Debug, PartialEq, Eq)]
struct Command {
    head: RequestHead,
    body: Vec<u8>,
}

/// Returns the whole commands in `bytes`, and the incomplete last one, if any.
fn parse_commands(bytes: &[u8]) -> (Vec<Command>, Option<Command>) {
    let (mut scanner, mut input) = (RequestScanner::new(), BytesMut::from(bytes));
    let (mut commands, mut partial) = (Vec::new(), None::<Command>);
    while let Ok(Some(event)) = scanner.next(&mut input) {
        match event {
            RequestEvent::Head(head) => {
                partial = Some(Command {
                    head,
                    body: Vec::new(),
                })
            }
            RequestEvent::Body { bytes, last } => {
                if let Some(command) = &mut partial {
                    command.body.extend_from_slice(&bytes);
                }
                if last {
                    commands.extend(partial.take());
                }
            }
        }
    }
    (commands, partial)
}

/// Returns the proxy's decision about a command. `is_whole` says whether `body` is complete.
fn inspect_command(head: &RequestHead, body: &[u8], is_whole: bool) -> CommandAction {
    let is_held = is_whole && body.len() <= REQUEST_HOLD_BYTES_MAX;
    let whole = || RequestHead::whole(&Bytes::copy_from_slice(body)).filter(|_| is_held);
    inspect(head, whole, &Peers::default())
}

fn begins_with_set_repl(head: &RequestHead, body: &[u8]) -> bool {
    CodeSearch::of(head).refuses(&body[..body.len().min(REQUEST_HOLD_BYTES_MAX)])
}

/// Returns the expected output for each command that a client sent.
fn expected_output(bytes: &[u8]) -> Vec<Vec<u8>> {
    let marker = |code: u8| {
        let mut out = BytesMut::new();
        encode_command(&[format!("{PREFIX}{code:02}").as_bytes()], &mut out);
        out.to_vec()
    };
    let encode_wait = |wait: &Wait| {
        let mut out = BytesMut::new();
        wait.encode(&mut out);
        out.to_vec()
    };
    let pause = |request: PauseRequest, code: u8, in_multi: bool| {
        if in_multi {
            return marker(code);
        }
        let (mut out, name) = (BytesMut::new(), format!("{PREFIX}{}", request.code()));
        encode_command(&[b"CLIENT", b"KILL", b"TYPE", name.as_bytes()], &mut out);
        out.to_vec()
    };
    let (commands, partial) = parse_commands(bytes);
    let (mut all, mut in_multi) = (Vec::new(), false);
    for Command { head, body } in commands {
        match () {
            () if head.is(0, "multi") && head.arg_count == 1 => in_multi = true,
            () if ["exec", "discard", "reset"].iter().any(|w| head.is(0, w)) => in_multi = false,
            () => {}
        }
        all.push(match inspect_command(&head, &body, true) {
            CommandAction::Forward | CommandAction::ForwardMonitor => body,
            CommandAction::ForwardUnlessSetRepl(code) if begins_with_set_repl(&head, &body) => {
                marker(code.get())
            }
            // A later refusal closes the connection.
            CommandAction::ForwardUnlessSetRepl(_) if CodeSearch::of(&head).refuses(&body) => return all,
            CommandAction::ForwardUnlessSetRepl(_) => body,
            CommandAction::Answer(wait) => encode_wait(&wait),
            CommandAction::Pause(request, code) => pause(request, code.get(), in_multi),
            CommandAction::Refuse(code) => marker(code.get()),
        });
    }
    // The proxy can refuse an incomplete command, as soon as the command's head or the first part of its body has arrived.
    match partial
        .as_ref()
        .map(|incomplete| inspect_command(&incomplete.head, &incomplete.body, false))
    {
        Some(CommandAction::Refuse(code)) => all.push(marker(code.get())),
        Some(CommandAction::ForwardUnlessSetRepl(code))
            if partial.is_some_and(|incomplete| {
                incomplete.body.len() >= REQUEST_HOLD_BYTES_MAX
                    && begins_with_set_repl(&incomplete.head, &incomplete.body)
            }) =>
        {
            all.push(marker(code.get()));
        }
        Some(CommandAction::Answer(wait)) => all.push(encode_wait(&wait)),
        Some(CommandAction::Pause(request, code)) => all.push(pause(request, code.get(), in_multi)),
        _ => {}
    }
    all
}

/// Returns seed inputs that cover many paths.
pub fn seeds() -> Vec<Vec<u8>> {
    let seed = |bytes: &[u8]| [&[0, 2, 1, 9], bytes].concat();
    vec![
        seed(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n*1\r\n$8\r\nSHUTDOWN\r\n*1\r\n$4\r\nPING\r\n"),
        seed(b"MULTI\r\nreplicaof no one\r\nWAIT 1 0\r\nWAIT 3 10\r\n\r\nMONITOR\r\nCLIENT PAUSE 9 WRITE\r\nDISCARD\r\nCLIENT PAUSE 0\r\nclient pause x\r\nCLIENT UNPAUSE\r\nCLIENT KILL ID 7\r\nGET \"\r\n"),
        seed(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$80000\r\n\xf5\xf5\r\n*1\r\n$4\r\nSYNC\r\n*3\r\n$3\r\nSET\r\n$80000\r\n\xf5\xf5x\r\n"),
        seed(b"*2\r\n$7\r\nMIGRATE\r\n$80000\r\n\xf5\xf5\r\n*1\r\n$x\r\n"),
        seed(b"*3\r\n$4\r\nEVAL\r\n$80000\r\n\xf5redis.set_repl\xf5\xf5\r\n"),
        seed(b"*3\r\n$4\r\nEVAL\r\n$80000\r\n\xf5\xf5\r\n$1\r\n0\r\n*3\r\n$4\r\nEVAL\r\n$14\r\nredis.set_repl\r\n$1\r\n0\r\n"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_corpus_is_there_and_passes() {
        target::take_seeds(&TARGETS);
    }

    #[test]
    fn pass_survives_mutated_inputs() {
        target::mutate_corpus(&TARGETS, "pass", 2_000);
    }
}
