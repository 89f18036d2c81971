//! Saves the journal's values of the keys that an automatic repair replaces. Somebody may have changed the master directly, and the nodes
//! keep the history only for a while.
//!
//! The file is an RDB with only those keys. Its name is `replaced-CLUSTER-OFFSET.rdb`.

use crate::config::RDB_READ_BYTES;
use redoubt_env::files::Mode;
use redoubt_env::{Env, PartialFile};
use redoubt_rdb::{Item, RdbReader, RdbWriter};
use redoubt_types::{ClusterId, Db, Offset};
use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

const PREFIX: &str = "replaced-";
/// So many files of a journal are kept.
const FILES_MAX: usize = 10;

/// Whether the file `name` has only the values that a repair has replaced, instead of a whole dataset.
pub(crate) fn holds_replaced_values(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Copies `keys` from the file `rdb`, which has that `version`, into a durable file in `dir`. Returns that file, or `None` if `rdb` has none
/// of the keys.
pub(super) async fn save(
    env: &Env,
    (rdb, version): (PathBuf, u32),
    keys: &[(Db, Vec<u8>)],
    (dir, cluster, at): (&Path, ClusterId, Offset),
) -> io::Result<Option<PathBuf>> {
    // The log names the file for a command that runs in another directory.
    let path = std::path::absolute(dir.join(format!("{PREFIX}{cluster}-{at}.rdb")))?;
    let part = path.with_extension(format!("{}.part", env.random_nonzero()));
    let keys = BTreeSet::from_iter(keys.iter().cloned());
    let copying = env.on_file_thread(&part, move |env, part| {
        let (source, part) = (
            env.files().open(&rdb, Mode::Read)?,
            PartialFile::create(env, part.to_owned())?,
        );
        let (mut reader, mut writer) = (RdbReader::new(), RdbWriter::new(version));
        let (mut buffer, mut read, mut written, mut has_keys) = (vec![0; RDB_READ_BYTES], 0, 0, false);
        let mut append = |bytes: Vec<u8>| {
            let at = written;
            written += bytes.len() as u64;
            match bytes.is_empty() {
                true => Ok(()),
                false => part.file().write_at(&[IoSlice::new(&bytes)], at),
            }
        };
        while let count @ 1.. = source.read_at(&mut buffer, read)? {
            read += count as u64;
            let fed = reader.feed_items(&buffer[..count], |item| {
                if let Item::Key(key) = item
                    && keys.contains(&(key.db, key.key.to_vec()))
                {
                    writer.add_key(&key);
                    has_keys = true;
                }
            });
            fed.map_err(io::Error::other)?;
            append(writer.take_bytes())?;
        }
        reader.finish().map_err(io::Error::other)?;
        append(writer.finish())?;
        Ok(has_keys.then_some(part))
    });
    match copying.await? {
        Some(part) => part.publish(&path).await.map(|()| Some(path)),
        None => Ok(None),
    }
}

/// Removes the file `unused`, and then the journal's older files in `dir`. The next repair removes those that stay after a failure.
pub(super) async fn remove_needless(env: &Env, (dir, cluster): (&Path, ClusterId), unused: Option<&Path>) {
    let (prefix, unused) = (format!("{PREFIX}{cluster}-"), unused.map(Path::to_owned));
    // The path is only a key, so that other calls in this directory don't wait for these.
    let key = dir.join(&prefix);
    let removing = env.on_file_thread(&key, move |env, key| {
        let (files, dir) = (env.files(), key.parent().unwrap_or(key));
        unused.map_or(Ok(()), |path| files.remove(&path))?;
        let names = files.list(dir)?;
        (older(&names, &prefix).into_iter()).try_for_each(|name| files.remove(&dir.join(name)))
    });
    if let Err(error) = removing.await {
        tracing::warn!("can't remove the older files {}*: {error}", key.display());
    }
}

/// Returns the `names` with `prefix`, except those with the highest offsets.
fn older<'a>(names: &'a [String], prefix: &str) -> Vec<&'a String> {
    let offset = |name: &str| name.strip_prefix(prefix)?.split_once('.')?.0.parse::<u64>().ok();
    let mut found = Vec::from_iter(names.iter().filter(|name| offset(name).is_some()));
    found.sort_by_key(|name| offset(name));
    found.truncate(found.len().saturating_sub(FILES_MAX));
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_env::files::{read_small, write_private};

    #[tokio::test]
    async fn h36_the_last_ten_files_keep_the_journals_values_of_the_differing_keys() {
        let (env, dir) = (Env::real(), tempfile::tempdir().unwrap());
        let (rdb, cluster) = (dir.path().join("dump.rdb"), ClusterId::new([1; 16]));
        let dataset = redoubt_rdb::strings_rdb([("a", "1"), ("b", "2")].into_iter());
        write_private(&**env.files(), &rdb, &dataset).unwrap();
        let save_key = async |name: &str, at| {
            let (keys, place) = (
                [(Db::new(0), name.into())],
                (dir.path(), cluster, Offset::new(at)),
            );
            save(&env, (rdb.clone(), 9), &keys, place).await.unwrap()
        };
        let mut files = Vec::new();
        for at in 5..17 {
            files.push(save_key("b", at).await.unwrap());
        }
        assert_eq!(save_key("only on the master", 17).await, None);
        let (mut reader, mut keys) = (RdbReader::new(), Vec::new());
        let bytes = read_small(&**env.files(), &files[0], 1024).unwrap();
        reader
            .feed_with(&bytes, |key| keys.push(key.key.to_vec()))
            .unwrap();
        assert!(reader.finish().unwrap().checksummed && keys == [b"b"]);

        remove_needless(&env, (dir.path(), cluster), Some(&files[11])).await;
        let removed = (0..12).filter(|number| !files[*number].exists());
        assert!(Vec::from_iter(removed) == [0, 11] && rdb.exists());
    }
}
