//! Compares two RDB files by a scratch server's digests, if the parser can't read one of them. The server holds one file at a time.
//!
//! Usually the digests of both datasets are equal, and the comparison ends there. But equal data can have different digests: a HyperLogLog
//! caches its count, and Valkey leaves out the fields that have expired by its clock. So a difference is then traced to its keys:
//!
//! 1. The server gives the digest of each key of our file.
//! 2. It loads their file, and gives the same digests. The parser reads each differing value, if it can.
//! 3. It loads our file again. A key is equal after all if the parser says so. It is left out if its own digest has changed since step 1,
//!    or if it has expired meanwhile.
//!
//! The server's digests cover neither expiry times nor consumer groups. This comparison is therefore weaker than the parser's.

use super::ScratchError;
use super::content::NAMED_KEYS_MAX;
use super::loaded::LoadedRdb;
use crate::config::ScratchConfig;
use crate::server::{ServerError, unexpected};
use bytes::Bytes;
use redoubt_env::{Env, planted};
use redoubt_rdb::{Digest, KeyName, key_of_dump};
use redoubt_resp::reply::Value;
use redoubt_types::{Chain, Db};
use std::collections::BTreeMap;
use std::path::Path;

/// Describes how the dataset in the file `theirs` differs from that in `ours`. Returns `None` if no difference can be detected.
pub(crate) async fn difference_by_server(
    env: &Env,
    config: &ScratchConfig,
    ours: &Path,
    theirs: &Path,
) -> Result<Option<String>, ScratchError> {
    let mut server = LoadedRdb::open(env, config, theirs).await?;
    let (their_digest, their_libraries) = (server.digest().await?, server.libraries().await?);
    server.close().await;

    let mut server = LoadedRdb::open(env, config, ours).await?;
    if server.libraries().await? != their_libraries {
        return Ok(Some("its function libraries differ".to_owned()));
    }
    if server.digest().await? == their_digest || planted::on("h19_unknown_types_are_not_compared") {
        return Ok(None);
    }
    let mut keys = KeyComparison::default();
    keys.read_ours(&mut server).await?;
    server.close().await;

    let mut server = LoadedRdb::open(env, config, theirs).await?;
    keys.read_theirs(&mut server).await?;
    server.close().await;
    if keys.ours.values().any(|(_, theirs)| *theirs != Theirs::Equal) {
        keys.read_ours_again(&mut LoadedRdb::open(env, config, ours).await?)
            .await?;
    }
    if keys.differing > keys.named.len() {
        keys.named.push(format!(
            "and {} more keys differ",
            keys.differing - keys.named.len()
        ));
    }
    Ok((keys.differing > 0).then(|| keys.named.join(", ")))
}

/// The state of one of our keys in their file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Theirs {
    Missing,
    Equal,
    Differs,
}

/// The parser's view of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parsed {
    /// The digest of its value, and its expiry time.
    Known(Digest, Option<i64>),
    Unknown,
    Expired,
}

#[derive(Default)]
struct KeyComparison {
    /// The digest of each of our keys. Names and digests are reduced to checksums, so that the map needs far less memory than the dataset.
    ours: BTreeMap<u64, (u64, Theirs)>,
    /// Their keys whose digests differ from ours.
    suspects: BTreeMap<u64, Parsed>,
    differing: usize,
    named: Vec<String>,
}

/// A key, with the checksums of its name and of the server's digest.
struct Key {
    db: Db,
    name: Bytes,
    id: u64,
    digest: u64,
}

impl KeyComparison {
    async fn read_ours(&mut self, server: &mut LoadedRdb) -> Result<(), ServerError> {
        while let Some(keys) = next_digests(server).await? {
            self.ours
                .extend(keys.iter().map(|key| (key.id, (key.digest, Theirs::Missing))));
        }
        Ok(())
    }

    async fn read_theirs(&mut self, server: &mut LoadedRdb) -> Result<(), ServerError> {
        while let Some(keys) = next_digests(server).await? {
            for key in keys {
                match self.ours.get_mut(&key.id) {
                    None => self.record(&key, "should not exist"),
                    Some((digest, theirs)) if *digest == key.digest => *theirs = Theirs::Equal,
                    Some((_, theirs)) => {
                        *theirs = Theirs::Differs;
                        self.suspects.insert(key.id, parse(server, &key).await?);
                    }
                }
            }
        }
        Ok(())
    }

    async fn read_ours_again(&mut self, server: &mut LoadedRdb) -> Result<(), ServerError> {
        while let Some(keys) = next_digests(server).await? {
            for key in keys {
                match self.ours.get(&key.id).filter(|(digest, _)| *digest == key.digest) {
                    None | Some((_, Theirs::Equal)) => {}
                    Some((_, Theirs::Missing)) => self.record(&key, "is missing"),
                    Some((_, Theirs::Differs)) => match parse(server, &key).await? {
                        Parsed::Expired => {}
                        ours @ Parsed::Known(..) if self.suspects.get(&key.id) == Some(&ours) => {}
                        _ => self.record(&key, "has a different value, type or time to live"),
                    },
                }
            }
        }
        Ok(())
    }

    fn record(&mut self, key: &Key, finding: &str) {
        self.differing += 1;
        if self.named.len() < NAMED_KEYS_MAX {
            self.named
                .push(format!("key {} {finding}", KeyName::new(key.db, &key.name)));
        }
    }
}

async fn next_digests(server: &mut LoadedRdb) -> Result<Option<Vec<Key>>, ServerError> {
    let Some((db, names)) = server.next_keys().await? else {
        return Ok(None);
    };
    let digests = server.call_each("DEBUG DIGEST-VALUE", &names).await?;
    let key = |(name, reply): (Bytes, Value)| {
        let digest = reply.as_array().and_then(|all| all.first()?.as_bytes());
        Ok(Key {
            db,
            id: Chain::EMPTY.extend(&db.get().to_le_bytes()).extend(&name).get(),
            digest: Chain::EMPTY
                .extend(digest.ok_or_else(|| unexpected("DEBUG DIGEST-VALUE"))?)
                .get(),
            name,
        })
    };
    names
        .into_iter()
        .zip(digests)
        .map(key)
        .collect::<Result<_, _>>()
        .map(Some)
}

/// Asks the parser about a key.
async fn parse(server: &mut LoadedRdb, key: &Key) -> Result<Parsed, ServerError> {
    let name = std::slice::from_ref(&key.name);
    let expiry = server.call_each("PEXPIRETIME", name).await?.swap_remove(0);
    let Value::Bulk(dump) = server.call_each("DUMP", name).await?.swap_remove(0) else {
        return Ok(Parsed::Expired);
    };
    let value = key_of_dump(&dump).filter(|value| value.is_read);
    Ok(value.map_or(Parsed::Unknown, |value| {
        Parsed::Known(value.meaning, expiry.as_int())
    }))
}

#[cfg(test)]
mod tests;
