//! The objects that tails are reading.
//!
//! A tail that is not read would keep its object in memory for ever. So the objects are kept here, and only a few of them. A tail whose
//! object was dropped fetches it again when it goes on.

use crate::limits::OPEN_OBJECTS;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The open objects, with the one that was read last at the back.
pub(super) struct OpenObjects<T>(Mutex<VecDeque<Arc<Arc<T>>>>);

/// One tail's claim on an object.
pub(super) struct Claim<T>(Weak<Arc<T>>);

impl<T> OpenObjects<T> {
    pub(super) fn new() -> Self {
        OpenObjects(Mutex::default())
    }

    /// Keeps `object` until its claim is dropped, or until enough other objects were read since.
    pub(super) fn keep(&self, object: Arc<T>) -> Claim<T> {
        let (mut open, kept) = (self.lock(), Arc::new(object));
        let claim = Claim(Arc::downgrade(&kept));
        open.retain(|kept| Arc::weak_count(kept) > 0);
        open.push_back(kept);
        // Tails that share an object count once.
        let mut objects = Vec::new();
        for kept in open.iter().rev() {
            if objects.len() < OPEN_OBJECTS && !objects.contains(&Arc::as_ptr(&**kept)) {
                objects.push(Arc::as_ptr(&**kept));
            }
        }
        open.retain(|kept| objects.contains(&Arc::as_ptr(&**kept)));
        claim
    }

    /// The claimed object, unless it was dropped.
    pub(super) fn read(&self, claim: &Claim<T>) -> Option<Arc<T>> {
        let mut open = self.lock();
        let at = open
            .iter()
            .rposition(|kept| Arc::as_ptr(kept) == claim.0.as_ptr())?;
        let kept = open.remove(at)?;
        open.push_back(kept.clone());
        Some(Arc::clone(&kept))
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<Arc<T>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_tails_keep_only_a_few_objects_and_a_reading_tail_keeps_its_own() {
        let open = OpenObjects::new();
        let objects: Vec<_> = (0..100).map(Arc::new).collect();
        let reading = open.keep(objects[0].clone());
        let mut stalled = Vec::new();
        for object in &objects[1..] {
            stalled.extend([open.keep(object.clone()), open.keep(object.clone())]);
            assert_eq!(open.read(&reading), Some(objects[0].clone()));
        }
        let in_memory = objects.iter().filter(|object| Arc::strong_count(object) > 1);
        assert_eq!(in_memory.count(), OPEN_OBJECTS);
        assert_eq!(open.read(&stalled[0]), None);
    }
}
