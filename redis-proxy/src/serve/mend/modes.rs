//! Follows the modes of a connection in which its client could tell a replacement from its own command.

use crate::protocol::command_kind::{SUBSCRIPTIONS, debugs_scripts};
use crate::protocol::resp_version::Protocol;
use redoubt_resp::request::{Name, RequestHead};

/// The limits on the replacement of one command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The RESP version, if the proxy can find the command's reply in order to edit it.
    pub(super) editable: Option<Protocol>,
    /// Whether the server treats `EVAL` like the client's command.
    pub(super) allows_scripts: bool,
    /// Whether the client would get invalidations for the keys that a script reads.
    pub(super) tracks_reads: bool,
}

/// The modes that a connection may be in. A mode counts even if the server has refused its command.
#[derive(Debug, Default)]
pub(crate) struct Modes {
    debugs_scripts: bool,
    /// For each of [`SUBSCRIPTIONS`], whether the client may have one. Over RESP2, the server then names the refused command in its error.
    may_subscribe: [bool; 3],
    /// Whether the client may have changed its RESP version unseen.
    has_unknown_protocol: bool,
    tracks_all_reads: bool,
    /// Whether `CLIENT CACHING` applies to the last command, and to the next one. It covers a whole transaction.
    caches_last: bool,
    caches_next: bool,
}

impl Modes {
    /// Records a command. `is_reply_seen` says whether the proxy learns if the server has run it.
    pub(crate) fn on_command(&mut self, head: &RequestHead, is_reply_seen: bool, in_transaction: bool) {
        let (name, is_alone) = (head.command, head.arg_count == 1);
        let (is_client, is_reset) = (name == Name::Client, name == Name::Reset && is_alone);
        self.debugs_scripts |= debugs_scripts(head);
        self.has_unknown_protocol |= !is_reply_seen && (is_reset || name == Name::Hello);
        for (may_subscribe, [begin, end]) in self.may_subscribe.iter_mut().zip(SUBSCRIPTIONS) {
            let ends_all = is_reset || (is_alone && name == end);
            *may_subscribe = (*may_subscribe || name == begin) && !ends_all;
        }
        if is_client && head.is(1, "tracking") && head.is(2, "on") {
            self.tracks_all_reads |=
                !(3..head.args.len()).any(|at| head.is(at, "bcast") || head.is(at, "optin"));
        }
        self.tracks_all_reads &= !is_reset;
        self.caches_last = self.caches_next;
        self.caches_next =
            (is_client && head.is(1, "caching")) || (self.caches_next && (is_client || in_transaction));
    }

    /// Returns the limits for the last command. `protocol` is the last RESP version that the server has confirmed.
    pub(crate) fn limits(&self, protocol: Protocol, are_replies_counted: bool) -> Limits {
        let is_resp3 = protocol == Protocol::Resp3 && !self.has_unknown_protocol;
        Limits {
            editable: are_replies_counted.then_some(protocol),
            allows_scripts: !self.debugs_scripts && (is_resp3 || !self.may_subscribe.contains(&true)),
            tracks_reads: self.tracks_all_reads || self.caches_last,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    /// Returns the limits for a command behind `commands`, which `|` separates.
    fn limits_after(commands: &str, protocol: Protocol) -> Limits {
        let mut modes = Modes::default();
        for line in commands.split('|').chain(["SORT k"]) {
            modes.on_command(&head(line), false, commands.ends_with("MULTI"));
        }
        modes.limits(protocol, false)
    }

    #[test]
    fn a_subscriber_gets_scripts_only_over_resp3() {
        for (commands, protocol, is_allowed) in [
            ("SUBSCRIBE a", Protocol::Resp3, true),
            ("SUBSCRIBE a|HELLO 2", Protocol::Resp3, false),
            ("SUBSCRIBE a b|UNSUBSCRIBE a", Protocol::Resp2, false),
            ("PSUBSCRIBE a|UNSUBSCRIBE", Protocol::Resp2, false),
            ("SUBSCRIBE a|UNSUBSCRIBE", Protocol::Resp2, true),
            ("SSUBSCRIBE a|RESET", Protocol::Resp2, true),
            ("SCRIPT DEBUG YES", Protocol::Resp3, false),
        ] {
            assert_eq!(
                limits_after(commands, protocol).allows_scripts,
                is_allowed,
                "{commands}"
            );
        }
    }

    #[test]
    fn reads_are_tracked_by_default_or_on_request() {
        for (commands, is_tracked) in [
            ("CLIENT TRACKING on NOLOOP", true),
            ("CLIENT TRACKING on|RESET", false),
            ("CLIENT TRACKING on BCAST", false),
            ("CLIENT TRACKING on OPTIN|CLIENT CACHING yes", true),
            ("CLIENT TRACKING on OPTIN|CLIENT CACHING yes|MULTI", true),
            ("CLIENT TRACKING on OPTIN|CLIENT CACHING yes|GET k", false),
        ] {
            assert_eq!(
                limits_after(commands, Protocol::Resp3).tracks_reads,
                is_tracked,
                "{commands}"
            );
        }
    }
}
