//! Finds the keys in which two datasets differ, without storing either dataset.
//!
//! A sketch has a fixed number of buckets, and each key falls into one of them. A key's name is split into *words* of 8 bytes. A bucket
//! holds the sum of its keys' digests. For each word position, the bucket also holds the sum of `digest * word` over its keys.
//!
//! Suppose that two datasets differ in only one key of a bucket. That key's digest is d in the first dataset and e in the second. The
//! digest sums then differ by d - e, and each word sum differs by `(d - e) * word`. Dividing by d - e, modulo 2^128, recovers the words,
//! and so the key's name.
//!
//! Example: both datasets have the same key `a`, and the digest of key `b` is 5 in one dataset and 7 in the other. Key `a` cancels out. The
//! differences are 5 - 7 and (5 - 7) · "b", and their quotient is "b".
//!
//! If several keys of one bucket differ, the quotient is invalid and none of those keys is reported. So if only a few keys differ, the
//! comparison usually reports all of them. If many keys differ, it reports only some.

use crate::KeySeen;
use crate::digest::Digest;
use crate::name::KeyName;
use redoubt_types::Db;
use std::fmt;

const BUCKETS: usize = 1024;
/// The number of 8-byte words per key: one for the database and the name's length, and eight for the beginning of the name.
const WORDS: usize = 1 + 8;
const NAME_BYTES_MAX: usize = (WORDS - 1) * 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Bucket {
    keys: u64,
    digests: u128,
    words: [u128; WORDS],
}

/// A fixed-size summary of a dataset. A comparison of two sketches yields the names of the keys that differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sketch(Vec<Bucket>);

impl Default for Sketch {
    fn default() -> Self {
        Sketch(vec![Bucket::default(); BUCKETS])
    }
}

/// A key in which two datasets differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Differing {
    /// The key.
    pub key: KeyName,
    /// The kind of difference.
    pub how: Difference,
}

/// How two datasets differ in a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Both have it, with a different value, type or time to live.
    Value,
    /// Only the first has it.
    Missing,
    /// Only the second has it.
    Extra,
}

impl fmt::Display for Differing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {} ", self.key)?;
        f.write_str(match self.how {
            Difference::Value => "has a different value, type or time to live",
            Difference::Missing => "is missing",
            Difference::Extra => "exists, but should not",
        })
    }
}

fn words(db: Db, name: &[u8]) -> [u64; WORDS] {
    let mut words = [0; WORDS];
    // No name is longer than 4 GiB.
    words[0] = u64::from(db.get()) << 32 | (name.len() as u64 & 0xffff_ffff);
    for (word, bytes) in words[1..].iter_mut().zip(name.chunks(8)) {
        let mut all = [0; 8];
        all[..bytes.len()].copy_from_slice(bytes);
        *word = u64::from_le_bytes(all);
    }
    words
}

/// Returns a key's bucket. The bucket depends only on `words`, so it can be computed again from a recovered key, even if the key's name was
/// cut short.
fn bucket(words: &[u64; WORDS]) -> usize {
    // The high bits of a product with an odd number depend on all bits of the other factor.
    let mix = |sum: u64, word: &u64| (sum.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (words.iter().fold(0, mix) >> (u64::BITS - BUCKETS.ilog2())) as usize
}

impl Sketch {
    /// Adds a key.
    pub fn add(&mut self, seen: &KeySeen<'_>) {
        self.add_key(seen.db, seen.key, seen.meaning);
    }

    fn add_key(&mut self, db: Db, name: &[u8], digest: Digest) {
        let words = words(db, name);
        let bucket = &mut self.0[bucket(&words)];
        let digest = digest.to_u128();
        bucket.keys += 1;
        bucket.digests = bucket.digests.wrapping_add(digest);
        for (sum, word) in bucket.words.iter_mut().zip(words) {
            *sum = sum.wrapping_add(digest.wrapping_mul(u128::from(word)));
        }
    }

    /// Returns up to `keys_max` keys in which `other` differs, and the number of buckets that differ.
    pub fn differing(&self, other: &Sketch, keys_max: usize) -> (Vec<Differing>, usize) {
        let pairs = || self.0.iter().zip(&other.0).enumerate();
        let found = pairs().filter_map(|(at, (own, their))| recover_differing_key(at, own, their));
        let buckets = pairs().filter(|(_, (own, their))| own != their).count();
        (found.take(keys_max).collect(), buckets)
    }
}

/// Returns the key in which two buckets differ, if they differ in exactly one.
fn recover_differing_key(at: usize, own: &Bucket, their: &Bucket) -> Option<Differing> {
    let how = match their.keys.wrapping_sub(own.keys).cast_signed() {
        0 => Difference::Value,
        -1 => Difference::Missing,
        1 => Difference::Extra,
        _ => return None,
    };
    let digests = their.digests.wrapping_sub(own.digests);
    if digests == 0 {
        return None;
    }
    // Only an odd number has an inverse modulo 2^128, so first remove the factors of two from the divisor. Each removed factor leaves one
    // bit of the quotient unknown.
    let twos = digests.trailing_zeros();
    let inverse = inverse(digests >> twos);
    let mut words = [0; WORDS];
    for (word, (own, their)) in words.iter_mut().zip(own.words.iter().zip(&their.words)) {
        let product = their.wrapping_sub(*own);
        if product.trailing_zeros() < twos {
            return None;
        }
        let quotient = (product >> twos).wrapping_mul(inverse) & (u128::MAX >> twos);
        *word = u64::try_from(quotient).ok()?;
    }
    if twos > 64 || bucket(&words) != at {
        return None;
    }
    let (db, bytes) = (Db::new((words[0] >> 32) as u32), words[0] & 0xffff_ffff);
    let name: Vec<u8> = words[1..].iter().flat_map(|word| word.to_le_bytes()).collect();
    let known = usize::try_from(bytes).map_or(NAME_BYTES_MAX, |n| n.min(NAME_BYTES_MAX));
    let key = KeyName::shortened(db, &name[..known], bytes);
    Some(Differing { key, how })
}

/// Returns the inverse of an odd number modulo 2^128. The first guess has three correct bits, and each step doubles the number of correct
/// bits.
fn inverse(odd: u128) -> u128 {
    (0..6).fold(odd, |x, _| {
        x.wrapping_mul(2_u128.wrapping_sub(odd.wrapping_mul(x)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::FieldHasher;
    use proptest::prelude::*;

    type Keys = std::collections::BTreeMap<(u32, Vec<u8>), u128>;

    fn sketch(keys: &Keys) -> Sketch {
        let mut sketch = Sketch::default();
        for ((db, name), value) in keys {
            sketch.add_key(Db::new(*db), name, Digest::from_bytes(value.to_be_bytes()));
        }
        sketch
    }

    proptest! {
        #[test]
        fn a_single_differing_key_is_always_named(
            mut keys in proptest::collection::btree_map((0..4_u32, proptest::collection::vec(any::<u8>(), 0..64)), any::<u128>(), 1..200),
            pick: proptest::sample::Index, other: u128,
        ) {
            let whole = sketch(&keys);
            let (key, value) = pick.get(&keys.clone().into_iter().collect::<Vec<_>>()).clone();
            let name = KeyName::new(Db::new(key.0), &key.1);
            // In practice, no digest ends in 64 zero bits.
            prop_assume!(value as u64 != 0 && value.wrapping_sub(other) as u64 != 0);
            keys.insert(key.clone(), other);
            let how = |a: &Sketch, b: &Sketch| {
                let (found, buckets) = a.differing(b, 10);
                assert_eq!(buckets, 1);
                assert_eq!(found[0].key, name);
                found[0].how
            };
            prop_assert_eq!(how(&whole, &sketch(&keys)), Difference::Value);
            keys.remove(&key);
            prop_assert_eq!(how(&whole, &sketch(&keys)), Difference::Missing);
            prop_assert_eq!(how(&sketch(&keys), &whole), Difference::Extra);
        }
    }

    #[test]
    fn with_many_differences_only_differing_keys_are_named() {
        let value = |n: u32| {
            let mut hasher = FieldHasher::new(b't');
            hasher.number(n.into());
            u128::from_be_bytes(hasher.finish().to_bytes())
        };
        let keys = |changed: u32| -> Keys {
            let key = |n| (0, format!("key:{n}").into_bytes());
            let entry = |n| (key(n), value(n + if n < changed { 1 << 20 } else { 0 }));
            (0..20_000).map(entry).collect()
        };
        let equal = sketch(&keys(0)).differing(&sketch(&keys(0)), 10);
        assert_eq!(equal, (Vec::new(), 0));
        for differ in [1, 10, 1000] {
            let (found, buckets) = sketch(&keys(0)).differing(&sketch(&keys(differ)), usize::MAX);
            assert!(!found.is_empty() && found.len() <= buckets && buckets <= differ as usize);
            for one in found {
                let name = one.key.to_string();
                let n: u32 = name.split(['"', ':']).nth(2).unwrap().parse().unwrap();
                assert!(n < differ && one.how == Difference::Value, "{name}");
            }
        }
    }

    #[test]
    fn a_long_name_is_reported_by_its_beginning() {
        let long = "long ".repeat(100).into_bytes();
        let one = Keys::from([((7, long.clone()), 5)]);
        let (found, _) = sketch(&one).differing(&sketch(&Keys::new()), 1);
        let text = found[0].to_string();
        assert!(text.starts_with("key \"long long "), "{text}");
        assert!(text.contains("(500 bytes) of database 7 is missing"), "{text}");
    }
}
