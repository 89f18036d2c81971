//! Reads small values that are packed into one string.

use super::digests::{ValueDigests, score_bits, unordered_digest};
use super::tag;
use crate::digest::{Digest, FieldHasher, UnorderedSum};
use crate::error::Fault;
use crate::intset;
use crate::lexer::{Input, Lexer, Parsed};
use crate::listpack::{Item, Items, Listpack};
use crate::ziplist::Ziplist;
use crate::zipmap;

/// The type and encoding of the string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PackedEncoding {
    ListZiplist,
    SetIntset,
    SetListpack,
    ZsetZiplist,
    ZsetListpack,
    HashZipmap,
    HashZiplist,
    HashListpack,
    /// A hash in which each element has a field, a value and an expiry time (0 means no expiry). If `has_earliest` is true, the RDB stores
    /// the earliest expiry time before the string. The reader skips that time, because one of the elements contains it too, and then
    /// clears the flag.
    HashListpackTimes {
        has_earliest: bool,
    },
}

impl PackedEncoding {
    /// Continues reading. Returns the digests once the value has ended.
    pub(super) fn advance(&mut self, lexer: &mut Lexer, input: &mut Input<'_>) -> Parsed<ValueDigests> {
        if let PackedEncoding::HashListpackTimes { has_earliest } = self
            && *has_earliest
        {
            lexer.millis(input)?;
            *has_earliest = false;
        }
        let bytes = lexer.whole_string(input)?;
        let digest = match self {
            PackedEncoding::ListZiplist => list(Ziplist::open(bytes)?),
            PackedEncoding::SetIntset => {
                intset::members(bytes).and_then(|all| set(all.map(|n| Ok(Item::Number(n)))))
            }
            PackedEncoding::SetListpack => set(Listpack::open(bytes)?),
            PackedEncoding::ZsetZiplist => zset(Ziplist::open(bytes)?),
            PackedEncoding::ZsetListpack => zset(Listpack::open(bytes)?),
            PackedEncoding::HashZipmap => hash(zipmap::elements(bytes)?, false),
            PackedEncoding::HashZiplist => hash(Ziplist::open(bytes)?, false),
            PackedEncoding::HashListpack => hash(Listpack::open(bytes)?, false),
            PackedEncoding::HashListpackTimes { .. } => hash(Listpack::open(bytes)?, true),
        };
        match digest {
            Ok(digest) => Ok(digest.into()),
            Err(Fault::Inconsistent(_)) => {
                let mut hasher = FieldHasher::new(tag::UNREAD);
                hasher.str(bytes);
                Ok(ValueDigests::new(hasher.finish(), None))
            }
            Err(fault) => Err(fault),
        }
    }
}

const HALF_ELEMENT: Fault = Fault::Inconsistent("a packed value has an incomplete element");

fn list<'a>(items: impl Items<'a>) -> Result<Digest, Fault> {
    let (mut hasher, mut count) = (FieldHasher::new(tag::LIST), 0);
    for item in items {
        item?.write_to(&mut hasher);
        count += 1;
    }
    if count == 0 {
        return Err(Fault::Empty);
    }
    hasher.number(count);
    Ok(hasher.finish())
}

fn set<'a>(items: impl Items<'a>) -> Result<Digest, Fault> {
    unordered(items, tag::MEMBER, |_, _| Ok(()))
}

fn zset<'a>(items: impl Items<'a>) -> Result<Digest, Fault> {
    unordered(items, tag::SCORED, |items, hasher| {
        let score = items.next().ok_or(HALF_ELEMENT)??.score();
        let score = score.ok_or(Fault::Inconsistent("a sorted set's score is not a number"))?;
        hasher.number(score_bits(score));
        Ok(())
    })
}

fn hash<'a>(items: impl Items<'a>, has_expiries: bool) -> Result<Digest, Fault> {
    unordered(items, tag::FIELD, |items, hasher| {
        items.next().ok_or(HALF_ELEMENT)??.write_to(hasher);
        let mut time_ms = None;
        if has_expiries {
            let written = items.next().ok_or(HALF_ELEMENT)??.number();
            let written = written.ok_or(Fault::Inconsistent("a hash field's expiry time is not a number"))?;
            time_ms = (written != 0).then_some(written);
        }
        hasher.time(time_ms);
        Ok(())
    })
}

/// Returns the digest of unordered elements. Each begins with its name, and `hash_rest` hashes the items that follow the name.
fn unordered<'a, I: Items<'a>>(
    mut items: I,
    tag: u8,
    hash_rest: impl Fn(&mut I, &mut FieldHasher) -> Result<(), Fault>,
) -> Result<Digest, Fault> {
    let mut parts = UnorderedSum::default();
    while let Some(name) = items.next() {
        let mut hasher = FieldHasher::new(tag);
        name?.write_to(&mut hasher);
        hash_rest(&mut items, &mut hasher)?;
        parts.add(hasher.finish());
    }
    if parts.count == 0 {
        return Err(Fault::Empty);
    }
    Ok(unordered_digest(&parts))
}
