//! Keeps the names that earlier releases exported. New code must not use them.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

#[deprecated]
pub use crate::CompactionConfig as FoldConfig;
#[deprecated = "use `client_mode`"]
pub mod sink {
    pub use crate::client_mode::{
        DetachReport as LetGo, TransactionError as GroupsError, detach as let_go, *,
    };
    pub use crate::restore::into_live::{Existing, GiveError, Given, Recipient};
}
