//! Provides a short list that does not allocate. Allocations would be slow, because the model's search copies millions of states.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, DerefMut};

/// A list of up to `MAX` items. The model's bounds prevent more, so an overflow is a bug of the model.
#[derive(Clone, Copy)]
pub(crate) struct List<T, const MAX: usize> {
    len: u8,
    items: [T; MAX],
}

impl<T: Copy + Default, const MAX: usize> List<T, MAX> {
    pub(crate) fn push(&mut self, item: T) {
        assert!((self.len as usize) < MAX, "a list of {MAX} is full");
        self.items[self.len as usize] = item;
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, at: usize) -> T {
        let item = self[at];
        self.items.copy_within(at + 1..self.len as usize, at);
        self.len -= 1;
        item
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len as u8);
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        let old = *self;
        self.len = 0;
        for item in old.iter().filter(|item| keep(item)) {
            self.push(*item);
        }
    }
}

impl<T: Copy + Default, const MAX: usize> Default for List<T, MAX> {
    fn default() -> Self {
        List {
            len: 0,
            items: [T::default(); MAX],
        }
    }
}

impl<T, const MAX: usize> Deref for List<T, MAX> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items[..self.len as usize]
    }
}

impl<T, const MAX: usize> DerefMut for List<T, MAX> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items[..self.len as usize]
    }
}

impl<T: Hash, const MAX: usize> Hash for List<T, MAX> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self[..].hash(state);
    }
}

impl<T: fmt::Debug, const MAX: usize> fmt::Debug for List<T, MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self[..].fmt(f)
    }
}
