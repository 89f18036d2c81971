//! Opens a data directory: locks it, formats it when it is empty, and recovers what is in it.

use super::list_files;
use super::scan::{Scan, rot_error};
use crate::files::dir_lock::DirLockOwner;
use crate::files::editlog;
use crate::files::log_end::{END, EndFile, Witness};
use crate::files::log_start;
use crate::files::metadata::Metadata;
use crate::files::retry_when_full::RetryingFiles;
use crate::files::slots::Slots;
use crate::files::spares::Space;
use crate::files::vote_and_identity::{
    IDENTITY, IDENTITY_MAGIC, VOTE, VOTE_MAGIC, decode_identity, decode_vote, encode_identity, encode_vote,
};
use crate::log::state::LogState;
use crate::log::write_queue::{WriteQueue, WriterState};
use crate::log::writer::{ActiveEditlog, LogExtent, Writer, initial_file_bytes};
use crate::record::error::{OpenError, from_failure};
use crate::record::format::{EDITLOG_HEADER_BYTES, EditlogHeader, Follows, Position};
use crate::record::types::{Identity, Options, Recovered, Vote};
use redoubt_env::Env;
use redoubt_env::files::{DirLock, Files, Mode};
use redoubt_types::NodeId;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// The name of the directory of bases, within the data directory.
pub const BASES: &str = "bases";
/// Entries of a data directory that this module does not look at.
const IGNORED_ENTRIES: [&str; 4] = ["LOCK", "metadata", "lost+found", BASES];

pub(crate) fn open(
    env: &Env,
    dir: &Path,
    name: &str,
    mut options: Options,
    metadata: Arc<dyn Metadata>,
) -> Result<(WriteQueue, Recovered), OpenError> {
    clamp_editlog_bytes(&mut options);
    let files = &**env.files();
    let dir_lock = DirLockOwner::new(lock_dir(files, dir)?);
    if let Ok(Some(name)) = files.volume(dir).map(|volume| volume.copies_on_write) {
        tracing::warn!(
            dir = %dir.display(),
            "{name} is a copy-on-write file system, so the node can't reserve disk space, and may exit \
                 when the disk is full. Use ext4 or XFS"
        );
    }
    let names = files.list(dir).map_err(OpenError::io("list", dir))?;
    if !names.iter().any(|n| n == IDENTITY) {
        format(env, dir, (name, None), &options, &names)?;
    }
    let space = Space::open(env, dir, &options).map_err(OpenError::io("open the spare editlogs in", dir))?;
    let space = Arc::new(space);
    // A write through `retrying` waits for space if the disk is full, but a write through `env` fails. From here on, every write that the
    // log depends on must go through `retrying`.
    let retrying = RetryingFiles::new(env.files().clone(), space.clone());
    let retrying = env.clone().with_files(Arc::new(retrying));
    let (identity_slots, identity) = load_identity(&**retrying.files(), dir, name)?;
    let (vote_slots, vote) = load_vote(&**retrying.files(), dir)?;
    let (mut scan, active) = recover_log(&retrying, dir, &options, identity.node, &*metadata, &space)?;

    let first_editlog = scan.beginning.as_ref().map_or(0, |b| b.editlog);
    scan.layout.trim(first_editlog);
    let ids = scan.index.ids;
    let committed_end = scan.index.committed_end.min(ids.end);
    let recovered = Recovered {
        identity,
        vote,
        last: ids.last(),
        committed: committed_end.checked_sub(1).and_then(|i| ids.get(i)),
        truncated_bytes: scan.torn_bytes,
        beginning: scan.beginning.map(|b| b.state),
    };
    let durable = Position::new(active.header.editlog, active.end.offset);
    let shared = LogState {
        ids,
        places: scan.index.places,
        generations: scan.generations,
        layout: scan.layout,
        durable,
        first_editlog,
        ..LogState::default()
    };
    let extent = LogExtent {
        next_index: shared.ids.end,
        committed_end,
    };
    let writer = Writer::new(
        &retrying,
        dir,
        options,
        metadata.clone(),
        space.clone(),
        active,
        extent,
    )?;
    let io = WriterState {
        writer,
        vote: vote_slots,
        identity: identity_slots,
        metadata,
        dir_lock,
    };
    let shared = Arc::new(Mutex::new(shared));
    let queue = WriteQueue::new(io, shared, scan.patches, space, env, options, dir.to_owned());
    Ok((queue, recovered))
}

fn clamp_editlog_bytes(options: &mut Options) {
    options.editlog_bytes = options
        .editlog_bytes
        .clamp(2 * EDITLOG_HEADER_BYTES, editlog::EDITLOG_BYTES_MAX);
}

pub(crate) fn format_as(
    env: &Env,
    dir: &Path,
    name: &str,
    node: NodeId,
    mut options: Options,
) -> Result<(), OpenError> {
    clamp_editlog_bytes(&mut options);
    let _lock = lock_dir(&**env.files(), dir)?;
    let names = env.files().list(dir).map_err(OpenError::io("list", dir))?;
    format(env, dir, (name, Some(node)), &options, &names)
}

pub(crate) fn lock_dir(files: &dyn Files, dir: &Path) -> Result<Box<dyn DirLock>, OpenError> {
    files.create_dir(dir).map_err(OpenError::io("create", dir))?;
    files.lock_dir(dir).map_err(|e| match e.kind() {
        io::ErrorKind::WouldBlock => OpenError::Locked { dir: dir.to_owned() },
        _ => OpenError::io("lock", dir)(e),
    })
}

/// Formats an empty directory for a node. The identity is written last, and marks the directory as formatted. A directory without an
/// identity was never used by a node, so it is safe to replace the files of an interrupted format.
fn format(
    env: &Env,
    dir: &Path,
    (name, node): (&str, Option<NodeId>),
    options: &Options,
    names: &[String],
) -> Result<(), OpenError> {
    let files = &**env.files();
    check_identity_not_lost(files, dir, names)?;
    for entry in names {
        let is_expected = entry == VOTE
            || entry == END
            || entry.ends_with(".new")
            || IGNORED_ENTRIES.contains(&entry.as_str());
        if !is_expected && editlog::number_of(entry) != Some(1) {
            return Err(OpenError::NotOurs {
                dir: dir.to_owned(),
                entry: entry.clone(),
            });
        }
    }
    let node = node.map_or_else(|| new_node_id(env, dir, name), Ok)?;
    let identity = Identity {
        node,
        name: name.to_owned(),
        cluster: None,
    };
    Slots::create(files, &dir.join(VOTE), VOTE_MAGIC, &encode_vote(None))?;
    let header = EditlogHeader {
        editlog: 1,
        generation: editlog::generation_from(env.random_nonzero(), false),
        node: node.get(),
        follows: Follows::Nothing,
        previous_end: Position::default(),
        previous_link: 0,
        durable: Position::default(),
        next_index: 0,
        before: None,
    };
    editlog::create(files, dir, &header, initial_file_bytes(options), None).map_err(from_failure)?;
    let durable = Position::new(1, EDITLOG_HEADER_BYTES);
    EndFile::create(files, dir, Witness { durable, header })?;
    let identity = encode_identity(&identity);
    Slots::create(files, &dir.join(IDENTITY), IDENTITY_MAGIC, &identity)?;
    files.sync_dir(dir).map_err(OpenError::io("sync", dir))
}

/// Creates a new node id. If an earlier node used this directory, its votes and acknowledgements do not count for the new id (H6).
fn new_node_id(env: &Env, dir: &Path, name: &str) -> Result<NodeId, OpenError> {
    let random = if redoubt_env::planted::on("h06_identity_by_name") {
        u64::from(crc32fast::hash(name.as_bytes()))
    } else {
        env.random_nonzero()
    };
    NodeId::new(random).ok_or_else(|| OpenError::Contradiction {
        path: dir.to_owned(),
        what: "the new random node id is 0, which is invalid: start the node again".to_owned(),
    })
}

/// Refuses a directory that has a vote or records but no identity. That can only mean that the identity was lost.
fn check_identity_not_lost(files: &dyn Files, dir: &Path, names: &[String]) -> Result<(), OpenError> {
    let missing = || OpenError::Missing {
        path: dir.join(IDENTITY),
    };
    let has_vote = names.iter().any(|n| n == VOTE) && load_vote(files, dir)?.1.is_some();
    let is_from_upkeep = |n: &String| editlog::range_of(n).is_some() || log_start::is_beginning_file(n);
    if has_vote || names.iter().any(is_from_upkeep) {
        return Err(missing());
    }
    for number in names.iter().filter_map(|n| editlog::number_of(n)) {
        let path = editlog::path_of(dir, number);
        let file = editlog::open(files, &path, Mode::Read)?;
        let bytes = editlog::read_all(&*file, &path)?;
        if bytes.iter().skip(EDITLOG_HEADER_BYTES as usize).any(|b| *b != 0) {
            return Err(missing());
        }
    }
    Ok(())
}

/// Returns the directory's identity, and whether a copy of it is damaged. Changes nothing.
pub(crate) fn peek_identity(files: &dyn Files, dir: &Path) -> Result<(Identity, bool), OpenError> {
    let path = dir.join(IDENTITY);
    let (payload, damaged) = Slots::peek(files, &path, IDENTITY_MAGIC)?;
    let identity = decode_identity(&payload).ok_or_else(|| parse_error(&path))?;
    Ok((identity, damaged))
}

/// Whether a copy of the vote is damaged. Changes nothing.
pub(crate) fn peek_vote(files: &dyn Files, dir: &Path) -> Result<bool, OpenError> {
    let path = dir.join(VOTE);
    let (payload, damaged) = Slots::peek(files, &path, VOTE_MAGIC)?;
    decode_vote(&payload).ok_or_else(|| parse_error(&path))?;
    Ok(damaged)
}

fn load_identity(files: &dyn Files, dir: &Path, name: &str) -> Result<(Slots, Identity), OpenError> {
    let path = dir.join(IDENTITY);
    let (slots, payload) = Slots::load(files, &path, IDENTITY_MAGIC)?;
    let identity = decode_identity(&payload).ok_or_else(|| parse_error(&path))?;
    if identity.name != name {
        return Err(OpenError::Foreign {
            path,
            found: identity.name,
            wanted: name.to_owned(),
        });
    }
    Ok((slots, identity))
}

fn load_vote(files: &dyn Files, dir: &Path) -> Result<(Slots, Option<Vote>), OpenError> {
    let path = dir.join(VOTE);
    let (slots, payload) = Slots::load(files, &path, VOTE_MAGIC).map_err(|e| match e {
        OpenError::Io { source, path, .. } if source.kind() == io::ErrorKind::NotFound => {
            OpenError::Missing { path }
        }
        other => other,
    })?;
    let vote = decode_vote(&payload).ok_or_else(|| parse_error(&path))?;
    Ok((slots, vote))
}

fn parse_error(path: &Path) -> OpenError {
    OpenError::Contradiction {
        path: path.to_owned(),
        what: "its content can't be decoded".to_owned(),
    }
}

/// Scans the log and prepares it for writing. Returns the scan, and the editlog in which the log continues.
fn recover_log(
    env: &Env,
    dir: &Path,
    options: &Options,
    node: NodeId,
    metadata: &dyn Metadata,
    space: &Space,
) -> Result<(Scan, ActiveEditlog), OpenError> {
    let mut scan = Scan::read_directory(env, dir, node, metadata, &mut |_| {})?;
    if let Some(gap) = scan.gaps.first() {
        return Err(rot_error(&scan.layout, dir, gap));
    }
    let files = &**env.files();
    for damaged in &scan.damaged_tables {
        damaged.repair_tables(files, dir)?;
    }
    for damaged in &scan.damaged_headers {
        damaged.restore_header(files, dir)?;
    }
    // Remove the unused files only now, because the scan has shown that the log can be read without them.
    list_files::remove(files, dir, &scan.leftovers).map_err(from_failure)?;
    if let Some(beginning) = scan.beginning.as_ref().filter(|_| scan.is_beginning_damaged) {
        beginning.publish(files, dir, space).map_err(from_failure)?;
    }
    let found = &scan.last;
    // A merged file is never written to, so continue in a new editlog. The log ends in a merged file only if later editlogs were lost
    // and no other file shows that they existed.
    let cut = scan.cut || found.location.part.is_some();
    let active = if cut && !redoubt_env::planted::on("h07_torn_end_is_kept") {
        cut_torn_end(env, dir, options, &scan, space)?
    } else {
        ActiveEditlog {
            file: found.file(files)?,
            header: found.header,
            header_crc: found.crc,
            end: scan.end,
            file_bytes: scan.file_bytes,
            log: std::mem::take(&mut scan.log),
            is_patched: scan.patches.any_in(found.header.editlog),
        }
    };
    scan.generations
        .insert(active.header.editlog, active.header.generation);
    // A crash can leave a later editlog that was created before the active editlog was sealed. The header of the later editlog states
    // where the active editlog ends. Ignore that end, because the log continues in the active editlog and will grow past it.
    scan.layout
        .ends
        .retain(|number, _| *number < active.header.editlog);
    if active.header.follows != Follows::Nothing {
        let end = active.header.previous_end;
        scan.layout.ends.insert(end.editlog, end.offset);
    }
    Ok((scan, active))
}

/// Permanently cuts off the bytes of an interrupted write. The log continues in a new editlog, whose header says where the old editlog
/// ends. The torn bytes are not overwritten. But they lie beyond that end, so they can never be read as a record again, even if the log
/// later records a higher durable position.
fn cut_torn_end(
    env: &Env,
    dir: &Path,
    options: &Options,
    scan: &Scan,
    space: &Space,
) -> Result<ActiveEditlog, OpenError> {
    let (torn, end) = (&scan.last, scan.end);
    let cut_at = Position::new(torn.header.editlog, end.offset);
    let header = EditlogHeader {
        editlog: torn.header.editlog + 1,
        generation: editlog::generation_from(env.random_nonzero(), false),
        node: torn.header.node,
        follows: Follows::Cut,
        previous_end: cut_at,
        previous_link: end.link,
        durable: cut_at,
        next_index: scan.index.ids.end,
        before: Some(torn.header.header_copy(torn.crc)),
    };
    let spare = space.take();
    let created = editlog::create(&**env.files(), dir, &header, initial_file_bytes(options), spare)
        .map_err(from_failure)?;
    Ok(ActiveEditlog::new(header, created))
}
