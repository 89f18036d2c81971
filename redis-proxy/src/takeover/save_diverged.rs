//! Saves a former master's dataset to a file if the dataset holds writes that the journal lacks. This happens before the server becomes a
//! replica.
//!
//! Usually these writes were never acknowledged, but an administrator may still want them. If most of the journal's nodes were lost
//! (docs/run/recovery.md), the dataset may even hold the last copy of acknowledged writes. So the dataset is saved whenever there is doubt.
//!
//! The dataset is not saved if the journal lacks only commands that every master writes by itself, such as PING and the deletions
//! of expired keys. That is the case after each handover and each clean stop. It is always saved while a replay reports a write that the stream does not reproduce (H36).
//!
//! Only the last few files without an acknowledged write are kept. The verdict names every other file, until an administrator removes it.
//!
//! Other threads make the file calls. While they hang, the server stays a master, so the cell is unfit and renews no lease.

use crate::cell::server_state::{LastWriter, ServerState};
use crate::session::capture::link::{Link, Target};
use crate::session::context::CellContext;
use crate::takeover::adopt::snapshot::Snapshot;
use bytes::BytesMut;
use redoubt_env::PartialFile;
use redoubt_env::files::Mode;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_resp::stream::commands;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{Offset, RunId};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The maximum number of extra bytes that are inspected. Extra bytes are stream bytes that the journal lacks. This is enough for about
/// 300,000 expired keys. If there are more extra bytes, the dataset is saved without inspection.
const INSPECTED_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The commands with which a master expires keys and fields.
const DELETIONS: [&str; 5] = ["del", "unlink", "hdel", "multi", "exec"];
/// How long the server may take to send the inspected bytes.
const READ_DEADLINE: Duration = Duration::from_secs(5);
/// Ends the name of a file whose extra writes have certainly got no reply.
const UNACKNOWLEDGED: &str = "-unacknowledged";
/// So many of those files are kept.
const UNACKNOWLEDGED_FILES_MAX: usize = 3;

/// Names the proxy's other files in its report. The names of a replay's files have three parts.
pub(super) async fn warn_of_saved_files(context: Arc<CellContext>, saved: Arc<Notify>) {
    let counts = |parts: &[&str]| matches!(parts, [_, _] | [_, _, "after", ..]);
    let dir = &context.config.aside_dir;
    match context.env.warn_of_saved_files(dir, counts, &saved).await {}
}

/// A failure to save the dataset.
pub(super) struct NotSaved {
    /// A message for people.
    pub(super) why: String,
    /// Whether the dataset may hold acknowledged writes: those of an adopted server's direct clients, those that a recovery has dropped
    /// from the journal (H35), or those that the stream does not reproduce (H36).
    pub(super) may_be_acknowledged: bool,
}

/// Saves the dataset of the master with `state` in --aside-dir, if the dataset holds a write that the journal lacks. Returns the file's
/// path, and how many bytes of the stream the journal lacks.
///
/// # Errors
/// When the dataset can't be saved.
pub(super) async fn save_if_diverged(
    context: &CellContext,
    state: &ServerState,
) -> Result<Option<(PathBuf, u64)>, NotSaved> {
    let dir = &context.config.aside_dir;
    let (run_id, offset) = (state.server.run_id, state.replication.offset);
    let (replication, mut is_known) = (&state.replication, false);
    let (journal, findings) = tokio::join!(
        context.client.describe_with_region(RPC_DEADLINE),
        context.client.findings(RPC_DEADLINE)
    );
    let is_unique = findings.as_ref().is_ok_and(|it| it.is_master_unique);
    // A rejoin drops acknowledged writes too.
    let has_rejoined = matches!(&journal, Ok((_, Some(region))) if region.own.rejoins > 0);
    let (extra_bytes, may_be_acknowledged) = match journal {
        Ok((journal, _)) => {
            let (tail, position) = (journal.position.tail, (state.replication.replid, offset));
            let is_lost = journal.lineage.may_have_lost(journal.cluster, tail, position);
            is_known = journal.lineage.end_of(&replication.replid, tail).is_some();
            // An adopted server may have had direct clients.
            let is_adopted = journal.lineage.is_adopted(replication.replid);
            (
                state.beyond(&LastWriter::from(journal)),
                is_lost || is_unique || is_adopted,
            )
        }
        // The journal does not respond, so assume that it has none of the server's bytes.
        Err(_) => (offset.get(), true),
    };
    let not_saved = |why: String| NotSaved {
        why,
        may_be_acknowledged,
    };
    // The stream of an unrelated master does not show the data that it has loaded.
    let ignores_deletions = !may_be_acknowledged && extra_bytes < offset.get();
    if !is_unique
        && (extra_bytes == 0
            || (extra_bytes <= INSPECTED_BYTES_MAX
                && wrote_only_housekeeping(context, state, extra_bytes, ignores_deletions).await))
    {
        return Ok(None);
    }
    // The master may have served another cluster. Only its former replid then tells `redoubt restore --saved` where the histories part.
    let ancestor = replication
        .replid2
        .zip(replication.second_offset)
        .filter(|_| !is_known);
    let ancestor = ancestor.map_or(String::new(), |(replid, end)| replid.as_ancestor_in_name(end));
    let is_unacknowledged = is_known && findings.is_ok() && !may_be_acknowledged && !has_rejoined;
    let ending = if is_unacknowledged {
        UNACKNOWLEDGED
    } else {
        &ancestor
    };
    let name = format!("aside-{offset}-{}{ending}.rdb", &run_id.to_string()[..8]);
    let path = dir.join(name);
    let saved_path = path.clone();
    let is_saved = context.env.on_file_thread(dir, move |env, dir| {
        match env.files().open(&saved_path, Mode::Read) {
            // An earlier attempt has saved the file. It may have stopped right after the rename, so sync the directory.
            Ok(_) => env.files().sync_dir(dir).map(|()| true),
            Err(_) => {
                // The new file may need their space.
                let names = env.files().list(dir).unwrap_or_default();
                for name in needless(&names, UNACKNOWLEDGED_FILES_MAX - usize::from(is_unacknowledged)) {
                    drop(env.files().remove(&dir.join(name)));
                }
                Ok(false)
            }
        }
    });
    if is_saved.await.map_err(|e| not_saved(e.to_string()))? {
        return Ok(Some((path, extra_bytes)));
    }
    redoubt_env::simulation::reached("a former master is saved");
    let saved = save(context, run_id, &path).await;
    saved.map_err(|error| not_saved(error.to_string()))?;
    Ok(Some((path, extra_bytes)))
}

/// Returns the files without an acknowledged write, except the `kept` ones with the highest offsets.
fn needless(names: &[String], kept: usize) -> Vec<&String> {
    let offset = |name: &str| {
        let stem = name.strip_suffix(".rdb").or(name.strip_suffix(".part"))?;
        let (offset, _) = stem
            .strip_prefix("aside-")?
            .strip_suffix(UNACKNOWLEDGED)?
            .split_once('-')?;
        offset.parse::<u64>().ok()
    };
    let mut found = Vec::from_iter(names.iter().filter(|name| offset(name).is_some()));
    found.sort_by_key(|name| offset(name));
    found.truncate(found.len().saturating_sub(kept));
    found
}

/// Writes the dataset to a temporary file, and durably renames that file to `path`.
async fn save(context: &CellContext, run_id: RunId, path: &Path) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (env, part) = (&context.env, path.with_extension("part"));
    // Create the file first, so that the server does not fork for nothing.
    let created = env.on_file_thread(&part, |env, part| {
        let _absent = env.files().remove(part);
        PartialFile::create(env, part.to_owned())
    });
    let part = created.await?;
    let snapshot = Snapshot::request(env, &context.upstream, run_id).await?;
    snapshot.save_to(&part).await?;
    Ok(part.publish(path).await?)
}

/// Whether the last `extra_bytes` bytes of the stream have only commands that a master writes by itself. `false` if they can't be read.
/// Deletions leave no data to save, so they count as such commands if `ignores_deletions` is set.
async fn wrote_only_housekeeping(
    context: &CellContext,
    state: &ServerState,
    extra_bytes: u64,
    ignores_deletions: bool,
) -> bool {
    let target = Target {
        upstream: context.upstream.clone(),
        run_id: state.server.run_id,
        under: state.replication.replid,
        from: Offset::new(state.replication.offset.get() - extra_bytes),
        listening_port: 0,
    };
    let read = async {
        let (mut link, _) = Link::attach(&context.env, &target).await.ok()?;
        let mut bytes = BytesMut::with_capacity(extra_bytes as usize);
        while (bytes.len() as u64) < extra_bytes {
            bytes.reserve(extra_bytes as usize - bytes.len());
            if link.read(&mut bytes).await.ok()? == 0 {
                return None;
            }
        }
        Some(bytes)
    };
    let Ok(Some(bytes)) = context.env.timeout(READ_DEADLINE, read).await else {
        return false;
    };
    // The master may have written more meanwhile, and the last read may end inside such a command.
    let mut parsed = commands(&bytes[..extra_bytes as usize]);
    let is_deletion = |name: &[u8]| {
        DELETIONS
            .iter()
            .any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
    };
    let is_own = |name: &[u8]| {
        Facts::of_name(name).has(Fact::Housekeeping) || (ignores_deletions && is_deletion(name))
    };
    let is_housekeeping = parsed.all(|c| c.is_ok_and(|c| is_own(c.name())));
    is_housekeeping && parsed.rest().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_older_files_without_an_acknowledged_write_are_needless() {
        let names = [
            "aside-100-0a-unacknowledged.rdb",
            "aside-20-0a-unacknowledged.part",
            "aside-9-0a-unacknowledged.rdb",
            "aside-30-0a-unacknowledged.rdb",
            "aside-1-0a.rdb",
            "aside-2-0a-after-0b-1.rdb",
            "aside-1700000000-3-0a.rdb",
        ]
        .map(String::from);
        assert_eq!(needless(&names, 2), [&names[2], &names[1]]);
    }
}
