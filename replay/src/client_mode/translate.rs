//! Turns a transaction of the stream into commands for the target.
//!
//! This module decides which commands are sent, and in which database. It is pure. It also *defers* expiry times: it moves them far into
//! the future, so that the target expires nothing by its own clock.
//!
//! The replay stores its position in the stream in a key in database 0 of the target. This module protects that key:
//!
//! - FLUSHALL and FLUSHDB need no special handling, because every batch of commands for the target ends by writing the key again.
//! - A SWAPDB of database 0 moves the key to another database, where the master has no such key. So a DEL of the moved key follows the
//!   SWAPDB in the same batch.
//! - If a command in the stream has the key's name as an argument, the command refers to a user's key with the same name. The replay stops
//!   before that command, because one of the two keys must be renamed.

mod master_only;
mod restored_hash;

use super::base::BaseError;
use super::expiry::{ExpiryError, deferred};
use super::filter::Filter;
use super::filter::partial::{Narrowed, narrowed};
use super::transactions::Transaction;
use bytes::Bytes;
use master_only::as_client_command;
use redoubt_rdb::{Item, RdbReader};
use redoubt_resp::command_table::CommandTable;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_resp::stream::{Command, commands, encoded};
use redoubt_types::{Db, Offset};
use restored_hash::restored_hash_rdb;
use std::borrow::Cow;

/// The database of the position's key.
pub(crate) const POSITION_DB: Db = Db::new(0);
/// The most bytes of a command's name that a message shows.
const NAME_BYTES_MAX: usize = 32;

/// One command for the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Effect {
    /// Its name, for messages.
    pub(crate) name: String,
    /// The database in which it must be executed.
    pub(crate) db: Db,
    /// The encoded command.
    pub(crate) bytes: Bytes,
}

/// Why a transaction can't be applied to the target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TranslateError {
    /// A command has the name of the position's key as an argument.
    #[error(
        "{command} before offset {at} uses {key:?}, which is the target's position key: rename that key on the target, and pass \
         --position-key NEWNAME"
    )]
    NamesThePosition {
        /// The command's name.
        command: String,
        /// The end of the transaction.
        at: Offset,
        /// The position's key.
        key: String,
    },
    /// A command moves keys between an included and an excluded database.
    #[error(
        "{command} before offset {at} moves keys between two databases, but --only-db excludes one of them"
    )]
    AcrossTheFilter {
        /// The command's name.
        command: String,
        /// The end of the transaction.
        at: Offset,
    },
    /// An included key's new value depends on an excluded key.
    #[error(
        "{command} before offset {at} writes a key inside --only-prefix, but reads a key outside it, which the target \
         lacks. Include both keys, or run `redoubt compact` and start again with an empty server"
    )]
    DependsOnWhatIsOut {
        /// The command's name.
        command: String,
        /// The end of the transaction.
        at: Offset,
    },
    /// The target does not say which arguments of a command are keys.
    #[error(
        "{command} before offset {at} can't be applied with --only-prefix: the target's COMMAND reply does not say which \
         arguments are keys"
    )]
    UnknownKeys {
        /// The command's name.
        command: String,
        /// The end of the transaction.
        at: Offset,
    },
    /// A command's expiry times can't be deferred.
    #[error("{command} before offset {at} can't be applied: {why}")]
    Expiry {
        /// The command's name.
        command: String,
        /// The end of the transaction.
        at: Offset,
        /// The reason.
        why: String,
    },
    /// A command's arguments are malformed.
    #[error("the journal's {command} before offset {at} has malformed arguments, so it can't be applied")]
    Unreadable {
        /// The command's name.
        command: String,
        /// The end of the transaction.
        at: Offset,
    },
}

impl TranslateError {
    /// Creates the error for a `command` whose expiry times can't be deferred. Its transaction ends at `at`.
    pub(crate) fn expiry(command: &[u8], at: Offset, why: ExpiryError) -> Self {
        TranslateError::Expiry {
            command: display_name(command),
            at,
            why: why.to_string(),
        }
    }

    fn unreadable(command: &str, at: Offset) -> Self {
        let command = command.to_owned();
        TranslateError::Unreadable { command, at }
    }
}

/// Turns the stream's transactions and a base's items into commands for the target.
#[derive(Clone, Debug)]
pub(crate) struct Translator {
    pub(crate) position_key: String,
    pub(crate) filter: Filter,
    /// The target's key specifications. They are requested only if the filter has key prefixes.
    pub(crate) keys: CommandTable,
}

/// Returns a command's name for messages, escaped and shortened. Messages never show a key or a value.
fn display_name(name: &[u8]) -> String {
    let cut = &name[..name.len().min(NAME_BYTES_MAX)];
    cut.escape_ascii().to_string().to_ascii_uppercase()
}

impl Translator {
    /// Returns the commands that apply `transaction` to the target, in order.
    ///
    /// # Errors
    /// When a command can't be translated. No part of this transaction or any later one may then be applied.
    pub(crate) fn translate_transaction(
        &self,
        transaction: &Transaction,
    ) -> Result<Vec<Effect>, TranslateError> {
        let mut effects = Vec::new();
        let mut db = transaction.db;
        for command in commands(&transaction.bytes) {
            let at = transaction.end.offset;
            // The splitter has already checked these commands, so an error here is a bug. Return it anyway.
            let command = command.map_err(|_| TranslateError::unreadable("a command", at))?;
            if command.is("SELECT") {
                db = parse_db(&command, 1, at)?;
                continue;
            }
            let is_skipped =
                Facts::of_name(command.name()).has(Fact::Framing) || self.filter.skips(command.name());
            if !is_skipped {
                self.translate_command(&command, db, at, &mut effects)?;
            }
        }
        Ok(effects)
    }

    fn translate_command(
        &self,
        command: &Command<'_>,
        db: Db,
        at: Offset,
        out: &mut Vec<Effect>,
    ) -> Result<(), TranslateError> {
        let across_filter_error = || TranslateError::AcrossTheFilter {
            command: display_name(command.name()),
            at,
        };
        if command.is("SWAPDB") {
            let (first, other) = (parse_db(command, 1, at)?, parse_db(command, 2, at)?);
            match (self.filter.has_db(first), self.filter.has_db(other)) {
                (true, true) => self.swap(command, db, first, other, out),
                (false, false) => {}
                _ => return Err(across_filter_error()),
            }
            return Ok(());
        }
        if command.is("FLUSHALL") && !self.filter.dbs.is_empty() {
            let mut args = command.args.clone();
            args[0] = b"FLUSHDB";
            let flushes = self.filter.dbs.iter().map(|db| effect(&args, *db));
            out.extend(flushes);
            return Ok(());
        }
        // Function libraries belong to no database, so the database filter does not apply to them.
        let source_included = command.is("FUNCTION") || command.is("FLUSHALL") || self.filter.has_db(db);
        let destination_included =
            destination_db(command, at)?.map_or(source_included, |to| self.filter.has_db(to));
        if !source_included && !destination_included {
            return Ok(());
        }
        let narrowed = self.narrowed(command, at)?;
        let args: Cow<'_, [&[u8]]> = match &narrowed {
            Narrowed::Whole => Cow::Borrowed(&command.args),
            Narrowed::Replacement(args) => Cow::Owned(args.iter().map(AsRef::as_ref).collect()),
            Narrowed::Nothing => return Ok(()),
        };
        if source_included != destination_included {
            return Err(across_filter_error());
        }
        if args[1..].contains(&self.position_key.as_bytes()) {
            return Err(TranslateError::NamesThePosition {
                command: display_name(command.name()),
                at,
                key: self.position_key.clone(),
            });
        }
        if let Some(rdb) = restored_hash_rdb(&args, db) {
            // Delete the key first. The master accepted the RESTORE, so the key was either absent or replaced, and none of its old content
            // may remain.
            out.push(effect(&[b"DEL", args[1]], db));
            return self.split_hash(&rdb, at, out);
        }
        let changed = deferred(&args).map_err(|e| TranslateError::expiry(command.name(), at, e))?;
        out.push(match (changed, as_client_command(&args)) {
            (Some(args), _) => effect(&args.iter().map(AsRef::as_ref).collect::<Vec<_>>(), db),
            (None, Some(args)) => effect(&args, db),
            (None, None) if narrowed == Narrowed::Whole => Effect {
                name: display_name(command.name()),
                db,
                bytes: Bytes::copy_from_slice(command.raw),
            },
            (None, None) => effect(&args, db),
        });
        Ok(())
    }

    /// Adds the commands that create the hash in `rdb` field by field. The RESTORE itself can't be sent, because the fields' expiry times
    /// must be deferred. Those times are inside the serialized value, which the replay does not edit.
    fn split_hash(&self, rdb: &[u8], at: Offset, out: &mut Vec<Effect>) -> Result<(), TranslateError> {
        let unreadable = || TranslateError::unreadable("RESTORE", at);
        let (mut reader, mut result) = (RdbReader::new(), Err(BaseError::Translate(unreadable())));
        let read = reader.feed_items(rdb, |item| {
            if let Item::Key(key) = item {
                result = self.add_hash(&key, at, &mut *out);
            }
        });
        match (read, result) {
            (Ok(()), Ok(())) => Ok(()),
            (Ok(()), Err(BaseError::Translate(error))) => Err(error),
            _ => Err(unreadable()),
        }
    }

    /// Returns `command` without the keys that the filter excludes.
    fn narrowed<'a>(&self, command: &Command<'a>, at: Offset) -> Result<Narrowed<'a>, TranslateError> {
        if self.filter.prefixes.is_empty() {
            return Ok(Narrowed::Whole);
        }
        let name = || display_name(command.name());
        let keys = self.keys.keys_of(&command.args);
        let keys = keys.ok_or_else(|| TranslateError::UnknownKeys { command: name(), at })?;
        let narrowed = narrowed(&command.args, &keys, |key| self.filter.has_key(key));
        narrowed.map_err(|_| TranslateError::DependsOnWhatIsOut { command: name(), at })
    }

    fn swap(&self, command: &Command<'_>, db: Db, first: Db, other: Db, out: &mut Vec<Effect>) {
        out.push(effect(&command.args, db));
        if first != other
            && let (POSITION_DB, to) | (to, POSITION_DB) = (first, other)
        {
            out.push(effect(&[b"DEL", self.position_key.as_bytes()], to));
        }
    }
}

/// Encodes the command `args` as an effect in `db`.
pub(crate) fn effect(args: &[&[u8]], db: Db) -> Effect {
    Effect {
        name: display_name(args.first().copied().unwrap_or_default()),
        db,
        bytes: encoded(args),
    }
}

fn parse_db(command: &Command<'_>, index: usize, at: Offset) -> Result<Db, TranslateError> {
    let text = command.args.get(index).and_then(|a| std::str::from_utf8(a).ok());
    text.and_then(|t| t.parse().ok().map(Db::new))
        .ok_or_else(|| TranslateError::unreadable(&display_name(command.name()), at))
}

/// Returns the destination database of `MOVE key db` or `COPY source destination … DB db …`.
fn destination_db(command: &Command<'_>, at: Offset) -> Result<Option<Db>, TranslateError> {
    if command.is("MOVE") {
        return parse_db(command, 2, at).map(Some);
    }
    if command.is("COPY") {
        let mut options = command.args.iter().skip(3);
        let option = options.position(|a| a.eq_ignore_ascii_case(b"DB"));
        return option.map(|n| parse_db(command, n + 4, at)).transpose();
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::super::position::Place;
    use super::*;
    use crate::client_mode::transactions::{Transaction, TransactionSplitter};
    use bytes::BytesMut;
    use redoubt_resp::stream::encode_command;
    use redoubt_types::{Chain, WallTime};

    const KEY: &str = "redoubt:position";

    fn words(effect: &Effect) -> String {
        let command = commands(&effect.bytes).next().unwrap().unwrap();
        String::from_utf8(command.args.join(&b' ')).unwrap()
    }

    /// Translates `stream`, and returns each effect as `db command`.
    fn translate(filter: Filter, stream: &[&str]) -> Result<Vec<String>, TranslateError> {
        let mut bytes = BytesMut::new();
        for command in stream {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            encode_command(&args, &mut bytes);
        }
        let bytes = bytes.freeze();
        let mut splitter = TransactionSplitter::new(Place::default());
        let (chain, captured) = (Chain::EMPTY.extend(&bytes), WallTime::default());
        splitter.push(Offset::ZERO, &bytes, chain, captured).unwrap();
        let translator = Translator {
            position_key: KEY.to_owned(),
            filter,
            keys: super::super::sample_commands::keys(),
        };
        let mut all = Vec::new();
        while let Some(transaction) = splitter.next() {
            for effect in translator.translate_transaction(transaction)? {
                all.push(format!("{} {}", effect.db, words(&effect)));
            }
            splitter.pop();
        }
        Ok(all)
    }

    fn only(dbs: &[u32]) -> Filter {
        Filter {
            dbs: dbs.iter().copied().map(Db::new).collect(),
            ..Filter::default()
        }
    }

    #[test]
    fn select_is_tracked_and_commands_without_effect_are_dropped() {
        let stream = [
            "PING",
            "SELECT 2",
            "SET k v",
            "REPLCONF GETACK *",
            "PUBLISH c m",
            "SPUBLISH c m",
        ];
        assert_eq!(translate(Filter::default(), &stream).unwrap(), ["2 SET k v"]);
        let stream = [
            "SET a 1", "MULTI", "INCR a", "SELECT 3", "INCR b", "EXEC", "INCR c",
        ];
        let all = ["0 SET a 1", "0 INCR a", "3 INCR b", "3 INCR c"];
        assert_eq!(translate(Filter::default(), &stream).unwrap(), all);
        let publish = Filter {
            publish: true,
            ..Filter::default()
        };
        assert_eq!(translate(publish, &["PUBLISH c m"]).unwrap(), ["0 PUBLISH c m"]);
    }

    #[test]
    fn a_copy_of_the_position_that_swapdb_carries_away_is_removed() {
        let all = translate(
            Filter::default(),
            &["SWAPDB 0 3", "SWAPDB 4 0", "SWAPDB 1 2", "SWAPDB 0 0"],
        )
        .unwrap();
        let expected = [
            "0 SWAPDB 0 3",
            "3 DEL redoubt:position",
            "0 SWAPDB 4 0",
            "4 DEL redoubt:position",
            "0 SWAPDB 1 2",
            "0 SWAPDB 0 0",
        ];
        assert_eq!(all, expected);
    }

    #[test]
    fn a_command_that_names_the_position_key_is_refused() {
        for command in [
            "SET redoubt:position 1",
            "RENAME a redoubt:position",
            "DEL a redoubt:position",
            "MOVE redoubt:position 1",
        ] {
            let refused = translate(Filter::default(), &["SET a 1", command]);
            assert!(
                matches!(refused, Err(TranslateError::NamesThePosition { .. })),
                "{command}: {refused:?}"
            );
        }
    }

    #[test]
    fn the_filter_excludes_databases() {
        let stream = [
            "SET a 1",
            "SELECT 1",
            "SET b 1",
            "COPY b c",
            "SELECT 0",
            "FLUSHALL ASYNC",
            "FUNCTION FLUSH",
            "SWAPDB 0 2",
        ];
        let all = translate(only(&[1, 3]), &stream).unwrap();
        let expected = [
            "1 SET b 1",
            "1 COPY b c",
            "1 FLUSHDB ASYNC",
            "3 FLUSHDB ASYNC",
            "0 FUNCTION FLUSH",
        ];
        assert_eq!(all, expected);
        for command in ["MOVE a 1", "COPY a b DB 3", "SWAPDB 0 1", "copy a b replace db 1"] {
            let refused = translate(only(&[1, 3]), &[command]);
            assert!(
                matches!(refused, Err(TranslateError::AcrossTheFilter { .. })),
                "{command}: {refused:?}"
            );
        }
        assert_eq!(
            translate(only(&[1, 3]), &["SELECT 1", "MOVE a 3"]).unwrap(),
            ["1 MOVE a 3"]
        );
    }

    #[test]
    fn the_filter_excludes_keys() {
        let filter = Filter {
            dbs: [Db::new(0)].into(),
            prefixes: [b"in".to_vec()].into(),
            ..Filter::default()
        };
        let stream = [
            "SET in1 v PXAT 7",
            "SET redoubt:position v",
            "DEL in1 out",
            "COPY out other DB 3",
            "FLUSHALL",
            "SWAPDB 0 0",
        ];
        let all = translate(filter.clone(), &stream).unwrap();
        let expected = [
            "0 SET in1 v PXAT 35000000000007",
            "0 DEL in1",
            "0 FLUSHDB",
            "0 SWAPDB 0 0",
        ];
        assert_eq!(all, expected);
        let refused = translate(filter.clone(), &["RENAME out in1"]);
        assert!(
            matches!(refused, Err(TranslateError::DependsOnWhatIsOut { .. })),
            "{refused:?}"
        );
        let refused = translate(filter, &["NEW.COMMAND in1"]);
        assert!(
            matches!(refused, Err(TranslateError::UnknownKeys { .. })),
            "{refused:?}"
        );
    }

    #[test]
    fn h20_a_restored_hash_whose_fields_expire_is_given_field_by_field() {
        // Redis 7.4 stores the earliest expiry time first. For each field, it then stores `expiry - earliest + 1`, or 0 if the field does
        // not expire.
        let dump = b"\x18\xe8\x03\0\0\0\0\0\0\x02\x01\x01a\x011\0\x01b\x012\x0c\0checksum";
        let transaction = |args: &[&[u8]]| {
            let mut bytes = BytesMut::new();
            encode_command(args, &mut bytes);
            Transaction {
                bytes: bytes.freeze(),
                db: Db::new(300),
                end: Place::default(),
                captured: WallTime::default(),
            }
        };
        let translator = Translator {
            position_key: KEY.to_owned(),
            filter: Filter::default(),
            keys: CommandTable::default(),
        };
        let restore: [&[u8]; 6] = [b"RESTORE", b"h", b"7", dump, b"ABSTTL", b"REPLACE"];
        let effects = translator.translate_transaction(&transaction(&restore)).unwrap();
        assert_eq!(
            effects.iter().map(words).collect::<Vec<_>>(),
            [
                "DEL h",
                "HSET h a 1 b 2",
                "HPEXPIREAT h 35000000001000 FIELDS 1 a",
                "PEXPIREAT h 35000000000007"
            ]
        );
        assert!(effects.iter().all(|effect| effect.db == Db::new(300)));
        let refused = translator.translate_transaction(&transaction(&restore[..4]));
        assert!(
            matches!(refused, Err(TranslateError::Expiry { .. })),
            "{refused:?}"
        );
        let cut: [&[u8]; 4] = [b"RESTORE", b"h", b"0", &dump[..16]];
        let refused = translator.translate_transaction(&transaction(&cut));
        assert!(
            matches!(refused, Err(TranslateError::Unreadable { .. })),
            "{refused:?}"
        );
    }

    #[test]
    fn the_filter_excludes_commands() {
        let filter = Filter {
            commands: [b"flushall".to_vec()].into(),
            ..Filter::default()
        };
        assert_eq!(translate(filter, &["FlushAll", "DEL a"]).unwrap(), ["0 DEL a"]);
    }
}
