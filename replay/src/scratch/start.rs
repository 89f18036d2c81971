//! Finds another start for a server if a base does not load. A *start* is a base, or the empty dataset at offset 0. Any earlier start and
//! the whole stream after it give the same data, unless a repair lies in between.

use super::loader::{Loader, RefusedKey};
use super::{LOG, OnFailure, RDB_ERROR, Saved, Scratch, ScratchError, last_line};
use crate::config::{BASE_CHUNK_DEADLINE, REBUILD_CONFIRM_DEADLINE, ScratchConfig};
use crate::server::ServerError;
use redoubt_client::Client;
use redoubt_env::files::{Mode, remove_if_present};
use redoubt_env::{Env, simulation};
use redoubt_types::{Base, Offset};
use std::io::{self, IoSlice};
use std::path::Path;

/// Continues the remedy for a key of a base that has no earlier start.
pub(crate) const NO_START: &str = "Then run `redoubt compact --from-master`, and restart no server before that. If no master is left, run \
                                   `redoubt compact --skip-failed-commands` instead, which loses that key.";

/// The name of a downloaded base.
const BASE_RDB: &str = "base.rdb";
/// A download leaves this part of the disk's free space. A node on the same disk would otherwise drop its history.
const FREE_DIVISOR: u64 = 2;

/// A base that a server does not load.
pub(crate) struct BadBase {
    pub(crate) refused: RefusedKey,
    /// The starts that could replace it, newest first.
    pub(crate) candidates: Vec<Option<Base>>,
    /// The newest of them that no server refuses.
    pub(crate) start: Option<Option<Base>>,
}

/// Checks `base`, and then the earlier bases if a server refuses it.
///
/// # Errors
/// Says why there is no result.
pub(crate) async fn examine_base(
    env: &Env,
    config: &ScratchConfig,
    client: &Client,
    base: &Base,
) -> Result<Option<BadBase>, String> {
    if simulation::is_active() {
        return Ok(None);
    }
    let loader = Loader::find(env, config).await?;
    let path = loader.path(BASE_RDB);
    download(env, client, base, &path).await?;
    let Some(refused) = loader.check(&path).await? else {
        return Ok(None);
    };
    let candidates = earlier_starts(client, base).await?;
    let mut start = Ok(None);
    for candidate in &candidates {
        if let Some(earlier) = candidate {
            // A base that can't be read now may still load, so the search then has no result unless an older one does.
            if let Err(why) = download(env, client, earlier, &path).await {
                start = Err(why);
                continue;
            }
            if let Ok(Some(_)) = loader.check(&path).await {
                continue;
            }
        }
        start = Ok(Some(candidate.clone()));
        break;
    }
    Ok(Some(BadBase {
        refused,
        start: start?,
        candidates,
    }))
}

/// Returns the starts from which the stream leads to the data of `base`, newest first.
pub(crate) async fn earlier_starts(client: &Client, base: &Base) -> Result<Vec<Option<Base>>, String> {
    let listed = client.bases().await;
    let (bases, beginning) = listed.map_err(|error| format!("no node lists the bases: {error}"))?;
    Ok(starts_before(base, bases, beginning))
}

fn starts_before(base: &Base, bases: Vec<Base>, beginning: Offset) -> Vec<Option<Base>> {
    let leads = |it: &Base| (beginning..base.at()).contains(&it.at()) && it.repair() == base.repair();
    let empty = (beginning == Offset::ZERO && base.repair().is_none()).then_some(None);
    Vec::from_iter(bases.into_iter().rev().filter(leads).map(Some).chain(empty))
}

async fn download(env: &Env, client: &Client, base: &Base, path: &Path) -> Result<(), String> {
    let (bytes, mut reader) = (base.bytes, client.read_base(base, 0, BASE_CHUNK_DEADLINE));
    let downloaded = async move {
        let created = env.on_file_thread(path, move |env, path| {
            remove_if_present(&**env.files(), path)?;
            let volume = env.files().volume(path.parent().unwrap_or(path));
            if volume.is_ok_and(|it| it.total > 0 && it.free / FREE_DIVISOR < bytes) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            env.files().open(path, Mode::CreateNew)
        });
        let (file, mut at) = (created.await?, 0);
        while let Some(chunk) = reader.next().await.map_err(io::Error::other)? {
            let (file, from) = (file.clone(), at);
            at += chunk.len() as u64;
            let written = env.on_file_thread(path, move |_, _| file.write_at(&[IoSlice::new(&chunk)], from));
            written.await?;
        }
        io::Result::Ok(())
    };
    let failed = |error| {
        format!(
            "the base {} can't be copied to {}: {error}",
            base.name,
            path.display()
        )
    };
    downloaded.await.map_err(failed)
}

impl Scratch {
    /// Feeds a new server, if this one has failed with `error` because `base` does not load. Without an earlier start, [`OnFailure::Skip`]
    /// leaves out the keys that do not load.
    pub(super) async fn feed_again(
        &mut self,
        error: ScratchError,
        client: &Client,
        (base, goal): (Base, Offset),
        on_failure: OnFailure,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<Saved, ScratchError> {
        let (env, config) = (self.process.dir.env.clone(), self.process.config.clone());
        let (log, at) = (self.process.dir.path.join(LOG), base.at());
        if !last_line(&env, &log).await.contains(RDB_ERROR) {
            return Err(error);
        }
        progress(format!(
            "checking the base at offset {at}, because the scratch server has refused it"
        ));
        let unexpected = |why: String| ScratchError::from(ServerError::Unexpected(why));
        let examined = examine_base(&env, &config, client, &base).await;
        let unknown = |why| unexpected(format!("it does not load the base at offset {at}, and {why}"));
        let Some(BadBase { refused, start, .. }) = examined.map_err(unknown)? else {
            return Err(error);
        };
        if start.is_none() && on_failure == OnFailure::Refuse {
            return Err(ScratchError::BadBase(at, Box::new(refused)));
        }
        let journal = client.describe(REBUILD_CONFIRM_DEADLINE).await;
        let journal = journal.map_err(|error| unexpected(error.to_string()))?;
        (*self, _) = Scratch::start(&env, &config, client, &journal).await?;
        if let Some(start) = start {
            progress(format!(
                "starting before the base at offset {at}, because {refused}"
            ));
            return self
                .feed_from(client, (start, goal), None, on_failure, progress)
                .await;
        }
        let loader = Loader::find(&env, &config).await.map_err(unknown)?;
        let path = loader.path(BASE_RDB);
        download(&env, client, &base, &path).await.map_err(unknown)?;
        let cut = loader.cut_refused_keys(&path).await.map_err(unknown)?;
        let (span, file) = ((Some(base), goal), Some((path, cut.bytes)));
        let mut saved = self.feed_from(client, span, file, on_failure, progress).await?;
        let cause = ScratchError::BadBase(at, Box::new(refused)).to_string();
        (saved.failed.get_or_insert_default()).add_bad_base(at..goal, cause, cut.lines());
        Ok(saved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::{BaseName, Chain, Db, Repair, RepairKind, ReplId, WallTime};

    fn base(at: u64) -> Base {
        Base {
            name: BaseName {
                at: Offset::new(at),
                checksum: 1,
            },
            replid: ReplId::from_random([7; 20]),
            chain: Chain::EMPTY,
            groups: 1,
            db: Db::new(0),
            captured: WallTime::from_ms(0),
            bytes: 18,
            rdb_version: 10,
            server: String::new(),
            keys: 1,
            digest: 0,
        }
    }

    #[test]
    fn an_earlier_start_needs_the_whole_stream_and_no_repair_in_between() {
        let repair = Some(Repair::by(&base(30), RepairKind::FromMaster));
        let bases = [
            base(10),
            base(20),
            base(30).marked(repair),
            base(40).marked(repair),
        ];
        let starts = |bad: usize, beginning| {
            let starts = starts_before(&bases[bad], bases.to_vec(), Offset::new(beginning));
            Vec::from_iter(starts.iter().map(|it| it.as_ref().map_or(0, |it| it.at().get())))
        };
        assert_eq!(starts(1, 0), [10, 0]);
        assert_eq!(starts(1, 10), [10]);
        assert_eq!(starts(1, 11), [0; 0]);
        assert_eq!(starts(2, 0), [0; 0]);
        assert_eq!(starts(3, 0), [30]);
    }
}
