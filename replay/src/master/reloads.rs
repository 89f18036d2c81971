//! Decides which replicas must load a base after a repair (H36). This module is pure.
//!
//! A replica's position does not show whether it has skipped a failed command: it may have done so, saved its data and restarted. So every
//! replica that [may have](Repair::may_follow) been fed from before the repair gets a full sync, unless this process has given it one.

use crate::config::REPLICA_ADDRESSES_MAX;
use redoubt_client::Description;
use redoubt_resp::psync::PsyncAsk;
use redoubt_types::{Base, Lineage, Offset, Repair};
use std::collections::BTreeMap;

/// The last known repair, and the replicas that have loaded a base since.
#[derive(Debug, Default)]
pub(crate) struct Reloads {
    pub(super) repair: Option<Repair>,
    /// For each such replica, the end of the stream that it had before. It may restart from a file of that time.
    loaded: BTreeMap<String, Option<Offset>>,
    /// The same for the replicas that are loading, with the id of each link.
    loading: BTreeMap<String, (u64, Option<Offset>)>,
    /// The replicas that had a link when the repair became known. Their replids prove nothing.
    linked: Vec<String>,
}

impl Reloads {
    /// Learns the mark of the journal's `base`. Returns whether it shows a new repair, so that the replicas at `linked` must reconnect.
    pub(super) fn learn(&mut self, base: Option<&Base>, linked: impl FnOnce() -> Vec<String>) -> bool {
        let repair = base.and_then(Base::repair);
        let is_new = repair.map(|it| it.at) > self.repair.map(|it| it.at);
        if is_new {
            *self = Reloads {
                repair,
                linked: linked(),
                ..Reloads::default()
            };
        }
        is_new
    }

    /// Whether a repair is known that the description `journal` lacks.
    pub(super) fn is_newer_than(&self, journal: &Description) -> bool {
        self.repair.map(|it| it.at) > journal.base.as_ref().and_then(Base::repair).map(|it| it.at)
    }

    /// Whether the replica at `address` must load the journal's `base`, although it could continue as it asks.
    pub(super) fn is_due(
        &self,
        address: &str,
        ask: &PsyncAsk,
        lineage: &Lineage,
        base: Option<&Base>,
    ) -> bool {
        let (Some(repair), Some(base), PsyncAsk::Partial { replid, held }) = (self.repair, base, ask) else {
            return false;
        };
        let is_doubted =
            repair.may_follow(replid, lineage, base.at()) || self.linked.iter().any(|it| it == address);
        let has_reloaded = self.loaded.get(address).is_some_and(|end| Some(*held) > *end);
        (*held < repair.at || (is_doubted && !has_reloaded))
            && !redoubt_env::planted::on("h36_replicas_outlive_a_repair")
    }

    /// Records that the link `id` sends a base to the replica at `address`.
    pub(super) fn begin(&mut self, (address, id): (&str, u64), ask: &PsyncAsk, lineage: &Lineage) {
        if self.repair.is_some() && self.loaded.len() + self.loading.len() < REPLICA_ADDRESSES_MAX {
            let held = match ask {
                PsyncAsk::Partial { replid, held } if lineage.steps().any(|it| it.replid == *replid) => {
                    Some(*held)
                }
                _ => None,
            };
            // A replica that has reloaded before has no newer file with wrong data.
            let end = self.loaded.get(address).copied().unwrap_or(held);
            self.loading.insert(address.to_owned(), (id, end));
        }
    }

    /// Records that the replica at `address` has loaded the base that the link `id` has sent.
    pub(super) fn finish(&mut self, address: &str, id: u64) {
        if let Some((_, end)) = self.loading.remove(address).filter(|(link, _)| *link == id) {
            self.loaded.insert(address.to_owned(), end);
            self.linked.retain(|it| it != address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::{BaseName, Chain, Db, Epoch, LineageStep, RepairKind, ReplId, WallTime};

    const OLD: [u8; 20] = [1; 20];
    const LATER: [u8; 20] = [2; 20];

    /// Returns a base at `at` behind a repair at offset 100.
    fn base(at: u64) -> Base {
        let plain = |at| Base {
            name: BaseName {
                at: Offset::new(at),
                checksum: 1,
            },
            replid: ReplId::from_random(OLD),
            chain: Chain::EMPTY,
            groups: 1,
            db: Db::new(0),
            captured: WallTime::from_ms(7),
            bytes: 18,
            rdb_version: 10,
            server: String::new(),
            keys: 1,
            digest: 0,
        };
        plain(at).marked(Some(Repair::by(&plain(100), RepairKind::FromMaster)))
    }

    fn lineage() -> Lineage {
        let (mut lineage, from) = (Lineage::new(ReplId::from_random(OLD)), Offset::new(150));
        let step = LineageStep {
            replid: ReplId::from_random(LATER),
            from,
            epoch: Some(Epoch::FIRST),
        };
        lineage.push(step, from).unwrap();
        lineage
    }

    fn ask(replid: [u8; 20], held: u64) -> PsyncAsk {
        PsyncAsk::Partial {
            replid: ReplId::from_random(replid),
            held: Offset::new(held),
        }
    }

    #[test]
    fn h36_a_replica_reloads_once_and_again_if_it_restarts_from_an_earlier_file() {
        let (mut reloads, lineage, at) = (Reloads::default(), lineage(), base(100));
        assert!(reloads.learn(Some(&base(100)), Vec::new));
        assert!(!reloads.learn(Some(&base(200)), Vec::new));
        let is_due = |reloads: &Reloads, held| reloads.is_due("a", &ask(OLD, held), &lineage, Some(&at));
        assert!(is_due(&reloads, 120));
        reloads.begin(("a", 1), &ask(OLD, 120), &lineage);
        reloads.finish("a", 2);
        assert!(is_due(&reloads, 121), "another link has ended the load");
        reloads.begin(("a", 3), &ask(OLD, 120), &lineage);
        reloads.finish("a", 3);
        assert_eq!([120, 121].map(|held| is_due(&reloads, held)), [true, false]);
    }

    #[test]
    fn h36_a_later_replid_spares_only_a_replica_that_had_no_link_at_the_repair() {
        let mut reloads = Reloads::default();
        reloads.learn(Some(&base(200)), || vec!["linked".to_owned()]);
        let is_due =
            |address, replid| reloads.is_due(address, &ask(replid, 150), &lineage(), Some(&base(200)));
        assert!(is_due("new", OLD) && is_due("linked", LATER) && !is_due("new", LATER));
    }
}
