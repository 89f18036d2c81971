//! Remembers what must happen when the replies to a connection's commands arrive. This module is pure.
//!
//! Commands and replies are numbered from 1. A command may have several entries, and most commands have none:
//!
//! ```text
//! sent:      GET a   SELECT 2      GET b   SCAN 0
//! entries:           (2, Select)           (4, TagCursor)
//! ```
//!
//! A number alone does not prove that a reply belongs to a command. [Receipts](super::receipt) do.

use std::collections::VecDeque;

/// The most entries of one connection. Its owner then stops matching replies to commands.
const ENTRIES_MAX: usize = 256 * 1024;
/// An empty queue frees its memory if it has room for more entries than this.
const IDLE_ENTRIES_MAX: usize = 64;

/// The entries of the commands that have no reply, in the order of the commands.
#[derive(Debug)]
pub(crate) struct Expected<T>(VecDeque<(u64, T)>);

impl<T> Default for Expected<T> {
    fn default() -> Self {
        Expected(VecDeque::new())
    }
}

impl<T> Expected<T> {
    /// Adds an entry for the latest command, which has this `number`.
    pub(crate) fn push(&mut self, number: u64, entry: T) {
        let last = self.0.back().map_or(0, |(last, _)| *last);
        debug_assert!(last <= number, "command {number} follows command {last}");
        self.0.push_back((number, entry));
    }

    /// Returns the entries of command `number`.
    pub(crate) fn of(&self, number: u64) -> impl Iterator<Item = &T> {
        let later = self.0.range(self.0.partition_point(|(of, _)| *of < number)..);
        later.map_while(move |(of, entry)| (*of == number).then_some(entry))
    }

    /// Removes the oldest entry, if the replies up to `number` answer its command.
    pub(crate) fn take(&mut self, number: u64) -> Option<T> {
        let (_, entry) = self.0.pop_front_if(|(of, _)| *of <= number)?;
        if self.0.is_empty() && self.0.capacity() > IDLE_ENTRIES_MAX {
            self.0 = VecDeque::new();
        }
        Some(entry)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, entry)| entry)
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&T) -> bool) {
        self.0.retain(|(_, entry)| is_kept(entry));
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= ENTRIES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_leaves_with_the_reply_to_its_command() {
        let mut expected = Expected::default();
        [(2, 'a'), (2, 'b'), (4, 'c')]
            .into_iter()
            .for_each(|(number, entry)| expected.push(number, entry));
        assert_eq!(
            [1, 2, 3, 4].map(|number| String::from_iter(expected.of(number))),
            ["", "ab", "", "c"]
        );
        assert_eq!(
            [1, 2, 2, 3, 4].map(|number| expected.take(number)),
            [None, Some('a'), Some('b'), None, Some('c')]
        );
    }
}
