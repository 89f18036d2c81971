//! Holds the start that a full sync uses in place of a base that does not load (H19).

use redoubt_types::{Base, BaseName};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Starts {
    /// Notified at each sign that the journal's base may not load.
    pub(crate) doubts: Arc<Notify>,
    /// A base that does not load, and the earlier start that replaces it. `None` is the empty dataset.
    pub(crate) replacement: Option<(BaseName, Option<Base>)>,
    /// A file that a feed sends in place of its base's RDB, and the size of that file.
    pub(crate) file: Option<(PathBuf, u64)>,
}

impl Starts {
    /// Returns the start of a full sync while `base` is the journal's base.
    pub(crate) fn start_for(&self, base: Option<Base>) -> Option<Base> {
        match (&self.replacement, &base) {
            (Some((bad, start)), Some(base)) if *bad == base.name => start.clone(),
            _ => base,
        }
    }
}
