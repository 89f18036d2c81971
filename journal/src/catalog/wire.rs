//! Converts the catalog to and from the protobuf messages that are used in the log, in checkpoints and between nodes.

use super::{Catalog, CatalogChange, CatalogEntry};
use crate::limits::MEMBERS_MAX;
use crate::storage::{ClusterMembershipSeed, SeedMember};
use redoubt_proto::v1::catalog_change::Change;
use redoubt_proto::{InvalidField, cluster_id, node_id, quota, quota_from, replid, v1};
use redoubt_types::JournalName;

impl CatalogChange {
    pub(crate) fn to_wire(&self) -> v1::CatalogChange {
        let numbered = |number: &u64| v1::CatalogEntry {
            number: *number,
            ..Default::default()
        };
        let change = match self {
            CatalogChange::Create(name, limits) => Change::Create(v1::CatalogEntry {
                name: name.to_string(),
                quota: Some(quota(*limits)),
                ..Default::default()
            }),
            CatalogChange::Seed(number, seed) => Change::Seed(v1::CatalogEntry {
                seed: Some(seed_to_wire(seed)),
                ..numbered(number)
            }),
            CatalogChange::SetQuota(number, limits) => Change::SetQuota(v1::CatalogEntry {
                quota: Some(quota(*limits)),
                ..numbered(number)
            }),
            CatalogChange::Delete(number) => Change::Delete(*number),
        };
        v1::CatalogChange { change: Some(change) }
    }

    pub(crate) fn from_wire(wire: v1::CatalogChange) -> Option<Self> {
        Some(match wire.change? {
            Change::Create(e) => {
                CatalogChange::Create(JournalName::parse(&e.name).ok()?, quota_from(e.quota))
            }
            Change::Seed(e) => CatalogChange::Seed(e.number, seed_from_wire(&e.seed?).ok()?),
            Change::SetQuota(e) => CatalogChange::SetQuota(e.number, quota_from(e.quota)),
            Change::Delete(number) => CatalogChange::Delete(number),
        })
    }
}

impl Catalog {
    pub(crate) fn to_wire(&self) -> v1::CatalogState {
        let journals = self.journals.iter().map(|(number, entry)| v1::CatalogEntry {
            name: entry.name.to_string(),
            number: *number,
            quota: Some(quota(entry.quota)),
            seed: entry.seed.as_ref().map(seed_to_wire),
        });
        v1::CatalogState {
            journals: journals.collect(),
            created: self.created,
            default_quota: Some(quota(self.default_quota)),
        }
    }

    pub(crate) fn from_wire(wire: v1::CatalogState) -> Option<Self> {
        let journals = wire.journals.into_iter().map(|e| {
            let entry = CatalogEntry {
                name: JournalName::parse(&e.name).ok()?,
                quota: quota_from(e.quota),
                seed: e.seed.as_ref().map(seed_from_wire).transpose().ok()?,
            };
            Some((e.number, entry))
        });
        Some(Catalog {
            journals: journals.collect::<Option<_>>()?,
            created: wire.created,
            default_quota: quota_from(wire.default_quota),
        })
    }
}

pub(crate) fn member_to_wire(m: &SeedMember) -> v1::Member {
    v1::Member {
        node_id: m.node.get(),
        name: m.name.clone(),
        address: m.address.clone(),
    }
}

fn seed_to_wire(seed: &ClusterMembershipSeed) -> v1::BootstrapRequest {
    v1::BootstrapRequest {
        cluster_id: seed.cluster.to_string(),
        replid: seed.replid.to_string(),
        members: seed.members.iter().map(member_to_wire).collect(),
    }
}

pub(crate) fn member_from_wire(m: &v1::Member) -> Result<SeedMember, InvalidField> {
    Ok(SeedMember {
        node: node_id("members.node_id", m.node_id)?,
        name: m.name.clone(),
        address: m.address.clone(),
    })
}

pub(crate) fn seed_from_wire(request: &v1::BootstrapRequest) -> Result<ClusterMembershipSeed, InvalidField> {
    if request.members.is_empty() || request.members.len() > MEMBERS_MAX {
        let why = format!(
            "lists {} nodes, but must list 1 to {MEMBERS_MAX}",
            request.members.len()
        );
        return Err(InvalidField::new("members", why));
    }
    if !request.members.is_sorted_by(|a, b| a.node_id < b.node_id) {
        return Err(InvalidField::new(
            "members",
            "must be sorted by node id, without duplicates",
        ));
    }
    let members = request.members.iter().map(member_from_wire);
    Ok(ClusterMembershipSeed {
        cluster: cluster_id("cluster_id", &request.cluster_id)?,
        replid: replid("replid", &request.replid)?,
        members: members.collect::<Result<_, InvalidField>>()?,
    })
}
