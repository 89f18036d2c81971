//! Limits how many archive objects the readers keep in memory.
//!
//! If each reader owned its current object, a stalled reader would keep that object in memory for ever. This module therefore owns the
//! objects, and keeps only a few. A reader whose object was dropped fetches it again when it continues.

use crate::limits::OPEN_OBJECTS;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The objects that are in memory. The most recently read object is at the back of the queue.
pub(super) struct OpenObjects<T>(Mutex<VecDeque<Arc<T>>>);

impl<T> OpenObjects<T> {
    pub(super) fn new() -> Self {
        OpenObjects(Mutex::default())
    }

    /// Keeps `object` in memory. The object is dropped when no reader refers to it any more, or when it is no longer among the
    /// `OPEN_OBJECTS` most recently read objects.
    pub(super) fn keep(&self, object: &Arc<T>) -> Weak<T> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|kept| Arc::weak_count(kept) > 0 && !Arc::ptr_eq(kept, object));
        open.push_back(object.clone());
        if open.len() > OPEN_OBJECTS {
            open.pop_front();
        }
        Arc::downgrade(object)
    }

    /// Returns a kept object, unless it was dropped.
    pub(super) fn read(&self, kept: &Weak<T>) -> Option<Arc<T>> {
        kept.upgrade().inspect(|object| drop(self.keep(object)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_tails_keep_only_a_few_objects_and_a_reading_tail_keeps_its_own() {
        let open = OpenObjects::new();
        let (reading, mut stalled) = (open.keep(&Arc::new(0)), Vec::new());
        for number in 1..100 {
            stalled.push(open.keep(&Arc::new(number)));
            assert_eq!(open.read(&reading), Some(Arc::new(0)));
        }
        let in_memory = stalled.iter().filter_map(Weak::upgrade);
        assert_eq!(in_memory.count(), OPEN_OBJECTS - 1);
    }
}
