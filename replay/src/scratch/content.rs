//! Summarizes an RDB while reading it, and compares two summaries.

use crate::config::RDB_READ_BYTES;
use redoubt_env::Env;
use redoubt_env::files::Mode;
use redoubt_rdb::{CheckedRdb, KeySeen, RdbCheck, RdbError, Sketch, Summary};
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::oneshot;

/// The summary of one RDB.
#[derive(Clone, Debug)]
pub(crate) struct RdbContent {
    pub(crate) summary: Summary,
    pub(crate) checksum: u64,
    /// Identifies the keys in which this RDB differs from another.
    sketch: Sketch,
    /// Why the parser can't read the RDB. The summary then says nothing about the data.
    pub(crate) unparsed: Option<RdbError>,
    /// The RDB's file, if it is stored.
    pub(crate) path: Option<PathBuf>,
}

impl RdbContent {
    pub(crate) fn new(rdb: CheckedRdb, sketch: Sketch, path: Option<&Path>) -> Self {
        RdbContent {
            summary: rdb.summary,
            checksum: rdb.checksum,
            sketch,
            unparsed: rdb.unparsed,
            path: path.map(Path::to_owned),
        }
    }
}

/// The maximum number of keys that are named in a message about a difference.
pub(super) const NAMED_KEYS_MAX: usize = 3;

/// Why a file can't be used as a base.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ContentError {
    #[error("the RDB file can't be read: {0}")]
    Io(#[from] io::Error),
    #[error("the RDB file is invalid: {0}")]
    Rdb(#[from] RdbError),
}

/// Reads the whole RDB at `path` on a separate thread.
pub(crate) async fn read(env: &Env, path: PathBuf) -> Result<RdbContent, ContentError> {
    on_thread(env, move |env| read_blocking(env, &path)).await
}

pub(super) async fn on_thread<T: Send + 'static>(
    env: &Env,
    work: impl FnOnce(&Env) -> Result<T, ContentError> + Send + 'static,
) -> Result<T, ContentError> {
    let (done, result) = oneshot::channel();
    let inner = env.clone();
    env.spawn_thread("base-read", move || {
        // The receiver is gone if the compaction was cancelled.
        let _unwanted = done.send(work(&inner));
    })?;
    result
        .await
        .unwrap_or_else(|_| Err(io::Error::other("reading the RDB crashed, which is a bug").into()))
}

pub(super) fn read_blocking(env: &Env, path: &Path) -> Result<RdbContent, ContentError> {
    let mut sketch = Sketch::default();
    let rdb = read_keys(env, path, |key| sketch.add(key))?;
    Ok(RdbContent::new(rdb, sketch, Some(path)))
}

/// Reads the whole RDB at `path`, and calls `seen` for each key. Blocks.
pub(super) fn read_keys(
    env: &Env,
    path: &Path,
    mut seen: impl FnMut(&KeySeen<'_>),
) -> Result<CheckedRdb, ContentError> {
    let file = env.files().open(path, Mode::Read)?;
    let (mut check, mut buf) = (RdbCheck::default(), vec![0; RDB_READ_BYTES]);
    while let n @ 1.. = file.read_at(&mut buf, check.bytes())? {
        check.feed(&buf[..n], &mut seen)?;
    }
    Ok(check.finish()?)
}

/// Describes how two servers' datasets at the same offset differ. Returns `None` if no difference can be detected. Both RDBs must be parsed.
pub(crate) fn difference(scratch: &RdbContent, live: &RdbContent) -> Option<String> {
    let (ours, theirs) = (&scratch.summary, &live.summary);
    if (ours.meaning, ours.keys, ours.functions) == (theirs.meaning, theirs.keys, theirs.functions) {
        return None;
    }
    let (keys, differing_count) = scratch.sketch.differing(&live.sketch, NAMED_KEYS_MAX);
    let mut found: Vec<String> = keys.iter().map(ToString::to_string).collect();
    if differing_count > found.len() {
        found.push(match found.len() {
            0 => format!("at least {differing_count} keys differ in value, type or time to live"),
            named => format!("and at least {} more keys differ", differing_count - named),
        });
    }
    let dbs: std::collections::BTreeSet<_> = ours.keys_by_db.keys().chain(theirs.keys_by_db.keys()).collect();
    for db in dbs {
        let key_count = |s: &Summary| s.keys_by_db.get(db).copied().unwrap_or(0);
        let (ours, theirs) = (key_count(ours), key_count(theirs));
        if ours != theirs {
            found.push(format!(
                "{theirs} keys instead of {ours} in database {}",
                db.get()
            ));
        }
    }
    if ours.functions != theirs.functions {
        found.push(format!(
            "{} function libraries instead of {}",
            theirs.functions, ours.functions
        ));
    }
    if found.is_empty() {
        found.push("its function libraries differ".to_owned());
    }
    Some(found.join(", "))
}

/// Returns a warning for the log if two datasets match, but hold module data that could not be compared.
pub(crate) fn uncompared_warning(scratch: &Summary, live: &Summary) -> Option<String> {
    let (ours, theirs) = (&scratch.unread, &live.unread);
    if ours.digest == theirs.digest {
        return None;
    }
    let Some(first) = &theirs.first else {
        return Some(
            "a module's data that belongs to no key was not compared: only the module can read it".to_owned(),
        );
    };
    Some(format!(
        "{} keys, the first of them {first}, were compared only by presence and expiry time: only a module can read their \
         values, and two servers may encode them differently",
        theirs.keys
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the content of an RDB with these keys. Each value is its type byte followed by its encoded bytes.
    fn content(keys: &[(&str, &[u8])]) -> RdbContent {
        let mut rdb = b"REDIS0012".to_vec();
        for (name, value) in keys {
            let (type_byte, value) = value.split_first().unwrap();
            rdb.push(*type_byte);
            rdb.push(name.len() as u8);
            rdb.extend_from_slice(name.as_bytes());
            rdb.extend_from_slice(value);
        }
        rdb.extend_from_slice(b"\xff\0\0\0\0\0\0\0\0");
        let (mut check, mut sketch) = (RdbCheck::default(), Sketch::default());
        check.feed(&rdb, |key| sketch.add(key)).unwrap();
        RdbContent::new(check.finish().unwrap(), sketch, None)
    }

    #[test]
    fn keys_that_differ_are_named() {
        let ours = content(&[("a", b"\0\x011"), ("b", b"\0\x011")]);
        assert_eq!(difference(&ours, &ours), None);
        assert_eq!(uncompared_warning(&ours.summary, &ours.summary), None);
        let other = difference(&ours, &content(&[("a", b"\0\x012"), ("b", b"\0\x011")])).unwrap();
        assert_eq!(
            other,
            "key \"a\" of database 0 has a different value, type or time to live"
        );
        let missing = difference(&ours, &content(&[("b", b"\0\x011")])).unwrap();
        assert_eq!(
            missing,
            "key \"a\" of database 0 is missing, 1 keys instead of 2 in database 0"
        );
    }

    #[test]
    fn opaque_module_data_causes_a_warning_and_no_difference() {
        let module = |n: u8| content(&[("m", &[7, 0x81, 1, 2, 3, 4, 5, 6, 7, 8, 2, n, 0])]);
        assert_eq!(difference(&module(1), &module(2)), None);
        assert_eq!(uncompared_warning(&module(1).summary, &module(1).summary), None);
        let warning = uncompared_warning(&module(1).summary, &module(2).summary).unwrap();
        assert!(
            warning.starts_with("1 keys, the first of them \"m\" of database 0"),
            "{warning}"
        );
        assert!(difference(&module(1), &content(&[("n", b"\0\x011")])).is_some());
    }
}
