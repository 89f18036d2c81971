//! Turns a base into commands (*effects*) for the target, the server that client mode writes to.
//!
//! The commands give an empty server the contents of an RDB. Each value is sent unchanged with `RESTORE`. All expiry times must be
//! *deferred*: moved far into the future, so that the target expires nothing by its own clock (see `expiry`). A hash with expiring fields
//! is therefore sent field by field, because its serialized form contains expiry times. The filter applies to the base as it does to the
//! stream.
//!
//! This module counts the effects, and computes a chain (a running checksum) of their bytes. The count and the chain identify what a partly
//! loaded target holds. To resume a load, the replay generates the same effects again, and compares their count and chain with those of the
//! target. So the replay never continues a load whose effects were damaged in transit, or were generated differently by another version of
//! this program.
//!
//! This module is pure.

use super::expiry::deferred;
use super::position::{Loading, Place};
use super::translate::{Effect, POSITION_DB, TranslateError, Translator, effect};
use redoubt_rdb::{Item, KeyItem, RdbError, RdbReader};
use redoubt_types::{Base, Chain, Db, Offset};
use std::collections::VecDeque;

/// The maximum number of hash fields in one command.
const FIELDS_AT_ONCE: usize = 500;
/// No more fields are added to a command once its fields have reached this total size.
const FIELD_BYTES_AT_ONCE: usize = 256 * 1024;

/// Why a base can't be loaded into the target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BaseError {
    /// The base is not an RDB, or is damaged.
    #[error("the journal's base at {at} can't be read: {error}")]
    Rdb {
        /// Its offset.
        at: Offset,
        /// A description of the fault.
        error: RdbError,
    },
    /// The RDB is valid, but its digest differs from the manifest.
    #[error("the journal's base at {0} is damaged: it does not match its recorded digest")]
    OtherContent(Offset),
    /// The base has module data that belongs to no key.
    #[error(
        "the journal's base at {0} has module data outside any key, which client mode can't copy to the target"
    )]
    ModuleData(Offset),
    /// An item of the base can't be turned into commands.
    #[error(transparent)]
    Translate(#[from] TranslateError),
}

/// Turns a base into a sequence of effects.
pub(crate) struct BaseEffects {
    translator: Translator,
    base: Base,
    rdb: RdbReader,
    ready: VecDeque<Effect>,
    /// The part of the base that the target holds.
    loaded: Loading,
}

impl BaseEffects {
    /// Starts at the first byte of `base`.
    pub(crate) fn new(translator: Translator, base: &Base) -> Self {
        BaseEffects {
            translator,
            base: base.clone(),
            rdb: RdbReader::new(),
            ready: VecDeque::new(),
            loaded: Loading {
                base: base.name,
                effects: 0,
                chain: Chain::EMPTY,
            },
        }
    }

    /// Parses the next bytes of the RDB.
    ///
    /// # Errors
    /// When the RDB is invalid, or an item can't be turned into commands. The error is final.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), BaseError> {
        let at = self.base.at();
        let (translator, ready) = (&self.translator, &mut self.ready);
        let mut result = Ok(());
        let fed = self.rdb.feed_items(bytes, |item| {
            if result.is_ok() {
                result = translator.add_item(&item, at, ready);
            }
        });
        fed.map_err(|error| BaseError::Rdb { at, error })?;
        result
    }

    /// Returns the next effect without removing it.
    pub(crate) fn next(&self) -> Option<&Effect> {
        self.ready.front()
    }

    /// Removes the next effect and counts it. Call this when the target already has the effect, or is about to get it.
    pub(crate) fn pop(&mut self) {
        if let Some(effect) = self.ready.pop_front() {
            self.loaded.effects += 1;
            self.loaded.chain = self.loaded.chain.extend(&effect.bytes);
        }
    }

    /// Returns the count and chain of the effects removed so far.
    pub(crate) fn loaded(&self) -> Loading {
        self.loaded
    }

    /// Checks the base after its last byte. Returns the position that the target will have after it has applied all effects.
    ///
    /// # Errors
    /// When the RDB is incomplete or does not match the manifest.
    pub(crate) fn end(self) -> Result<Place, BaseError> {
        let at = self.base.at();
        let summary = self.rdb.finish().map_err(|error| BaseError::Rdb { at, error })?;
        if !summary.matches(&self.base) {
            return Err(BaseError::OtherContent(at));
        }
        Ok(Place::of_base(&self.base))
    }
}

impl Translator {
    /// Adds to `out` the commands that create `item` on a server that does not have it yet. `at` is the offset of the base that contains
    /// the item.
    fn add_item(&self, item: &Item<'_>, at: Offset, out: &mut VecDeque<Effect>) -> Result<(), BaseError> {
        match item {
            Item::ModuleAux => return Err(BaseError::ModuleData(at)),
            Item::Function(_) if self.filter.skips(b"FUNCTION") => {}
            Item::Function(code) => {
                out.push_back(effect(&[b"FUNCTION", b"LOAD", b"REPLACE", code], POSITION_DB));
            }
            Item::Key(key) if !self.filter.has_db(key.db) || !self.filter.has_key(key.key) => {}
            Item::Key(key) if key.key == self.position_key.as_bytes() => {
                return Err(BaseError::Translate(TranslateError::NamesThePosition {
                    command: "a key of the base".to_owned(),
                    at,
                    key: self.position_key.clone(),
                }));
            }
            Item::Key(key) if key.fields_may_expire() => self.add_hash(key, at, out)?,
            Item::Key(key) => {
                let (time, dump) = (key.expires_at_ms.unwrap_or(0).to_string(), key.dump());
                let args: [&[u8]; 6] = [b"RESTORE", key.key, time.as_bytes(), &dump, b"ABSTTL", b"REPLACE"];
                out.push_back(self.deferred_effect(&args, key.db, at)?);
            }
        }
        Ok(())
    }

    /// Returns the effect for `args`, with its expiry times deferred.
    fn deferred_effect(&self, args: &[&[u8]], db: Db, at: Offset) -> Result<Effect, TranslateError> {
        let changed = deferred(args).map_err(|e| TranslateError::expiry(args[0], at, e))?;
        Ok(match changed {
            Some(args) => effect(&args.iter().map(AsRef::as_ref).collect::<Vec<_>>(), db),
            None => effect(args, db),
        })
    }

    /// Adds the commands that create a hash field by field.
    pub(crate) fn add_hash(
        &self,
        key: &KeyItem<'_>,
        at: Offset,
        out: &mut impl Extend<Effect>,
    ) -> Result<(), BaseError> {
        let mut fields = Fields::default();
        let mut parts = Vec::new();
        let parsed = key.each_field(|name, value, expires_at_ms| {
            if fields.is_full() {
                parts.push(std::mem::take(&mut fields));
            }
            fields.add(name, value, expires_at_ms);
        });
        parsed.map_err(|error| BaseError::Rdb { at, error })?;
        parts.push(fields);
        for Fields { pairs, times, .. } in parts {
            let mut args: Vec<&[u8]> = vec![b"HSET", key.key];
            args.extend(pairs.iter().map(Vec::as_slice));
            out.extend([effect(&args, key.db)]);
            for (name, expires_at_ms) in times {
                let time = expires_at_ms.to_string();
                let args: [&[u8]; 6] = [b"HPEXPIREAT", key.key, time.as_bytes(), b"FIELDS", b"1", &name];
                out.extend([self.deferred_effect(&args, key.db, at)?]);
            }
        }
        if let Some(expires_at_ms) = key.expires_at_ms {
            let time = expires_at_ms.to_string();
            let args: [&[u8]; 3] = [b"PEXPIREAT", key.key, time.as_bytes()];
            out.extend([self.deferred_effect(&args, key.db, at)?]);
        }
        Ok(())
    }
}

/// The hash fields for one command.
#[derive(Default)]
struct Fields {
    /// Alternating names and values.
    pairs: Vec<Vec<u8>>,
    bytes: usize,
    /// The expiring fields, with their expiry times in milliseconds since 1970.
    times: Vec<(Vec<u8>, i64)>,
}

impl Fields {
    fn is_full(&self) -> bool {
        self.pairs.len() >= 2 * FIELDS_AT_ONCE || self.bytes >= FIELD_BYTES_AT_ONCE
    }

    fn add(&mut self, name: &[u8], value: &[u8], expires_at_ms: Option<i64>) {
        self.bytes += name.len() + value.len();
        self.pairs.extend([name.to_vec(), value.to_vec()]);
        self.times.extend(expires_at_ms.map(|time| (name.to_vec(), time)));
    }
}

#[cfg(test)]
mod tests {
    use super::super::filter::Filter;
    use super::*;
    use redoubt_resp::stream::commands;
    use redoubt_types::{BaseName, Chain, ReplId, WallTime};

    /// A string that expires at 7, a hash whose field `a` expires at 1000, and a string in another database.
    const RDB: &[u8] = b"REDIS0012\xfe\x03\xfc\x07\0\0\0\0\0\0\0\0\x01k\x01v\
        \x18\x01h\xe8\x03\0\0\0\0\0\0\x02\x01\x01a\x011\0\x01b\x012\
        \xfe\x04\0\x05other\x01v\xff\0\0\0\0\0\0\0\0";

    fn base() -> Base {
        let mut reader = RdbReader::new();
        reader.feed(RDB).unwrap();
        let digest = reader.finish().unwrap().digest;
        Base {
            name: BaseName {
                at: Offset::new(90),
                checksum: 5,
            },
            replid: ReplId::from_random([7; 20]),
            chain: Chain::from_u64(3),
            groups: 1,
            db: Db::new(2),
            captured: WallTime::default(),
            bytes: RDB.len() as u64,
            rdb_version: 12,
            server: "redis 7.4.1".to_owned(),
            keys: 3,
            digest: digest.to_u128(),
        }
    }

    fn effects(filter: Filter, base: &Base) -> BaseEffects {
        let translator = Translator {
            position_key: "redoubt:position".to_owned(),
            filter,
            keys: Default::default(),
        };
        BaseEffects::new(translator, base)
    }

    /// Reads the RDB in pieces of `cut` bytes. Returns all commands, with their count and chain.
    fn all_commands(filter: Filter, cut: usize) -> (Vec<String>, Loading) {
        let (mut found, mut effects) = (Vec::new(), effects(filter, &base()));
        for piece in RDB.chunks(cut) {
            effects.push(piece).unwrap();
            while let Some(effect) = effects.next() {
                let command = commands(&effect.bytes).next().unwrap().unwrap();
                let words = command.args.iter().map(|arg| arg.escape_ascii().to_string());
                found.push(format!("{} {}", effect.db, words.collect::<Vec<_>>().join(" ")));
                effects.pop();
            }
        }
        let loaded = effects.loaded();
        assert_eq!(effects.end(), Ok(Place::of_base(&base())));
        (found, loaded)
    }

    #[test]
    fn a_base_becomes_commands_with_deferred_expiry_times() {
        let (found, loaded) = all_commands(Filter::default(), RDB.len());
        assert!(
            found[0].starts_with("3 RESTORE k 35000000000007 \\x00\\x01v\\x0c\\x00"),
            "{found:?}"
        );
        assert!(found[0].ends_with(" ABSTTL REPLACE"), "{found:?}");
        assert_eq!(
            found[1..3],
            ["3 HSET h a 1 b 2", "3 HPEXPIREAT h 35000000001000 FIELDS 1 a"]
        );
        assert!(found[3].starts_with("4 RESTORE other 0 "), "{found:?}");
        assert_eq!((found.len(), loaded.effects), (4, 4));
        for cut in [1, 7, 40] {
            assert_eq!(
                all_commands(Filter::default(), cut),
                (found.clone(), loaded),
                "cut at {cut}"
            );
        }
    }

    #[test]
    fn the_filter_applies_to_a_base() {
        let only_db = Filter {
            dbs: [Db::new(4)].into(),
            ..Filter::default()
        };
        assert_eq!(all_commands(only_db, 9).0.len(), 1);
        let only_prefix = Filter {
            prefixes: [b"h".to_vec()].into(),
            ..Filter::default()
        };
        assert_eq!(all_commands(only_prefix, 9).0.len(), 2);
    }

    #[test]
    fn a_truncated_or_mismatching_base_is_rejected() {
        let mut cut = effects(Filter::default(), &base());
        cut.push(&RDB[..RDB.len() - 1]).unwrap();
        assert!(matches!(cut.end(), Err(BaseError::Rdb { .. })));
        let other = Base { digest: 1, ..base() };
        let mut effects = effects(Filter::default(), &other);
        effects.push(RDB).unwrap();
        assert_eq!(effects.end(), Err(BaseError::OtherContent(Offset::new(90))));
    }
}
