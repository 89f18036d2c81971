//! Remembers each node's long lineages, so that a request asks only for the steps that this process lacks.
//!
//! All clients of a process share them, because programs make new clients for their polls. The node compares a checksum, so the steps of
//! another cluster cost only a longer response.

use redoubt_env::blocking::lock;
use redoubt_proto::{InvalidField, known_steps, lineage_from, v1};
use redoubt_types::Lineage;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// A shorter lineage travels whole.
const STEPS_MIN: usize = 8;

/// A journal's name, and a node's address. Nodes differ while one of them lags.
type Key = (String, String);

fn remembered() -> &'static Mutex<BTreeMap<Key, Lineage>> {
    static LINEAGES: Mutex<BTreeMap<Key, Lineage>> = Mutex::new(BTreeMap::new());
    redoubt_env::simulation::per_process(&LINEAGES, Mutex::default)
}

/// The steps that one request calls known.
pub(crate) struct KnownLineage {
    key: Key,
    lineage: Option<Lineage>,
}

impl KnownLineage {
    pub(crate) fn of(journal: &str, endpoint: &str) -> Self {
        let (key, all) = ((journal.to_owned(), endpoint.to_owned()), lock(remembered()));
        let of_another_node = || {
            let first = all.range((journal.to_owned(), String::new())..).next();
            first.filter(|((name, _), _)| name == journal).map(|(_, it)| it)
        };
        let lineage = all.get(&key).or_else(of_another_node).cloned();
        KnownLineage { key, lineage }
    }

    pub(crate) fn to_wire(&self) -> Option<v1::KnownSteps> {
        self.lineage.as_ref().and_then(|it| known_steps(it, it.len()))
    }

    /// Returns the whole lineage, from the `steps` in the response.
    pub(crate) fn complete(&self, steps: &[v1::LineageStep]) -> Result<Lineage, InvalidField> {
        let received = lineage_from(steps)?;
        let whole = (self.lineage.as_ref()).and_then(|known| known.continued_by(known.len(), &received));
        let whole = whole.unwrap_or(received);
        if whole.len() >= STEPS_MIN {
            lock(remembered()).insert(self.key.clone(), whole.clone());
        } else if self.lineage.is_some() {
            lock(remembered()).remove(&self.key);
        }
        Ok(whole)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::tests::lineage;
    use redoubt_proto::lineage_after;

    #[test]
    fn a_caller_gets_the_nodes_whole_lineage_from_the_steps_that_it_lacks() {
        let long = |rest: &[u8]| lineage(&[&[1, 2, 3, 4, 5, 6, 7, 8], rest].concat());
        for (node, held, sent, case) in [
            ("a", long(&[9]), 9, "the first request"),
            ("a", long(&[9]), 1, "no change"),
            ("b", long(&[9, 10, 11]), 3, "another node with later steps"),
            ("a", long(&[9]), 1, "a node that lags"),
            ("b", long(&[20, 10, 11]), 11, "a fork with the same last step"),
            ("a", lineage(&[30]), 1, "a new journal of that name"),
        ] {
            let known = KnownLineage::of("lineages", node);
            let steps = lineage_after(&held, known.to_wire());
            assert_eq!(
                (steps.len(), known.complete(&steps).unwrap()),
                (sent, held),
                "{case}"
            );
        }
    }
}
