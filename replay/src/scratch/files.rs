//! Works on stored RDB files: finds the keys in which two differ, corrects the selected database of one, and copies some of its keys.

use super::content::{ContentError, RdbContent, on_thread, read_blocking, read_keys};
use crate::config::RDB_READ_BYTES;
use redoubt_env::Env;
use redoubt_env::files::{Mode, remove_if_present};
use redoubt_rdb::{Digest, Item, KeyName, KeySeen, RdbReader, RdbWriter};
use redoubt_types::Db;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

/// The first pass sums the keys' digests in this many buckets.
const BUCKETS: usize = 1 << 18;
/// The second pass holds the keys of at most this many differing buckets, which is 1.6 % of all keys.
const COMPARED_BUCKETS_MAX: usize = 1 << 12;
/// The end marker and the checksum of an RDB.
const END_BYTES: u64 = 9;

fn bucket_of(key: &KeySeen<'_>) -> usize {
    let mut hasher = DefaultHasher::new();
    (key.db.get(), key.key).hash(&mut hasher);
    hasher.finish() as usize % BUCKETS
}

/// Returns the keys in which two files differ. If those are thousands, it returns only some. The parser must be able to read both files.
pub(crate) async fn differing_keys(
    env: &Env,
    paths: [PathBuf; 2],
) -> Result<Vec<(Db, Vec<u8>)>, ContentError> {
    on_thread(env, move |env| {
        // Equal keys cancel out.
        let mut sums = vec![0_u128; BUCKETS];
        for path in &paths {
            read_keys(env, path, |key| {
                sums[bucket_of(key)] ^= u128::from_be_bytes(key.meaning.to_bytes())
            })?;
        }
        let differing = (0..BUCKETS).filter(|bucket| sums[*bucket] != 0);
        let compared = BTreeSet::from_iter(differing.take(COMPARED_BUCKETS_MAX));
        let mut unmatched = BTreeMap::<(Db, Vec<u8>), Digest>::new();
        for path in &paths {
            read_keys(env, path, |key| {
                if compared.contains(&bucket_of(key)) {
                    let id = (key.db, key.key.to_vec());
                    if unmatched.insert(id.clone(), key.meaning) == Some(key.meaning) {
                        unmatched.remove(&id);
                    }
                }
            })?;
        }
        Ok(unmatched.into_keys().collect())
    })
    .await
}

/// Makes the whole RDB at `path` name `db` as the stream's selected database, and gives it a checksum. A server heeds the last such field.
pub(crate) async fn set_stream_db(env: &Env, path: &Path, db: Db) -> Result<RdbContent, ContentError> {
    let path = path.to_owned();
    on_thread(env, move |env| {
        let file = env.files().open(&path, Mode::Write)?;
        let (end, mut writer) = (file.len()?.saturating_sub(END_BYTES), RdbWriter::without_header());
        let (mut at, mut buffer) = (0, vec![0; RDB_READ_BYTES]);
        while at < end {
            let wanted = buffer.len().min((end - at) as usize);
            match file.read_at(&mut buffer[..wanted], at)? {
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                read => (writer.follow(&buffer[..read]), at += read as u64),
            };
        }
        writer.add_field("repl-stream-db", db.get().to_string().as_bytes());
        file.write_at(&[IoSlice::new(&writer.finish())], end)?;
        read_blocking(env, &path)
    })
    .await
}

/// The keys that a copy gets. The first key of a file has the number 1.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Only(u64),
    /// All other keys, and the function libraries.
    Without(u64),
}

pub(super) struct Copied {
    /// The key that the [`Part`] names.
    pub(super) key: KeyName,
    /// Whether module data that belongs to no key is left out.
    pub(super) lacks_module_data: bool,
}

/// Copies a `part` of the RDB `from` to the new RDB `to`, and syncs that file.
pub(super) async fn copy_keys(
    env: &Env,
    (from, to): (&Path, &Path),
    part: Part,
) -> Result<Copied, ContentError> {
    let (from, to) = (from.to_owned(), to.to_owned());
    let (Part::Only(number) | Part::Without(number)) = part;
    let keeps_others = matches!(part, Part::Without(_));
    on_thread(env, move |env| {
        remove_if_present(&**env.files(), &to)?;
        let input = env.files().open(&from, Mode::Read)?;
        let output = env.files().open(&to, Mode::CreateNew)?;
        let mut header = *b"REDIS0000";
        input.read_at(&mut header, 0)?;
        let version = String::from_utf8_lossy(&header[6..]).parse();
        let (mut reader, mut writer) = (RdbReader::new(), RdbWriter::new(version.unwrap_or_default()));
        let (mut buffer, mut read, mut written) = (vec![0; RDB_READ_BYTES], 0, 0);
        let (mut keys, mut key, mut lacks_module_data) = (0, None, false);
        while (keeps_others || key.is_none())
            && let len @ 1.. = input.read_at(&mut buffer, read)?
        {
            read += len as u64;
            reader.feed_items(&buffer[..len], |item| match item {
                Item::Key(item) => {
                    keys += 1;
                    if keys == number {
                        key = Some(KeyName::new(item.db, item.key));
                    }
                    if (keys != number) == keeps_others {
                        writer.add_key(&item);
                    }
                }
                Item::Function(code) if keeps_others => writer.add_function(code),
                Item::Function(_) => {}
                Item::ModuleAux => lacks_module_data = true,
            })?;
            let bytes = writer.take_bytes();
            if !bytes.is_empty() {
                output.write_at(&[IoSlice::new(&bytes)], written)?;
                written += bytes.len() as u64;
            }
        }
        if keeps_others && let Some(db) = reader.finish()?.stream_db {
            writer.add_field("repl-stream-db", db.get().to_string().as_bytes());
        }
        output.write_at(&[IoSlice::new(&writer.finish())], written)?;
        output.sync_data()?;
        let key = key.ok_or_else(|| io::Error::other(format!("it has no key with the number {number}")))?;
        Ok(Copied {
            key,
            lacks_module_data,
        })
    })
    .await
}
