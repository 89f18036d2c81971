//! Records a connection's subscriptions, and tells its messages from its replies. This module is pure.
//!
//! A command about subscriptions gets one error, or one *confirmation* for each name. Only its last frame counts as its reply:
//!
//! ```text
//! sent:      SUBSCRIBE a b                                   UNSUBSCRIBE
//! received:  subscribe a 1   subscribe b 2   message a hi    unsubscribe a 1   unsubscribe b 0
//! reply:                     1                                                 2
//! ```

use super::client_state::Repeated;
use super::command_kind::SUBSCRIPTIONS;
use bytes::Bytes;
use redoubt_resp::request::{Name, RequestHead};
use std::collections::BTreeSet;

/// The memory for one connection's names, including those of unanswered commands. It also limits the result of [`Subscriptions::commands`].
pub(crate) const BYTES_MAX: usize = 4 * 1024 * 1024;
/// The memory that a name or a command needs beside its bytes.
const ENTRY_BYTES: usize = 48;
/// The start of a frame that holds its first word, such as `punsubscribe`.
const START_BYTES: usize = 32;
/// A client that listens here caches keys. The next master would send it no invalidations.
const INVALIDATIONS: &[u8] = b"__redis__:invalidate";

/// The effect of a command. The number is a position in [`SUBSCRIPTIONS`].
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Begin(usize, Vec<Bytes>),
    End(usize, Vec<Bytes>),
    Reset,
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Change::Begin(_, names) | Change::End(_, names) => {
                ENTRY_BYTES + names.iter().map(charge).sum::<usize>()
            }
            Change::Reset => ENTRY_BYTES,
        }
    }
}

fn charge(name: &Bytes) -> usize {
    name.len() + ENTRY_BYTES
}

/// Returns the position of a command in [`SUBSCRIPTIONS`], and whether the command subscribes.
fn position(head: &RequestHead) -> Option<(usize, bool)> {
    let mut kinds = SUBSCRIPTIONS.iter().enumerate();
    let (kind, [begin, _]) = kinds.find(|(_, names)| names.contains(&head.command))?;
    Some((kind, head.command == *begin))
}

/// Whether a command begins or ends subscriptions.
pub(crate) fn changes_subscriptions(head: &RequestHead) -> bool {
    position(head).is_some()
}

/// The subscriptions of one connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscriptions {
    /// The confirmed names, for each of [`SUBSCRIPTIONS`].
    names: [BTreeSet<Bytes>; 3],
    /// The charge for the changes that wait for a reply.
    pending_bytes: usize,
    /// The charge for `names`.
    bytes: usize,
    /// The confirmations that the oldest change has got.
    confirmations: usize,
    /// Whether the last confirmation was an array, as it is over RESP2.
    pub(crate) uses_arrays: bool,
    /// The first bytes of the incoming frame.
    start: Vec<u8>,
}

impl Subscriptions {
    /// Records that a command was sent. `whole` returns all its arguments, if they have arrived. `expect` gets the change that waits for
    /// the reply. Returns `false` if replies can no longer be matched to commands. The caller must then drop this record.
    pub(crate) fn on_command(
        &mut self,
        (head, whole): (&RequestHead, impl FnOnce() -> Option<RequestHead>),
        may_be_queued: bool,
        expect: impl FnOnce(Change),
    ) -> bool {
        let is_in_use = self.is_subscribed() || self.pending_bytes > 0;
        let change = match position(head) {
            Some((kind, begins)) => {
                let Some(whole) = whole().filter(|_| !may_be_queued) else {
                    return false;
                };
                let names = Vec::from_iter(whole.args[1..].iter().map(|name| Bytes::copy_from_slice(name)));
                match begins {
                    true if names.iter().any(|name| name == INVALIDATIONS) => return false,
                    true => Change::Begin(kind, names),
                    false => Change::End(kind, names),
                }
            }
            None if is_in_use && head.command == Name::Reset => Change::Reset,
            // `HELLO` may change the form of messages. Some servers put a message into the reply to `EXEC`.
            None => return !(is_in_use && matches!(head.command, Name::Hello | Name::Multi)),
        };
        self.pending_bytes += change.bytes();
        expect(change);
        self.bytes + self.pending_bytes <= BYTES_MAX
    }

    /// Takes the next bytes of the incoming frame.
    pub(crate) fn on_bytes(&mut self, bytes: &[u8]) {
        let missing = START_BYTES - self.start.len();
        self.start.extend(bytes.iter().take(missing));
    }

    /// Ends the incoming frame, which has the type `kind`. Returns whether it completes the reply to the next command. `next` is that
    /// command's change.
    pub(crate) fn on_frame(&mut self, next: Option<&Change>, kind: u8) -> bool {
        let word = self.start.split(|byte| *byte == b'\n').nth(2).unwrap_or_default();
        let is_message = match kind {
            b'>' => !word.ends_with(b"subscribe\r"),
            _ => kind == b'*' && self.refuses_commands() && word.ends_with(b"message\r"),
        };
        self.start.clear();
        let Some(change) = next.filter(|_| !is_message) else {
            return !is_message && kind != b'>';
        };
        let is_error = matches!(kind, b'-' | b'!');
        let expected = match change {
            Change::End(list, names) if names.is_empty() => self.names[*list].len(),
            Change::Begin(_, names) | Change::End(_, names) => names.len(),
            Change::Reset => 1,
        };
        self.confirmations += 1;
        if self.confirmations < expected && !is_error {
            return false;
        }
        self.pending_bytes -= change.bytes();
        self.confirmations = 0;
        if !is_error {
            self.uses_arrays = kind != b'>';
            self.apply(change.clone());
        }
        true
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Begin(kind, names) => names.into_iter().for_each(|name| self.add(kind, name)),
            Change::End(kind, names) if names.is_empty() => {
                self.bytes -= std::mem::take(&mut self.names[kind])
                    .iter()
                    .map(charge)
                    .sum::<usize>();
            }
            Change::End(kind, names) => {
                let removed = names.iter().filter(|name| self.names[kind].remove(*name));
                self.bytes -= removed.map(charge).sum::<usize>();
            }
            Change::Reset => {
                (0..SUBSCRIPTIONS.len()).for_each(|kind| self.apply(Change::End(kind, Vec::new())))
            }
        }
    }

    fn add(&mut self, kind: usize, name: Bytes) {
        let bytes = charge(&name);
        self.bytes += bytes * usize::from(self.names[kind].insert(name));
    }

    /// Records a command of [`Subscriptions::commands`]. Returns whether `head` is one.
    pub(super) fn restore(&mut self, head: &RequestHead) -> bool {
        let kind = position(head).filter(|(_, begins)| *begins && head.arg_count == 2);
        kind.map(|(kind, _)| self.add(kind, Bytes::copy_from_slice(head.arg(1))))
            .is_some()
    }

    /// Forgets the commands that have no reply, because they did not run.
    pub(crate) fn forget_pending(&mut self) {
        self.pending_bytes = 0;
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.names.iter().any(|names| !names.is_empty())
    }

    /// Whether the server refuses ordinary commands, as it does for a subscriber over RESP2.
    pub(crate) fn refuses_commands(&self) -> bool {
        self.uses_arrays && self.is_subscribed()
    }

    /// Whether a command has got only some of its confirmations.
    pub(crate) fn is_confirming(&self) -> bool {
        self.confirmations > 0
    }

    /// Returns the commands that repeat the subscriptions. Each gets one frame as its reply.
    pub(crate) fn commands(&self) -> Vec<Repeated> {
        let kinds = SUBSCRIPTIONS.iter().zip(&self.names);
        let all = kinds.flat_map(|([begin, _], names)| names.iter().map(move |name| (begin, name)));
        Vec::from_iter(all.map(|(begin, name)| Repeated::new(&[begin.text().as_bytes(), name], true)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;
    use redoubt_resp::reply::ReplyScanner;
    use redoubt_test_server::commands::replies;
    use redoubt_test_server::{REDIS_SERVER, ServerProcess};

    #[test]
    fn each_command_gets_one_reply_from_a_server() {
        let server = ServerProcess::start(REDIS_SERVER, &[""; 0], None);
        let commands = "RPUSH l message a b,UNSUBSCRIBE,SUBSCRIBE a b a,PSUBSCRIBE * c,SSUBSCRIBE s,SUBSCRIBE,PING message,\
                        PUBLISH a hi,LRANGE l 0 2,UNSUBSCRIBE x b,PUNSUBSCRIBE,RESET,LRANGE l 0 2,SUBSCRIBE z y,UNSUBSCRIBE y";
        for hello in ["HELLO 2", "HELLO 3"] {
            let (mut record, mut scanner, mut count) = (Subscriptions::default(), ReplyScanner::new(), 0);
            let commands = Vec::from_iter([hello].into_iter().chain(commands.split(',')));
            let changes = Vec::from_iter(commands.iter().map(|command| {
                let mut change = None;
                assert!(
                    record.on_command((&head(command), || Some(head(command))), false, |it| change =
                        Some(it))
                );
                change
            }));
            for byte in replies(&server, &(commands.join("\r\n") + "\r\n")) {
                record.on_bytes(&[byte]);
                if let Some(frame) = scanner.next_frame(&[byte]).unwrap() {
                    let next = changes.get(count).and_then(Option::as_ref);
                    count += usize::from(record.on_frame(next, frame.kind));
                }
            }
            // The last reply is that of `QUIT`.
            assert_eq!(count, commands.len() + 1, "{hello}");
            assert_eq!(
                Repeated::pipeline(&record.commands()),
                crate::test_support::encoded("subscribe z")
            );
            assert_eq!(record.bytes, 1 + ENTRY_BYTES);
        }
    }

    #[test]
    fn some_commands_of_a_subscriber_end_the_record() {
        let long = format!("SUBSCRIBE {}", "n".repeat(BYTES_MAX));
        for command in ["MULTI", "HELLO 3", "SUBSCRIBE __redis__:invalidate", &long] {
            let mut record = Subscriptions::default();
            let first = head("SUBSCRIBE a");
            assert!(record.on_command((&first, || Some(first.clone())), false, drop));
            let whole = || RequestHead::whole(&crate::test_support::encoded(command).into());
            assert!(!record.on_command((&whole().unwrap(), whole), false, drop));
        }
    }
}
