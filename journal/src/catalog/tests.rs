use super::*;
use crate::admission::Command;
use crate::storage::SeedMember;
use redoubt_types::{ClusterId, NodeId, ReplId};

const QUOTA: Quota = Quota {
    disk_bytes: Some(1 << 30),
    bytes_per_second: None,
};

fn create(name: &str) -> CatalogChange {
    CatalogChange::Create(JournalName::parse(name).unwrap(), QUOTA)
}

fn seed(n: u8) -> ClusterMembershipSeed {
    let member = SeedMember {
        node: NodeId::new(n.into()).unwrap(),
        name: "a".into(),
        address: "a:1".into(),
    };
    ClusterMembershipSeed {
        cluster: ClusterId::new([n; 16]),
        replid: ReplId::from_random([n; 20]),
        members: vec![member],
    }
}

#[test]
fn h06_only_the_first_seed_counts() {
    let mut catalog = Catalog::default();
    assert!(catalog.apply(&create("a")) && catalog.apply(&CatalogChange::Seed(1, seed(1))));
    assert!(!catalog.apply(&CatalogChange::Seed(1, seed(2))));
    assert_eq!(catalog.journals()[&1].seed, Some(seed(1)));
}

#[test]
fn a_repeated_delete_spares_a_later_journal_of_the_same_name() {
    let mut catalog = Catalog::default();
    assert!(catalog.apply(&create("a")) && catalog.apply(&CatalogChange::Delete(1)));
    assert!(!catalog.is_deleted(2), "it has not heard of that one yet");
    assert!(catalog.apply(&create("a")) && !catalog.apply(&CatalogChange::Delete(1)));
    assert_eq!(
        [0, 1, 2].map(|number| catalog.is_deleted(number)),
        [false, true, false]
    );
}

#[test]
fn names_are_unique_and_their_number_is_limited() {
    let mut catalog = Catalog::default();
    assert!(!catalog.apply(&create("default")) && catalog.is_unused());
    for n in 0..JOURNALS_MAX {
        let change = create(&n.to_string());
        assert!(catalog.apply(&change) && !catalog.apply(&change));
    }
    assert!(!catalog.apply(&create("more")));
}

#[test]
fn changes_and_catalogs_survive_their_encoding() {
    let mut catalog = Catalog::default();
    for change in [
        create("a"),
        create("b"),
        CatalogChange::Seed(1, seed(7)),
        CatalogChange::SetQuota(1, Quota::default()),
        CatalogChange::SetQuota(DEFAULT_NUMBER, QUOTA),
        CatalogChange::Delete(2),
    ] {
        assert!(catalog.apply(&change));
        assert_eq!(Catalog::from_wire(catalog.to_wire()).as_ref(), Some(&catalog));
        let command = Command::Catalog(change);
        assert_eq!(Command::decode(&command.encode()), Ok(command));
    }
}
