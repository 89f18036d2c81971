//! Tells which servers may hold acknowledged writes that a recovery from lost nodes has dropped (H35).
//!
//! A recovery gives the journal a new cluster id. The second half of that id is derived from the lineage's last replid at that moment. So
//! every reader of the journal can tell where in the lineage the newest recovery happened.
//!
//! Suppose that the lineage is X, Y, Z, and that the journal was recovered while Y was last. The lost nodes may have committed more bytes
//! under Y, or under a replid that this journal has never seen. Z began after the recovery, so only Z's own master can be past Z's end,
//! and nobody was told that those bytes are durable.

use crate::{ClusterId, Lineage, Offset, ReplId};

/// The number of bytes at the start of a recovered cluster's id that stay random.
const RANDOM_BYTES: usize = 8;
/// Precedes the ancestor in the name of a saved file.
const AFTER: &str = "-after-";

fn mark_of(replid: &ReplId) -> [u8; 8] {
    let number = u64::from_str_radix(&replid.as_str()[..16], 16).unwrap_or_default();
    (!number).to_be_bytes()
}

impl ClusterId {
    /// Turns a random id into the id of a cluster that is recovered from a log with `lineage`.
    #[must_use]
    pub fn recovered_from(self, lineage: &Lineage) -> ClusterId {
        let mut bytes = *self.as_bytes();
        bytes[RANDOM_BYTES..].copy_from_slice(&mark_of(&lineage.last().replid));
        ClusterId::new(bytes)
    }
}

impl ReplId {
    /// Returns the end of a file's name, before `.rdb`. It says that the saved server followed this replid up to `end`. An RDB file names
    /// only the server's present replid, which the journal may never have had.
    pub fn as_ancestor_in_name(&self, end: Offset) -> String {
        format!("{AFTER}{self}-{}", end.get())
    }
}

impl Lineage {
    /// Returns the offset at which a saved server has left this journal, if the file's `name` has an ancestor from this lineage.
    pub fn fork_in_name(&self, name: &str, tail: Offset) -> Option<Offset> {
        let (replid, end) = name.strip_suffix(".rdb")?.rsplit_once(AFTER)?.1.split_once('-')?;
        let own_end = self.end_of(&ReplId::parse(replid.as_bytes()).ok()?, tail)?;
        Some(own_end.min(Offset::new(end.parse().ok()?)))
    }

    /// Returns the replid that was last at the journal's newest recovery, if it was ever recovered. `cluster` is the journal's.
    pub fn recovered_in(&self, cluster: ClusterId) -> Option<ReplId> {
        let mark = u64::from_be_bytes(cluster.as_bytes()[RANDOM_BYTES..].try_into().ok()?);
        let start = format!("{:016x}", !mark);
        let mut replids = self.steps().map(|step| step.replid);
        replids.find(|replid| replid.as_str().starts_with(&start))
    }

    /// Whether a server that holds the stream `replid` up to `held` may have acknowledged writes that this journal has lost. `cluster` and
    /// `tail` are the journal's. The result is always `false` for a journal that was never recovered.
    pub fn may_have_lost(&self, cluster: ClusterId, tail: Offset, (replid, held): (ReplId, Offset)) -> bool {
        let Some(recovered) = self.recovered_in(cluster) else {
            return false;
        };
        let mut later = self.steps().skip_while(|step| step.replid != recovered).skip(1);
        let began_later = later.any(|step| step.replid == replid);
        !began_later && held > self.end_of(&replid, tail).unwrap_or(Offset::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Epoch, LineageStep};

    fn id(n: u8) -> ReplId {
        ReplId::from_random([n; 20])
    }

    fn push(lineage: &mut Lineage, n: u8, from: u64) {
        let (replid, from, epoch) = (id(n), Offset::new(from), Epoch::new(n.into()));
        lineage.push(LineageStep { replid, from, epoch }, from).unwrap();
    }

    #[test]
    fn a_saved_file_forks_where_its_ancestor_ends_first() {
        let mut lineage = Lineage::new(id(1));
        push(&mut lineage, 2, 100);
        let fork = |n, end| {
            let name = format!("aside-9{}.rdb", id(n).as_ancestor_in_name(Offset::new(end)));
            lineage.fork_in_name(&name, Offset::new(200)).map(Offset::get)
        };
        assert_eq!(
            [fork(1, 50), fork(1, 150), fork(2, 150), fork(9, 50)],
            [Some(50), Some(100), Some(150), None]
        );
    }

    #[test]
    fn h35_only_bytes_from_before_a_recovery_may_be_lost() {
        let (mut lineage, original) = (Lineage::new(id(1)), ClusterId::new([2; 16]));
        push(&mut lineage, 2, 100);
        let recovered = original.recovered_from(&lineage);
        let is_lost = |lineage: &Lineage, cluster, tail, n, held| {
            lineage.may_have_lost(cluster, Offset::new(tail), (id(n), Offset::new(held)))
        };
        assert!(is_lost(&lineage, recovered, 200, 2, 201));
        assert!(!is_lost(&lineage, recovered, 200, 2, 200));

        push(&mut lineage, 3, 200);
        push(&mut lineage, 4, 900);
        for (n, held, expected, case) in [
            (2, 201, true, "the journal has grown past it under another replid"),
            (2, 200, false, "the journal has all of it"),
            (9, 50, true, "only the lost nodes knew its replid"),
            (9, 0, false, "it has no bytes"),
            (3, 950, false, "a former master of a later failover"),
        ] {
            assert_eq!(is_lost(&lineage, recovered, 1000, n, held), expected, "{case}");
            assert!(!is_lost(&lineage, original, 1000, n, held), "{case}");
        }
    }
}
