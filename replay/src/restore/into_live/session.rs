//! Holds the state of one restore or merge.

use super::options::{RestoreRequest, Selection};
use super::outcome::Tally;
use super::router::Router;
use redoubt_env::Env;

/// Receives a line about the progress.
pub(super) type Progress<'a> = &'a (dyn Fn(String) + Send + Sync);

/// A target that has passed its checks. Its methods return boxed futures, so that only this crate compiles them.
pub struct LiveRestore {
    pub(super) env: Env,
    pub(super) router: Router,
    pub(super) selection: Selection,
    pub(super) request: RestoreRequest,
    pub(super) tally: Tally,
}

impl LiveRestore {
    /// Whether the marker key guards this restore.
    pub(super) fn needs_marker(&self) -> bool {
        !self.selection.is_by_name() && !self.request.is_merge
    }
}
