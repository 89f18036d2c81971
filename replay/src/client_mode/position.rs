//! Defines a target's position, which says how much of the journal the target server has applied. The position is stored on the target
//! itself.
//!
//! This module formats the position as the value of one key, and decides whether a target may resume. One transaction writes both the
//! effects and the position after those effects. So the position always matches the target's data, even after a kill, a restore from an
//! older copy or a failover. This module is pure.

use redoubt_types::{Base, BaseName, Chain, ClusterId, Db, JournalName, Offset};
use std::fmt;

/// The first word of the value, which names the format and its version.
const FORMAT_TAG: &str = "redoubt-position-1";

/// The target's stage, which decides what may be done to it next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The target holds only a part of a base, so its data does not match the journal at any offset.
    Loading(Loading),
    /// The target follows the journal. Its keys have expiry times that are deferred far into the future, so that the target expires no key
    /// by its own clock.
    Following,
    /// The target is being detached from the journal. Its deferred expiry times are being replaced with the real ones.
    Detaching,
    /// The target is detached. Its expiry times are real.
    Detached,
    /// An effect failed on the target, so it differs from the journal.
    Broken,
}

/// The prefix of the text for [`Stage::Loading`].
const LOADING: &str = "loading:";
/// The texts for all other stages.
const STAGES: [(Stage, &str); 4] = [
    (Stage::Following, "following"),
    (Stage::Detaching, "letting-go"),
    (Stage::Detached, "let-go"),
    (Stage::Broken, "broken"),
];

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Stage::Loading(Loading { base, effects, chain }) = self {
            return write!(f, "{LOADING}{}:{:016x}:{effects}:{chain}", base.at, base.checksum);
        }
        let name = STAGES.iter().find(|(stage, _)| stage == self);
        f.write_str(name.map_or("", |(_, name)| name))
    }
}

impl Stage {
    fn parse(text: &str) -> Option<Self> {
        if let Some((stage, _)) = STAGES.into_iter().find(|(_, name)| *name == text) {
            return Some(stage);
        }
        let mut parts = text.strip_prefix(LOADING)?.split(':');
        let base = BaseName {
            at: Offset::new(parts.next()?.parse().ok()?),
            checksum: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        Some(Stage::Loading(Loading {
            base,
            effects: parts.next()?.parse().ok()?,
            chain: Chain::from_u64(u64::from_str_radix(parts.next()?, 16).ok()?),
        }))
    }
}

/// How much of a base a target holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Loading {
    pub(crate) base: BaseName,
    /// The number of the base's effects that the target has.
    pub(crate) effects: u64,
    /// The chain (running checksum) of the bytes of those effects.
    pub(crate) chain: Chain,
}

/// A place in one journal. The default is the journal's start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    /// The target has applied the stream up to this offset.
    pub(crate) offset: Offset,
    /// The chain of the stream before `offset`.
    pub(crate) chain: Chain,
    /// The database that the stream has selected at `offset`.
    pub(crate) db: Db,
}

impl Place {
    /// Returns the place of `base`.
    pub(crate) fn of_base(base: &Base) -> Self {
        Place {
            offset: base.at(),
            chain: base.chain,
            db: base.db,
        }
    }
}

/// How much of the journal a target holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TargetState {
    /// Nothing.
    Empty,
    /// A part of a base.
    Loading(Loading),
    /// The target has applied the whole stream up to this place.
    At(Place),
}

impl TargetState {
    /// Returns the target's offset. While it loads a base, this is the base's offset.
    pub(crate) fn offset(&self) -> Offset {
        match self {
            TargetState::Empty => Offset::ZERO,
            TargetState::Loading(loading) => loading.base.at,
            TargetState::At(place) => place.offset,
        }
    }
}

/// The value of the position's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) cluster: ClusterId,
    pub(crate) journal: JournalName,
    /// The place in the journal. It is the journal's start while a base is loading.
    pub(crate) place: Place,
    pub(crate) stage: Stage,
    /// The filter's text, which has no spaces.
    pub(crate) filter: String,
    /// The random id of the process that wrote the position.
    pub(crate) writer: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Place { offset, chain, db } = &self.place;
        let Position {
            cluster,
            journal,
            stage,
            filter,
            writer,
            place: _,
        } = self;
        write!(
            f,
            "{FORMAT_TAG} cluster={cluster} journal={journal} offset={offset} chain={chain} db={db} stage={stage} \
             filter={filter} writer={writer:016x}"
        )
    }
}

impl Position {
    /// Parses the text that [`Position`] prints. Returns `None` for any other value.
    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(value).ok()?.split(' ');
        if words.next() != Some(FORMAT_TAG) {
            return None;
        }
        let mut field = |name: &str| words.next()?.strip_prefix(name)?.strip_prefix('=');
        let cluster = field("cluster")?.parse().ok()?;
        let journal = JournalName::parse(field("journal")?).ok()?;
        let place = Place {
            offset: Offset::new(field("offset")?.parse().ok()?),
            chain: Chain::from_u64(u64::from_str_radix(field("chain")?, 16).ok()?),
            db: Db::new(field("db")?.parse().ok()?),
        };
        let stage = Stage::parse(field("stage")?)?;
        let found = Position {
            cluster,
            journal,
            place,
            stage,
            filter: field("filter")?.to_owned(),
            writer: u64::from_str_radix(field("writer")?, 16).ok()?,
        };
        // This module writes each position in exactly one way. So a value with any other spelling, such as `offset=05`, must come from
        // another program.
        (found.to_string().as_bytes() == value).then_some(found)
    }
}

/// The reason why the replay can't use a server as its target. In each variant, "it" is that server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfollowable {
    /// It holds keys and no position.
    #[error(
        "it holds {0} keys and no position key, so the replay can't know where to continue. Use an empty server, or \
         name the key that holds the position (--position-key)"
    )]
    HasKeys(u64),
    /// It holds functions and no position.
    #[error("it holds {0} function libraries and no position key: use an empty server")]
    HasFunctions(usize),
    /// The position's key holds some other value.
    #[error("its key {0:?} does not hold a journal position: choose another key with --position-key")]
    NotAPosition(String),
    /// It was fed from another journal.
    #[error("it was fed from {0}, but this replay reads {1}")]
    OtherJournal(String, String),
    /// It was fed with another filter.
    #[error(
        "it was fed with the filter {0}, but this replay has the filter {1}: use the same filter, or an empty server"
    )]
    OtherFilter(String, String),
    /// It was detached.
    #[error(
        "it was detached by --let-go at offset {0}, so its keys expire normally and it can't follow the journal again: use an \
         empty server"
    )]
    LetGo(Offset),
    /// It is being detached.
    #[error("an earlier --let-go at offset {0} did not finish: run --let-go again")]
    LettingGo(Offset),
    /// An effect failed on it, or it lacks a repair of the journal.
    #[error(
        "a command of the journal failed on it before offset {0}, or the journal was repaired there, so it differs from the journal: empty it, and start again"
    )]
    Broken(Offset),
    /// It holds a part of a base.
    #[error("it holds only a part of the base at offset {0}: run client mode until the base is loaded")]
    Loading(Offset),
    /// Another program moved the position.
    #[error("another program moves its position key (now at offset {0}): only one replay may write to it")]
    Taken(Offset),
    /// It is empty, and evicts keys once its memory is full.
    #[error(
        "it evicts keys when its memory is full: set its `maxmemory-policy` to `noeviction`. To accept missing keys, pass --allow-eviction"
    )]
    MayEvict,
    /// It has evicted this many keys.
    #[error(
        "it has evicted {0} keys, so it may differ from the journal: use a new, empty server with `maxmemory-policy noeviction`. To accept \
         missing keys, pass --allow-eviction"
    )]
    HasEvicted(u64),
    /// It does not say whether it has evicted keys.
    #[error(
        "its INFO has no `evicted_keys`, so it may evict keys unnoticed. To accept missing keys, pass --allow-eviction"
    )]
    HidesEvictions,
    /// The filter skips a command that the stream never has.
    #[error(
        "it would get the writes of {0}, because the journal holds them as other commands: correct --skip-command. `redoubt tail` shows the \
         journal's commands"
    )]
    RewrittenCommand(String),
    /// Neither it nor a tested server has a command that the filter skips.
    #[error(
        "neither it nor another known server has the command {0}: correct --skip-command. `redoubt tail` shows the journal's commands"
    )]
    UnknownCommand(String),
    /// It is a replica.
    #[error("it is a replica: pass the address of its master to --into")]
    IsReplica,
    /// It is part of a Redis Cluster.
    #[error("it is part of a Redis cluster, where one transaction can't write keys of different slots")]
    IsCluster,
    /// It has no position, so it can't be detached.
    #[error("it holds no position key, so client mode has never written to it")]
    NoPosition,
}

/// Returns where to resume a target that holds `stored`. `own` is the position that this process would write; its place is ignored.
///
/// # Errors
/// When the journal or the filter differs, or the target is detached, being detached or broken.
pub(crate) fn resume(stored: &Position, own: &Position) -> Result<TargetState, Unfollowable> {
    let journal = |p: &Position| format!("journal {} of cluster {}", p.journal, p.cluster);
    if journal(stored) != journal(own) {
        return Err(Unfollowable::OtherJournal(journal(stored), journal(own)));
    }
    let at = stored.place.offset;
    let state = match stored.stage {
        Stage::Following => TargetState::At(stored.place.clone()),
        Stage::Loading(loading) => TargetState::Loading(loading),
        Stage::Detaching => return Err(Unfollowable::LettingGo(at)),
        Stage::Detached => return Err(Unfollowable::LetGo(at)),
        Stage::Broken => return Err(Unfollowable::Broken(at)),
    };
    if stored.filter != own.filter {
        return Err(Unfollowable::OtherFilter(
            stored.filter.clone(),
            own.filter.clone(),
        ));
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LOADED: Loading = Loading {
        base: BaseName {
            at: Offset::new(77),
            checksum: 0xabc,
        },
        effects: 12,
        chain: Chain::from_u64(5),
    };

    fn position(offset: u64) -> Position {
        Position {
            cluster: ClusterId::new([7; 16]),
            journal: JournalName::default(),
            place: Place {
                offset: Offset::new(offset),
                chain: Chain::from_u64(0xabc),
                db: Db::new(3),
            },
            stage: Stage::Following,
            filter: "none".to_owned(),
            writer: 9,
        }
    }

    #[test]
    fn a_replay_resumes_only_with_the_same_journal_and_filter() {
        let (own, stored) = (position(0), position(90));
        assert_eq!(resume(&stored, &own), Ok(TargetState::At(stored.place.clone())));
        let other = |change: fn(&mut Position)| {
            let mut stored = position(90);
            change(&mut stored);
            resume(&stored, &own)
        };
        assert!(matches!(
            other(|p| p.cluster = ClusterId::new([8; 16])),
            Err(Unfollowable::OtherJournal(..))
        ));
        assert!(matches!(
            other(|p| p.filter = "db:1".to_owned()),
            Err(Unfollowable::OtherFilter(..))
        ));
        let at = Offset::new(90);
        assert_eq!(other(|p| p.stage = Stage::Detached), Err(Unfollowable::LetGo(at)));
        assert_eq!(
            other(|p| p.stage = Stage::Detaching),
            Err(Unfollowable::LettingGo(at))
        );
        assert_eq!(other(|p| p.stage = Stage::Broken), Err(Unfollowable::Broken(at)));
        assert_eq!(
            other(|p| p.stage = Stage::Loading(LOADED)),
            Ok(TargetState::Loading(LOADED)),
            "a part of a base is no place to follow from"
        );
    }

    #[test]
    fn other_values_are_not_parsed_as_a_position() {
        let text = position(5).to_string();
        for wrong in [
            "",
            "5",
            &text[1..],
            &format!("{text} "),
            &text.replace("offset=5", "offset=05"),
        ] {
            assert_eq!(Position::parse(wrong.as_bytes()), None, "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn a_position_reads_as_it_was_written(
            offset in any::<u64>(), chain in any::<u64>(), db in any::<u32>(), writer in any::<u64>(), stage in 0..=STAGES.len(),
        ) {
            let mut p = position(offset);
            p.place.chain = Chain::from_u64(chain);
            p.place.db = Db::new(db);
            p.writer = writer;
            p.stage = STAGES.get(stage).map_or(Stage::Loading(LOADED), |(stage, _)| stage.clone());
            prop_assert_eq!(Position::parse(p.to_string().as_bytes()), Some(p));
        }
    }
}
