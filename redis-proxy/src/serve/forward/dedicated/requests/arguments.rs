//! Changes the arguments of scans, and of a shard's commands that remove a password. A command that is too large to buffer stays
//! unchanged.

use super::Requests;
use crate::cell::settings::passwords::with_repeatable_removals;
use crate::serve::rewrite::cursors::cursor_position;
use crate::serve::rewrite::edit::ReplyEdit;
use crate::serve::rewrite::prefixes::Edit;
use bytes::Bytes;
use redoubt_resp::request::{Name, RequestHead};

impl Requests {
    /// Returns the arguments that the server gets in place of the client's.
    pub(super) fn replaced_arguments(&mut self, head: &RequestHead) -> Option<Vec<Bytes>> {
        let tag = self.cursor_tag?;
        if head.is_subcommand(Name::Acl, "setuser") && self.repeats_removals {
            // The user may have `nopass`, or be gone, by the time that the server executes this command.
            let may_run_late = self.may_be_in_transaction() || self.is_blocked(self.counts.replies);
            if may_run_late || self.settings.may_drop_passwords() {
                return None;
            }
            let args = self.scanner.whole_head()?.args;
            let removable = |user: &[u8]| Some(self.peers.user_space()?.removable_passwords(user));
            return with_repeatable_removals(&args, |user| removable(user).unwrap_or_default());
        }
        let position = cursor_position(head.facts())?;
        let mut args = self.scanner.whole_head()?.args;
        self.expect_edit(ReplyEdit::Prefix(Edit::TagCursor(tag)));
        let cursor = args.get_mut(position)?;
        *cursor = tag.remove_from(cursor)?.to_string().into();
        Some(args)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::rewrite::cursors::CursorTag;
    use crate::session::upstream::protected_connections::Peers;
    use crate::test_support::encoded;
    use bytes::BytesMut;
    use redoubt_types::Epoch;

    /// The cursor 17, with the tags of the epochs 1 and 2.
    const OWN: u64 = (2 << 45) + 17;
    const FOREIGN: u64 = (3 << 45) + 17;

    type Awaited = Vec<(u64, Option<Vec<usize>>)>;

    /// Passes inline commands in epoch 1. Returns the server's bytes, and the replies to tag.
    fn pass(is_shard: bool, lines: &str) -> (Vec<u8>, Awaited) {
        let mut requests = Requests::new(Peers::default(), "MARKER-".into());
        (requests.cursor_tag, requests.repeats_removals) = (Some(CursorTag::of(Epoch::FIRST)), is_shard);
        let mut output = BytesMut::new();
        requests.pass(&mut BytesMut::from(lines), &mut output, usize::MAX);
        let awaited = (1..20).filter_map(|number| match requests.edit_of(number)? {
            ReplyEdit::Exec(queued) => Some((number, Some(queued.iter().map(|(at, _)| *at).collect()))),
            _ => Some((number, None)),
        });
        (output.to_vec(), awaited.collect())
    }

    #[test]
    fn the_server_gets_cursors_without_tags() {
        let lines = format!("scan {OWN} COUNT 5\nHSCAN {OWN} {FOREIGN}\nSSCAN k 17\nZSCAN k\n");
        let sent = [
            encoded("scan 17 COUNT 5"),
            encoded(&format!("HSCAN {OWN} 0")),
            b"SSCAN k 17\nZSCAN k\n".to_vec(),
        ];
        let awaited = Vec::from_iter((1..=4).map(|number| (number, None)));
        assert_eq!(pass(false, &lines), (sent.concat(), awaited));
    }

    #[test]
    fn a_tag_is_removed_although_replies_cannot_be_counted() {
        let sent = [b"CLIENT REPLY ON\n".to_vec(), encoded("SCAN 17")].concat();
        assert_eq!(
            pass(true, &format!("CLIENT REPLY ON\nSCAN {OWN}\n")),
            (sent, Vec::new())
        );
    }

    #[test]
    fn a_queued_scan_is_tagged_in_the_reply_to_exec() {
        let lines = "MULTI\nSCAN 0\nDISCARD\nMULTI\nGET k\nSCAN 0\nEXEC\nMULTI\nEXEC\n";
        assert_eq!(pass(true, lines).1, [(2, None), (6, None), (7, Some(vec![1]))]);
    }

    #[test]
    fn a_removal_stays_unchanged_behind_nopass_or_a_blocked_command_and_in_a_transaction() {
        let removal = "ACL SETUSER a <old\n";
        assert_eq!(pass(true, removal).0, encoded("ACL SETUSER a <old >old <old"));
        assert_eq!(pass(false, removal).0, removal.as_bytes());
        for before in [
            "ACL SETUSER a nopass\n",
            "ACL DELUSER a\n",
            "BLPOP k 0\n",
            "MULTI\n",
        ] {
            let lines = format!("{before}{removal}");
            assert_eq!(pass(true, &lines).0, lines.as_bytes());
        }
    }

    #[test]
    fn a_removal_is_repeatable_once_the_blocked_command_has_its_reply() {
        let mut requests = Requests::new(Peers::default(), "MARKER-".into());
        (requests.cursor_tag, requests.repeats_removals) = (Some(CursorTag::of(Epoch::FIRST)), true);
        requests.pass(
            &mut BytesMut::from("BLPOP k 1\n"),
            &mut BytesMut::new(),
            usize::MAX,
        );
        requests.on_reply(1, b"*");
        let mut output = BytesMut::new();
        requests.pass(
            &mut BytesMut::from("ACL SETUSER a <old\n"),
            &mut output,
            usize::MAX,
        );
        assert_eq!(output, encoded("ACL SETUSER a <old >old <old"));
    }
}
