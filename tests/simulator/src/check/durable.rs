//! Checks at every reply that a majority of the nodes have synced the write that the reply shows.
//!
//! The history finds a reply that left too early only if a fault then loses the write. This check needs no fault. It looks for tokens in
//! the bytes that the nodes sync. A token is whole in at least one entry, because only a transaction is ever cut into fragments, and a
//! transaction holds its token three times.

use super::history::Token;
use crate::machine::host::Host;
use crate::simulation::fail;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

thread_local! {
    /// The hosts that have synced each token to an editlog.
    static SYNCED: RefCell<BTreeMap<Token, BTreeSet<Host>>> = RefCell::default();
    static FEWEST_VOTERS: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Notes that some cluster may have only `voters` voters from now on.
pub(crate) fn allow_voters(voters: usize) {
    FEWEST_VOTERS.set(FEWEST_VOTERS.get().min(voters));
}

/// Notes the tokens in `bytes`, which `host` has just synced to the file that it opened at `path`.
pub(crate) fn note_sync(host: Host, path: &Path, bytes: &[u8]) {
    // A cell syncs RDB files, and a node syncs its bases. Neither counts.
    if path.extension().is_some_and(|it| it == "rdb" || it == "part") {
        return;
    }
    for start in memchr::memmem::find_iter(bytes, Token::PREFIX) {
        if let Some(len) = memchr::memchr(b'\r', &bytes[start..]) {
            let token = Token::parse(&bytes[start..start + len]);
            SYNCED.with_borrow_mut(|synced| synced.entry(token).or_default().insert(host));
        }
    }
}

/// Checks a token that a client has just seen in `reply`.
pub(crate) fn check(token: Token, reply: &str) {
    let hosts = SYNCED.with_borrow(|synced| synced.get(&token).map_or(0, BTreeSet::len));
    if hosts <= FEWEST_VOTERS.get() / 2 {
        fail(&format!(
            "a reply leaves too early: {reply} shows {token}, which {hosts} nodes have synced"
        ));
    }
}
