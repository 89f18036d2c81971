//! Builds the workload of a member, including its flags. This module is pure.
//!
//! etcd reads its `initial-*` flags whenever it starts without a log. A member that lost its disk would use those flags to form a second
//! cluster. Or it would rejoin under its old id, although it has lost its votes and the entries that it acknowledged. To prevent both, a
//! member is *sealed*: it gets flags that make a start without a log fail. A member is sealed as soon as it has a log, and before it may
//! vote together with other members.
//!
//! | flags | `initial-cluster-state` | `initial-cluster` | a start without a log |
//! |---|---|---|---|
//! | founding | `new` | itself | makes a cluster of one |
//! | joining | `existing` | all members | takes the id that the cluster lists for this member's URL |
//! | sealed | `existing` | itself | fails, since it has no peer to ask |
//!
//! A journal node does not need to be sealed. Its id is on its disk, and a node with an empty disk waits to be added.

use crate::Service;
use crate::file::{CLIENT_URL, CLUSTER, ListedMember, PEER_URL, STATE, TOKEN};
use redoubt_workload::{Etcd, Kind, Node, Settings, Workload};

/// The workload of an established member.
pub(crate) fn workload(service: Service, listed: &ListedMember) -> Workload {
    let kind = match service {
        Service::Journal => Kind::Node(Node {
            listen: listed.address.clone(),
            settings: listed.settings.clone(),
        }),
        Service::Etcd => {
            let urls = [
                (PEER_URL, &listed.address),
                ("listen-peer-urls", &listed.address),
                (CLIENT_URL, &listed.client),
                ("listen-client-urls", &listed.client),
            ];
            let mut settings = Settings::from(urls.map(|(flag, url)| (flag.to_owned(), url.clone())));
            settings.extend(listed.settings.clone());
            Kind::Etcd(Etcd { settings })
        }
    };
    sealed_workload(&Workload {
        name: listed.name.clone(),
        containers: 1,
        kind,
    })
}

/// Returns the workload of the first member of a new etcd cluster. etcd derives the cluster id and the member id from `nonce`, so these ids
/// differ from those of any earlier cluster.
pub(crate) fn founding_workload(listed: &ListedMember, nonce: u64) -> Workload {
    with_etcd_flags(workload(Service::Etcd, listed), |flags| {
        flags.insert(STATE.to_owned(), "new".to_owned());
        flags.insert(TOKEN.to_owned(), format!("{nonce:016x}"));
    })
}

/// Returns the workload of an etcd learner that has never run. Its flags list the other members by id instead of by name. Names are not
/// always unique: a member that moves has the same name at its old and its new address.
pub(crate) fn joining_workload<'a>(
    listed: &ListedMember,
    peers: impl Iterator<Item = (u64, &'a str)>,
) -> Workload {
    let others = peers.filter(|(_, address)| *address != listed.address);
    with_etcd_flags(workload(Service::Etcd, listed), |flags| {
        let cluster = flags.entry(CLUSTER.to_owned()).or_default();
        cluster.extend(others.map(|(id, address)| format!(",{id:016x}={address}")));
    })
}

pub(crate) fn sealed_workload(workload: &Workload) -> Workload {
    with_etcd_flags(workload.clone(), |flags| {
        let url = flags.get(PEER_URL).cloned().unwrap_or_default();
        flags.insert(CLUSTER.to_owned(), format!("{}={url}", workload.name));
        flags.insert(STATE.to_owned(), "existing".to_owned());
        flags.remove(TOKEN);
    })
}

pub(crate) fn is_sealed(workload: &Workload) -> bool {
    sealed_workload(workload) == *workload
}

pub(crate) fn is_founding(workload: &Workload) -> bool {
    matches!(&workload.kind, Kind::Etcd(etcd) if etcd.settings.contains_key(TOKEN))
}

/// The addresses for peers and for clients, if the workload belongs to `service`.
pub(crate) fn addresses(service: Service, workload: &Workload) -> Option<(&String, &String)> {
    match (service, &workload.kind) {
        (Service::Journal, Kind::Node(node)) => Some((&node.listen, &node.listen)),
        (Service::Etcd, Kind::Etcd(etcd)) => etcd.settings.get(PEER_URL).zip(etcd.settings.get(CLIENT_URL)),
        _ => None,
    }
}

fn with_etcd_flags(mut workload: Workload, edit: impl FnOnce(&mut Settings)) -> Workload {
    if let Kind::Etcd(etcd) = &mut workload.kind {
        edit(&mut etcd.settings);
    }
    workload
}
