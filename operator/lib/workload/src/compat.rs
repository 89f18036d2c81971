//! Keeps the names that earlier releases exported. New code must not use them.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

#[deprecated]
pub use crate::{PollResult as Sight, PollResults as Sights};

impl crate::Fleet {
    #[deprecated = "use `latest_results`"]
    pub async fn look(&self, since: redoubt_types::BootTime) -> crate::PollResults {
        self.latest_results(since).await
    }
}
