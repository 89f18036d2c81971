//! Defines the mark of a repair: a base that does not follow from the stream before it (H36).
//!
//! The mark ends the text [`Base::server`], so every release stores it and passes it on. Each later base carries the mark of the last repair:
//!
//! ```text
//! redis 7.0.15, repair from-master OFFSET CAPTURE-TIME-IN-MS REPLID
//! ```

use crate::{Base, Lineage, Offset, ReplId, WallTime};

const BEFORE_MARK: &str = ", repair ";
const KINDS: [(RepairKind, &str); 2] = [
    (RepairKind::FromMaster, "from-master"),
    (RepairKind::SkippedCommands, "skipped-commands"),
];

/// The origin of a repair's base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairKind {
    /// The base is the master's own dataset.
    FromMaster,
    /// One server has replayed the stream, and has skipped the commands that failed.
    SkippedCommands,
}

/// A base that has replaced the result of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The origin of the base.
    pub kind: RepairKind,
    /// The offset of the base.
    pub at: Offset,
    /// The capture time of the base.
    pub captured: WallTime,
    /// The journal's newest replid at the repair.
    pub replid: ReplId,
}

impl Repair {
    /// Describes the repair that `base` makes.
    pub fn by(base: &Base, kind: RepairKind) -> Self {
        Repair {
            kind,
            at: base.at(),
            captured: base.captured,
            replid: base.replid,
        }
    }

    /// Whether a server with this `replid` may have been fed from before the repair. `base` is the offset of the journal's current base.
    ///
    /// A server gets a later replid only from a replay that has seen the mark. The exception is a mirror, which gets the base after the
    /// stream. So no replid counts as later while the repair's base is the current one.
    pub fn may_follow(&self, replid: &ReplId, lineage: &Lineage, base: Offset) -> bool {
        let place = |replid: &ReplId| lineage.steps().position(|step| step.replid == *replid);
        base <= self.at || place(replid) <= place(&self.replid)
    }
}

impl Base {
    /// Returns the server that wrote the RDB, without the mark of a repair.
    pub fn written_by(&self) -> &str {
        let parts = self.server.split_once(BEFORE_MARK);
        parts.map_or(&self.server, |(server, _)| server)
    }

    /// Returns the journal's last repair up to this base.
    pub fn repair(&self) -> Option<Repair> {
        let mut words = self.server.split_once(BEFORE_MARK)?.1.split(' ');
        let kind = words.next()?;
        Some(Repair {
            kind: KINDS.iter().find(|(_, name)| *name == kind)?.0,
            at: Offset::new(words.next()?.parse().ok()?),
            captured: WallTime::from_ms(words.next()?.parse().ok()?),
            replid: ReplId::parse(words.next()?.as_bytes()).ok()?,
        })
    }

    /// Returns the base with the mark of `repair`, or without a mark.
    #[must_use]
    pub fn marked(mut self, repair: Option<Repair>) -> Self {
        self.server.truncate(self.written_by().len());
        if let Some(repair) = repair {
            let kind = KINDS.iter().find(|(kind, _)| *kind == repair.kind);
            let (kind, ms) = (kind.map_or("", |(_, name)| name), repair.captured.ms());
            self.server += &format!("{BEFORE_MARK}{kind} {} {ms} {}", repair.at, repair.replid);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BaseName, Chain, Db, Epoch, LineageStep};

    fn base(server: &str) -> Base {
        Base {
            name: BaseName {
                at: Offset::new(90),
                checksum: 1,
            },
            replid: ReplId::from_random([0x11; 20]),
            chain: Chain::EMPTY,
            groups: 1,
            db: Db::new(0),
            captured: WallTime::from_ms(7),
            bytes: 18,
            rdb_version: 10,
            server: server.to_owned(),
            keys: 1,
            digest: 0,
        }
    }

    #[test]
    fn the_marks_of_this_release_stay_readable() {
        let plain = base("redis 7.0.15");
        assert_eq!((plain.repair(), plain.written_by()), (None, "redis 7.0.15"));
        for (kind, name) in [
            (RepairKind::FromMaster, "from-master"),
            (RepairKind::SkippedCommands, "skipped-commands"),
        ] {
            let repair = Repair::by(&plain, kind);
            let stored = base(&format!("redis 7.0.15, repair {name} 90 7 {}", "1".repeat(40)));
            assert_eq!(plain.clone().marked(Some(repair)), stored);
            assert_eq!(stored.repair(), Some(repair));
            assert_eq!(stored.marked(None), plain);
        }
    }

    #[test]
    fn h36_only_a_later_replid_behind_a_later_base_shows_that_a_server_has_reloaded() {
        let [first, own, later] = [0x22, 0x11, 0x33].map(|byte| ReplId::from_random([byte; 20]));
        let mut lineage = Lineage::new(first);
        for (replid, epoch) in [(own, Epoch::FIRST), (later, Epoch::FIRST.next())] {
            let (from, epoch) = (Offset::new(90), Some(epoch));
            lineage.push(LineageStep { replid, from, epoch }, from).unwrap();
        }
        let repair = Repair::by(&base(""), RepairKind::FromMaster);
        let doubted =
            |base| [first, own, later].map(|it| repair.may_follow(&it, &lineage, Offset::new(base)));
        assert_eq!(doubted(90), [true; 3]);
        assert_eq!(doubted(91), [true, true, false]);
    }
}
