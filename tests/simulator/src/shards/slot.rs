//! Names the keys of one slot, and checks the replies about them.
//!
//! Each slot has its own lists and [`History`]. Lists only grow, so a *flag* tests deletions: the transaction that pushes a token to
//! [`FLAGGED_LIST`] also sets or deletes the flag. The list's last token then says what the flag must be.

use crate::check::history::{History, List, Token};
use crate::cluster::Shared;
use crate::machine::clock;
use crate::simulation::fail;
use redoubt_shards::slot_of;
use std::time::Duration;

pub(crate) const FLAGGED_LIST: List = List(0, 0);

/// A slot in which the clients have keys.
pub(crate) struct UsedSlot {
    tag: &'static str,
    pub(crate) number: u16,
    pub(crate) history: Shared<History>,
    /// The lowest `PTTL` so far of a key with a fixed expiry time, and the time of that reply.
    lowest_ttl: Shared<(i64, Duration)>,
}

/// Whether the transaction of this token sets the flag. Every other token does.
pub(super) fn sets_flag(token: &[u8]) -> bool {
    token.last().is_some_and(|digit| digit % 2 == 0)
}

impl UsedSlot {
    pub(super) fn new(tag: &'static str) -> Self {
        UsedSlot {
            tag,
            number: slot_of(tag.as_bytes()),
            history: Shared::default(),
            lowest_ttl: Shared::new((i64::MAX, Duration::ZERO)),
        }
    }

    pub(crate) fn key(&self, name: &str) -> String {
        format!("{{{}}}{name}", self.tag)
    }

    pub(crate) fn check_flag(&self, last_token: Option<&[u8]>, flag: Option<&[u8]>) {
        let failure = match last_token.filter(|token| sets_flag(token)) {
            expected if expected == flag => return,
            Some(_) => "a part of a transaction survives",
            None => "a deleted key returns",
        };
        let (key, flag, last) = (
            self.key("flag"),
            flag.map(Token::parse),
            last_token.map(Token::parse),
        );
        fail(&format!("{failure}: {key} holds {flag:?} after {last:?}"));
    }

    /// Checks that a move does not turn the slot's clock back (S14). An expired value could return then.
    pub(super) fn check_ttl(&self, ttl: i64, began: Duration) {
        let (lowest, at) = self.lowest_ttl.get();
        if ttl < lowest {
            self.lowest_ttl.set((ttl, clock::now()));
        } else if ttl > lowest && began > at {
            fail(&format!(
                "a slot's clock goes back: by {} ms in slot {}",
                ttl - lowest,
                self.number
            ));
        }
    }
}
