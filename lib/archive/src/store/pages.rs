//! Finds an object among millions with few requests. A store lists its names only forwards, a page at a time, but from any name on.
//!
//! A directory has no order, so its only page has all names.

use super::{ArchiveError, JournalArchive};
use crate::limits::PAGE_OBJECTS;
use object_store::path::Path;
use std::collections::BTreeMap;

/// The search lengthens its step by this factor, until it has passed its goal.
const STEP_FACTOR: u64 = 8;

/// Consecutive objects of one folder. Each name begins with a number.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    /// The names and sizes, in their order.
    pub(super) objects: Vec<(String, u64)>,
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
}

fn number_of((name, _): &(String, u64)) -> Option<u64> {
    name.split('-').next()?.parse().ok()
}

impl Page {
    pub(super) fn first(&self) -> Option<u64> {
        self.objects.iter().find_map(number_of)
    }

    pub(super) fn last(&self) -> Option<u64> {
        self.objects.iter().rev().find_map(number_of)
    }

    /// Returns the sizes of the objects whose names are only a number.
    pub(super) fn numbered(&self) -> BTreeMap<u64, u64> {
        let parse = |(name, bytes): &(String, u64)| Some((name.parse().ok()?, *bytes));
        self.objects.iter().filter_map(parse).collect()
    }
}

impl JournalArchive {
    /// Lists the first names that sort after the number `after`.
    pub(super) async fn page(&self, dir: &Path, after: Option<u64>) -> Result<Page, ArchiveError> {
        let count_max = if self.lists_in_order {
            PAGE_OBJECTS
        } else {
            usize::MAX
        };
        let mut objects = self.list_at_most(dir, after, count_max).await?;
        objects.sort();
        let (is_first, is_last) = (after.is_none(), objects.len() < count_max);
        Ok(Page {
            objects,
            is_first,
            is_last,
        })
    }

    /// Returns a page with the last names whose number is at most `goal`. If there are none, it returns the first page.
    pub(super) async fn page_with(&self, dir: &Path, goal: u64) -> Result<Page, ArchiveError> {
        self.search(dir, self.page(dir, None).await?, goal).await
    }

    /// Like [`JournalArchive::page_with`], for a caller that has the first `page` already.
    pub(super) async fn search(&self, dir: &Path, mut page: Page, goal: u64) -> Result<Page, ArchiveError> {
        // No number lies after `bound`, up to the goal.
        let (mut bound, mut step) = (goal, 0u64);
        while let Some((first, last)) = page.first().zip(page.last())
            && !page.is_last
            && last <= goal
        {
            let left = bound.saturating_sub(last);
            let probe = last
                + if left <= last - first {
                    0
                } else {
                    step.min(left / 2)
                };
            let next = self.page(dir, Some(probe)).await?;
            if next.first().is_some_and(|number| number <= goal) && next.objects != page.objects {
                (page, step) = (next, step.max(last - first).saturating_mul(STEP_FACTOR));
            } else if probe == last {
                page.is_last = next.objects.is_empty();
                break;
            } else {
                bound = probe;
            }
        }
        Ok(page)
    }
}
