//! Matches replies to commands. The test sends the same commands to a *plain* server, which has no proxy, and to a server behind the proxy.
//! Only the plain server's replies are used to work out which command each reply belongs to.

use super::frame::Frame;
use super::generate::{ConnectionState, SentCommand};
use super::rules::{self, MatchRule};
use super::table::Coverage;
use std::collections::{BTreeSet, VecDeque};

/// Decides whether the plain server's reply and the proxy's reply to a command may differ, although no rule permits it.
pub(crate) type IsAllowed = dyn Fn(&SentCommand, &Frame, &Frame) -> bool;

/// Tracks the commands of one connection that still wait for their replies.
#[derive(Default)]
pub(crate) struct ReplyMatcher {
    waiting: VecDeque<SentCommand>,
    /// How many channels the server has confirmed so far for the first waiting command.
    confirmed: usize,
    in_multi: bool,
    queued: Vec<SentCommand>,
    /// The connection's subscriptions: the kind, and the channel or pattern.
    subscriptions: BTreeSet<(u8, Vec<u8>)>,
    /// Whether the connection has subscribed or used `CLIENT REPLY`. The manual says that the proxy does not filter such a connection.
    may_be_unfiltered: bool,
    sentinels: usize,
}

impl ReplyMatcher {
    pub(crate) fn state(&self) -> ConnectionState {
        ConnectionState {
            in_multi: self.in_multi,
            subscribed: !self.subscriptions.is_empty(),
        }
    }

    /// Returns the name of the next sentinel for this connection. In this test, a *sentinel* is a `PING` or `ECHO` that only marks the end
    /// of a test step. It has nothing to do with Redis Sentinel.
    pub(crate) fn next_sentinel(&mut self) -> &'static str {
        self.sentinels += 1;
        if self.sentinels.is_multiple_of(2) {
            "ping"
        } else {
            "echo"
        }
    }

    pub(crate) fn record_sent(&mut self, commands: Vec<SentCommand>) {
        let ends_filter =
            |sent: &SentCommand| sent.name.ends_with("subscribe") || sent.name == "client|reply";
        self.may_be_unfiltered |= commands.iter().any(ends_filter);
        self.waiting.extend(commands);
    }

    /// Compares the frames from the plain server with the frames from the proxy.
    ///
    /// # Errors
    /// When the frames differ.
    pub(crate) fn compare(
        &mut self,
        plain: &[Frame],
        proxied: &[Frame],
        is_allowed: &IsAllowed,
        covered: &mut Coverage,
    ) -> Result<(), String> {
        let (plain, proxied) = (in_fixed_order(plain), in_fixed_order(proxied));
        for (i, a) in plain.iter().enumerate() {
            let sent = self.match_command(a);
            let Some(b) = proxied.get(i) else {
                return Err(format!(
                    "{}: {} from the plain server, nothing from the proxy",
                    describe_command(&sent),
                    a.show()
                ));
            };
            if let Some(sent) = sent.as_ref().filter(|sent| !sent.sentinel) {
                covered.count(sent, a.is_error());
            }
            self.compare_reply(a, b, sent.as_ref(), is_allowed)
                .map_err(|()| {
                    format!(
                        "{}:\n  plain   {}\n  proxied {}",
                        describe_command(&sent),
                        a.show(),
                        b.show()
                    )
                })?;
            if let Some(sent) = sent {
                self.update_state(a, sent);
            }
        }
        match proxied.get(plain.len()) {
            Some(more) => Err(format!("more from the proxy: {}", more.show())),
            None => Ok(()),
        }
    }

    /// Returns the command that a frame answers, or `None` for a push.
    fn match_command(&mut self, frame: &Frame) -> Option<SentCommand> {
        let word = frame.items().first().map(Frame::bytes).unwrap_or_default();
        let pushed = matches!(frame.kind(), b'>' | b'*');
        let counts = frame.items().len() == 3 && frame.items()[2].kind() == b':';
        let confirms = pushed && counts && word.ends_with(b"subscribe");
        let message = pushed && [&b"message"[..], b"pmessage", b"smessage"].contains(&word);
        if message || (frame.kind() == b'>' && !confirms) {
            return None;
        }
        if confirms {
            let subscriptions_of_kind = self.record_confirmation(word, frame);
            self.drop_silent();
            if self.waiting.front().is_some_and(|s| s.name.as_bytes() == word) {
                self.confirmed += 1;
                // Unsubscribing from all channels yields one confirmation per channel, or a single one if there was no channel.
                let channels = self.waiting[0].args.len() - 1;
                let unsubscribed_all = channels == 0 && subscriptions_of_kind == 0;
                if unsubscribed_all || channels == self.confirmed {
                    self.confirmed = 0;
                    return self.waiting.pop_front();
                }
            }
            return None;
        }
        self.drop_silent();
        self.waiting.pop_front()
    }

    /// Records the confirmation of a subscribe or unsubscribe command. Returns how many subscriptions of that kind now exist.
    fn record_confirmation(&mut self, word: &[u8], frame: &Frame) -> usize {
        let kind = match word {
            b"psubscribe" | b"punsubscribe" => b'p',
            b"ssubscribe" | b"sunsubscribe" => b's',
            _ => b'c',
        };
        let key = (kind, frame.items()[1].bytes().to_vec());
        if word.ends_with(b"unsubscribe") {
            self.subscriptions.remove(&key);
        } else {
            self.subscriptions.insert(key);
        }
        self.subscriptions.iter().filter(|(k, _)| *k == kind).count()
    }

    fn drop_silent(&mut self) {
        while self.waiting.front().is_some_and(|s| s.silent) {
            self.waiting.pop_front();
        }
    }

    fn compare_reply(
        &self,
        a: &Frame,
        b: &Frame,
        sent: Option<&SentCommand>,
        is_allowed: &IsAllowed,
    ) -> Result<(), ()> {
        let unsubscribes_all =
            |sent: &&SentCommand| sent.args.len() == 1 && sent.name.ends_with("unsubscribe");
        let Some(sent) = sent.filter(|sent| !unsubscribes_all(sent)) else {
            return if are_pushes_equivalent(a, b) {
                Ok(())
            } else {
                Err(())
            };
        };
        if let Some(label) = sent.refused {
            let refusal = format!("ERR {label} is refused by Redoubt: ");
            let refused = b.kind() == b'-' && b.bytes().starts_with(refusal.as_bytes());
            let is_substitute_error = a
                .bytes()
                .starts_with(b"ERR unknown command 'REFUSED-BY-THE-PROXY'");
            return if refused && is_substitute_error {
                Ok(())
            } else {
                Err(())
            };
        }
        let executed = sent.name == "exec" && !a.items().is_empty();
        let split_messages = |frame: &Frame| -> (Vec<Frame>, Vec<Frame>) {
            let items = in_fixed_order(frame.items());
            items.into_iter().partition(Frame::is_message)
        };
        let ((a_messages, a_replies), (b_messages, b_replies)) = (split_messages(a), split_messages(b));
        let same = if executed && a_replies.len() == self.queued.len() && a.kind() == b.kind() {
            a_messages == b_messages
                && a_replies.len() == b_replies.len()
                && a_replies
                    .iter()
                    .zip(&b_replies)
                    .zip(&self.queued)
                    .all(|((a, b), sent)| rules::alike(a, b, self.rule(sent)) || is_allowed(sent, a, b))
        } else {
            // The command's rule does not apply to the reply `QUEUED`.
            let alike = if a.has_text("QUEUED") {
                MatchRule::Same
            } else {
                self.rule(sent)
            };
            rules::alike(a, b, alike) || is_allowed(sent, a, b)
        };
        if same { Ok(()) } else { Err(()) }
    }

    fn rule(&self, sent: &SentCommand) -> MatchRule {
        match sent.name.as_str() {
            // An unfiltered reply lists the proxy as a replica.
            "role" if self.may_be_unfiltered => MatchRule::Shape,
            _ => rule(sent),
        }
    }

    /// Updates the connection's state from a reply.
    fn update_state(&mut self, frame: &Frame, sent: SentCommand) {
        match sent.name.as_str() {
            "multi" if frame.has_text("OK") => self.in_multi = true,
            // A malformed EXEC discards the queued commands.
            "exec" if frame.bytes().starts_with(b"EXECABORT") => self.end_multi(),
            "exec" if sent.args.len() == 1 && !frame.bytes().starts_with(b"ERR") => self.end_multi(),
            "discard" if frame.has_text("OK") => self.end_multi(),
            "reset" if frame.has_text("RESET") => {
                self.end_multi();
                self.subscriptions.clear();
            }
            _ if frame.has_text("QUEUED") && self.in_multi => self.queued.push(sent),
            _ => {}
        }
    }

    fn end_multi(&mut self) {
        self.in_multi = false;
        self.queued.clear();
    }
}

/// Whether two frames are equivalent. The frames are either pushes, or confirmations of an unsubscribe command that names no channel.
fn are_pushes_equivalent(a: &Frame, b: &Frame) -> bool {
    // This push contains a connection id, which differs between the servers.
    let broken = |f: &Frame| f.items().len() == 2 && f.items()[0].has_text("tracking-redir-broken");
    // When a client unsubscribes from all channels, each server confirms the channels in the order of its own hash table. So the channel
    // names are not compared.
    let left = |f: &Frame| {
        let [word, channel, rest] = f.items() else {
            return None;
        };
        let leaves = word.bytes().ends_with(b"unsubscribe");
        leaves.then(|| (word.clone(), channel.kind(), rest.clone()))
    };
    a == b || (broken(a) && broken(b)) || (left(a).is_some() && left(a) == left(b))
}

/// Sorts the frames whose order may differ between servers. There are two cases:
///
/// - If several patterns of a subscriber match a message, the subscriber gets the message once for each pattern. The order depends on the
///   server's hash table.
/// - After a flush, a connection gets one invalidation for each client that redirects its invalidations to that connection. The order
///   depends on the server's list of connections. Each invalidation contains a null, which is encoded in the RESP version of the
///   redirecting client. So these invalidations are not always identical to each other, and their order would affect the comparison.
fn in_fixed_order(frames: &[Frame]) -> Vec<Frame> {
    let mut frames = frames.to_vec();
    let same = |a: &Frame, b: &Frame| (is_pattern(a) && is_pattern(b)) || (is_flush(a) && is_flush(b));
    frames.chunk_by_mut(same).for_each(<[Frame]>::sort_unstable);
    frames
}

/// Whether the frame is an invalidation that names no keys.
fn is_flush(frame: &Frame) -> bool {
    matches!(frame.items(), [word, keys] if frame.kind() == b'>' && word.has_text("invalidate") && keys.items().is_empty())
}

fn is_pattern(frame: &Frame) -> bool {
    frame
        .items()
        .first()
        .is_some_and(|word| word.has_text("pmessage"))
}

/// Returns the comparison rule for a command with these arguments.
fn rule(sent: &SentCommand) -> MatchRule {
    let digest = sent
        .args
        .get(1)
        .is_some_and(|a| a.to_ascii_lowercase().starts_with(b"digest"));
    match rules::rule_for(&sent.name).0 {
        MatchRule::Type if sent.name == "debug" && digest => MatchRule::Same,
        // With a nonzero cursor, the result of a scan depends on the hash table's layout.
        MatchRule::Scan
            if sent
                .args
                .get(1 + usize::from(sent.name != "scan"))
                .is_none_or(|c| c != b"0") =>
        {
            MatchRule::Type
        }
        alike => alike,
    }
}

fn describe_command(sent: &Option<SentCommand>) -> String {
    match sent {
        None => "a push".to_owned(),
        Some(sent) => {
            let args: Vec<String> = sent.args.iter().map(|a| a.escape_ascii().to_string()).collect();
            args.join(" ")
        }
    }
}
