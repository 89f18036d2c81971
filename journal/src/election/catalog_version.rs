//! Tells a leader whether a follower spreads shards as the leader does. Each node adds the version of its catalog to its responses to shared
//! heartbeats, in gRPC metadata.

use crate::catalog::Catalog;
use redoubt_types::limits::JOURNALS_MAX;
use tonic::metadata::MetadataMap;

/// A release that changes the rule in `spread.rs` must use another key.
const KEY: &str = "redoubt-catalog-version";

/// Two catalogs of one cluster have the same version only if they list the same journals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CatalogVersion(u64);

impl CatalogVersion {
    /// Combines the highest number with the count of journals. Numbers are never used again, so a later catalog with the same highest number
    /// can only have lost journals.
    pub(crate) fn of(catalog: &Catalog) -> Self {
        let journals = catalog.journals();
        let highest = journals.last_key_value().map_or(0, |(number, _)| *number);
        CatalogVersion(highest * (JOURNALS_MAX as u64 + 1) + journals.len() as u64)
    }

    pub(crate) fn write(self, metadata: &mut MetadataMap) {
        metadata.insert(KEY, self.0.into());
    }

    pub(crate) fn read(metadata: &MetadataMap) -> Option<Self> {
        metadata.get(KEY)?.to_str().ok()?.parse().ok().map(CatalogVersion)
    }
}
