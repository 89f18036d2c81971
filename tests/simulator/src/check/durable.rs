//! Checks at every reply that a majority of the nodes have synced the write that the reply shows.
//!
//! The check of the history finds a premature reply only if a fault then loses the write. This check needs no fault. It looks for tokens in
//! the bytes that the nodes sync. At least one entry holds each token whole: only a `MULTI` with a large value can have both a token and
//! fragments, and that transaction holds its token three times.

use super::history::Token;
use crate::machine::host::Host;
use crate::simulation::fail;
use redoubt_types::{BaseName, Offset};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

thread_local! {
    /// The hosts that have synced each token to an editlog.
    static SYNCED: RefCell<BTreeMap<Token, BTreeSet<Host>>> = RefCell::default();
    /// The hosts that have synced each base, by the base's name.
    static BASES: RefCell<BTreeMap<String, BTreeSet<Host>>> = RefCell::default();
    static FEWEST_VOTERS: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Notes that some cluster may have only `voters` voters from now on.
pub(crate) fn allow_voters(voters: usize) {
    FEWEST_VOTERS.set(FEWEST_VOTERS.get().min(voters));
}

/// Notes the tokens in `bytes`, which `host` has just synced to the file that it opened at `path`.
pub(crate) fn note_sync(host: Host, path: &Path, bytes: &[u8]) {
    // A cell syncs RDB files, and a node syncs its bases. A token in these files does not count.
    if path.extension().is_some_and(|it| it == "rdb" || it == "part") {
        let name = path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        BASES.with_borrow_mut(|bases| bases.entry(name).or_default().insert(host));
        return;
    }
    for token in Token::all_in(bytes) {
        SYNCED.with_borrow_mut(|synced| synced.entry(token).or_default().insert(host));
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

/// Returns the name of a base's files, without their extension.
fn file_stem(base: BaseName) -> String {
    format!("{:020}-{:016x}", base.at.get(), base.checksum)
}

/// Returns the base that the file at `path` marks as complete.
pub(super) fn complete_base_at(path: &Path) -> Option<BaseName> {
    let (at, checksum) = path
        .file_name()?
        .to_str()?
        .strip_suffix(".sums")?
        .split_once('-')?;
    Some(BaseName {
        at: Offset::new(at.parse().ok()?),
        checksum: u64::from_str_radix(checksum, 16).ok()?,
    })
}

/// Checks that a majority of the nodes have synced a base that has just been committed.
pub(super) fn check_base(base: BaseName) -> Result<(), String> {
    let hosts = BASES.with_borrow(|bases| bases.get(&file_stem(base)).map_or(0, BTreeSet::len));
    match hosts > FEWEST_VOTERS.get() / 2 {
        true => Ok(()),
        false => Err(format!(
            "a base is committed too early: {hosts} nodes have synced {base}"
        )),
    }
}
