//! Holds the store's content at one offset, and encodes it for the stream and for bases. This module is pure.

use crate::{Change, Entries, StoreError, rdb};
use bytes::{Bytes, BytesMut};
use redoubt_rdb::{RdbError, RdbReader, strings_rdb};
use redoubt_resp::stream::{commands, encode_command};
use redoubt_types::{Base, BaseChecksum, BaseName, Chain, Db, Offset, ReplId, WallTime};

/// The prefix of the store's internal keys. Callers never see them.
pub(crate) const RESERVED_PREFIX: &str = "redoubt-store:";
const FORMAT_KEY: &str = "redoubt-store:format";
const EPOCH_KEY: &str = "redoubt-store:epoch";
const FORMAT: &str = "1";

/// The author's name in the manifest of a base.
pub(crate) const AUTHOR: &str = "redoubt-operator";

/// The store's content at a boundary between two transactions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Image {
    pub(crate) entries: Entries,
    reserved: Entries,
    pub(crate) offset: Offset,
    pub(crate) chain: Chain,
    transactions: u64,
    written_at: WallTime,
}

impl Image {
    pub(crate) fn from_base(base: &Base, file: &[u8]) -> Result<Image, StoreError> {
        let mut image = Image {
            offset: base.at(),
            chain: base.chain,
            transactions: base.groups,
            written_at: base.captured,
            ..Image::default()
        };
        let entries = rdb::decode(file)
            .ok_or_else(|| foreign_data_error("its base holds values other than strings"))?;
        let changes = entries.into_iter().map(|(key, value)| (key, Some(value)));
        image.apply_changes(changes.collect())?;
        Ok(image)
    }

    /// The manifest and the RDB file of a base at this offset.
    pub(crate) fn to_base(&self, replid: ReplId) -> Result<(Base, Bytes), RdbError> {
        let file = strings_rdb(self.reserved.iter().chain(&self.entries));
        let mut reader = RdbReader::new();
        reader.feed(&file)?;
        let summary = reader.finish()?;
        let base = Base {
            name: BaseName {
                at: self.offset,
                checksum: BaseChecksum::default().extend(&file).get(),
            },
            replid,
            chain: self.chain,
            groups: self.transactions,
            db: Db::default(),
            captured: self.written_at,
            bytes: summary.bytes,
            rdb_version: summary.version,
            server: AUTHOR.to_owned(),
            keys: summary.keys,
            digest: summary.digest.to_u128(),
        };
        Ok((base, file.into()))
    }

    /// Applies the stream's next transaction. An error changes nothing.
    pub(crate) fn apply(&mut self, transaction: &[u8], written_at: WallTime) -> Result<(), StoreError> {
        self.apply_changes(
            decode(transaction)
                .ok_or_else(|| foreign_data_error("it has commands that an operator never writes"))?,
        )?;
        self.offset = self.offset.advance(transaction.len() as u64);
        self.chain = self.chain.extend(transaction);
        self.transactions += 1;
        self.written_at = self.written_at.max(written_at);
        Ok(())
    }

    /// Returns the epoch for a new lease holder, and the first changes that the holder must commit.
    ///
    /// The operator sends this epoch in a token with each action, and a site refuses a token that is lower than one it has seen. So the
    /// epoch must never go back. The journal's own epoch can't be used, because it starts at 1 again if the journal is lost. Instead, the
    /// epoch is `max(now in milliseconds, previous epoch + 1)`.
    pub(crate) fn next_epoch(&self, now: WallTime) -> (u64, Vec<Change>) {
        let previous = self.reserved.get(EPOCH_KEY).and_then(|epoch| epoch.parse().ok());
        let epoch = now.ms().max(previous.unwrap_or(0u64).saturating_add(1));
        let changes = vec![
            (FORMAT_KEY.to_owned(), Some(FORMAT.to_owned())),
            (EPOCH_KEY.to_owned(), Some(epoch.to_string())),
        ];
        (epoch, changes)
    }

    fn apply_changes(&mut self, changes: Vec<Change>) -> Result<(), StoreError> {
        let changed = changes.iter().rfind(|(key, _)| key == FORMAT_KEY);
        match changed.map_or(self.reserved.get(FORMAT_KEY), |(_, format)| format.as_ref()) {
            Some(format) if format == FORMAT => {}
            Some(format) => return Err(StoreError::Format(format.clone())),
            None => return Err(foreign_data_error(&format!("it lacks the key {FORMAT_KEY}"))),
        }
        for (key, value) in changes {
            let map = match key.starts_with(RESERVED_PREFIX) {
                true => &mut self.reserved,
                false => &mut self.entries,
            };
            match value {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        Ok(())
    }
}

pub(crate) fn foreign_data_error(why: &str) -> StoreError {
    StoreError::Foreign(why.to_owned())
}

/// The transaction that makes these changes.
pub(crate) fn encode(changes: &[Change]) -> Bytes {
    let mut out = BytesMut::new();
    encode_command(&[b"MULTI"], &mut out);
    for (key, value) in changes {
        match value {
            Some(value) => encode_command(&[b"SET", key.as_bytes(), value.as_bytes()], &mut out),
            None => encode_command(&[b"DEL", key.as_bytes()], &mut out),
        }
    }
    encode_command(&[b"EXEC"], &mut out);
    out.freeze()
}

fn decode(transaction: &[u8]) -> Option<Vec<Change>> {
    let commands: Vec<_> = commands(transaction).collect::<Result<_, _>>().ok()?;
    let body = match &commands[..] {
        [first, body @ .., last] if first.is("MULTI") && last.is("EXEC") => body,
        _ => return None,
    };
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    let changes = body.iter().map(|command| match command.args[..] {
        [b"SET", key, value] => Some((text(key)?, Some(text(value)?))),
        [b"DEL", key] => Some((text(key)?, None)),
        _ => None,
    });
    changes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, option, prelude::*};

    const NOW: WallTime = WallTime::from_ms(1000);

    fn initialized_image() -> Image {
        let mut image = Image::default();
        image.apply(&encode(&image.next_epoch(NOW).1), NOW).unwrap();
        image
    }

    #[test]
    fn the_epoch_rises_even_if_the_clock_goes_back() {
        for (now, epoch) in [(0, 1001), (1000, 1001), (5000, 5000)] {
            assert_eq!(initialized_image().next_epoch(WallTime::from_ms(now)).0, epoch);
        }
    }

    #[test]
    fn a_refused_transaction_changes_nothing() {
        let mut image = initialized_image();
        let later = encode(&[
            ("a".into(), Some("b".into())),
            (FORMAT_KEY.into(), Some("2".into())),
        ]);
        assert_eq!(image.apply(&later, NOW), Err(StoreError::Format("2".into())));
        let applied = image.apply(b"*1\r\n$4\r\nPING\r\n", NOW);
        assert!(matches!(applied, Err(StoreError::Foreign(_))));
        assert_eq!(image, initialized_image());
    }

    #[test]
    fn the_first_transaction_must_name_the_format() {
        let applied = Image::default().apply(&encode(&[("a".into(), Some("b".into()))]), NOW);
        assert!(matches!(applied, Err(StoreError::Foreign(_))));
    }

    proptest! {
        #[test]
        fn a_base_equals_the_stream_before_it(commits in vec(vec(("[ab\r\n]{0,2}", option::of(".{0,80}")), 0..4), 0..6)) {
            let (mut image, mut expected) = (initialized_image(), Entries::new());
            for changes in commits {
                image.apply(&encode(&changes), NOW).unwrap();
                for (key, value) in changes {
                    expected.remove(&key);
                    expected.extend(value.map(|value| (key, value)));
                }
            }
            prop_assert_eq!(&image.entries, &expected);
            let (base, file) = image.to_base(ReplId::from_random([7; 20])).unwrap();
            prop_assert_eq!(Image::from_base(&base, &file).unwrap(), image);
        }
    }
}
