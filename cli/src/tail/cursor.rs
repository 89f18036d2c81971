//! Tracks the txid and the database of the next command in a journal's stream. This module is pure.

use redoubt_client::TailedEntry;
use redoubt_types::Txid;

/// The transaction and the database of the next command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    pub(super) txid: Txid,
    pub(super) db: u32,
    in_multi: bool,
}

impl Cursor {
    /// The cursor at the beginning of a journal.
    pub(super) const FIRST: Cursor = Cursor {
        txid: Txid::FIRST,
        db: 0,
        in_multi: false,
    };

    /// Returns the cursor at the first byte of `entry`, or `None` if no transaction begins there.
    pub(super) fn at(entry: &TailedEntry) -> Option<Cursor> {
        (entry.at_group_start && !entry.trimmed).then(|| Cursor {
            txid: entry.first_txid,
            db: entry.db.get(),
            in_multi: false,
        })
    }

    /// Moves past a command. `words` are its name and its arguments.
    pub(super) fn pass<'a>(&mut self, mut words: impl Iterator<Item = &'a [u8]>) {
        let name = words.next().unwrap_or_default();
        let is = |command: &str| name.eq_ignore_ascii_case(command.as_bytes());
        if is("SELECT")
            && let Ok(Ok(db)) = str::from_utf8(words.next().unwrap_or_default()).map(str::parse)
        {
            self.db = db;
        }
        self.in_multi = is("MULTI") || (self.in_multi && !is("EXEC"));
        if !self.in_multi {
            self.txid = self.txid.advance(1);
        }
    }
}
