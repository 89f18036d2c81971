//! Starts a new shard's journal with a restored RDB, as an adoption does with a running server's RDB.

use super::merge::MERGED;
use super::{MergedRdb, ShardedError};
use crate::source::StreamPosition;
use redoubt_client::{Client, Session, WriterError};
use redoubt_rdb::Digest;
use redoubt_types::limits::LEASE;
use redoubt_types::{Base, Chain, HolderId, Offset, ReplId, RunId};
use std::time::Duration;

/// The time limit for one request. The commit of a base involves every node.
const DEADLINE: Duration = Duration::from_secs(60);
/// The offset of the first base. Offset 0 would mean that the journal is empty.
const BASE_OFFSET: Offset = Offset::new(1);

impl MergedRdb {
    /// Whether `target` holds exactly this dataset. Otherwise it holds nothing.
    ///
    /// # Errors
    /// When `target` holds anything else, or does not answer.
    pub async fn is_loaded_in(&self, target: &Client) -> Result<bool, ShardedError> {
        let journal = target.describe(DEADLINE).await?;
        let digest = self.summary.digest.to_u128();
        // Without a digest, nothing shows that an earlier run has loaded the same dataset.
        let is_same =
            self.summary.digest != Digest::UNKNOWN && journal.base.is_some_and(|base| base.digest == digest);
        match journal.position.tail {
            Offset::ZERO if journal.writer.session.is_none() => Ok(false),
            BASE_OFFSET if is_same => Ok(true),
            _ => Err(ShardedError::InUse(target.journal().clone())),
        }
    }

    /// Makes this file the first base of the shard `target`, which has no cells yet. The shard gets the users and parameters of `model`,
    /// and requires servers with that journal's modules. The call is safe to repeat.
    ///
    /// # Errors
    /// When `target` is in use, or a request fails.
    pub async fn load_into(
        &self,
        target: &Client,
        model: &Client,
        progress: impl FnMut(String) + Send,
    ) -> Result<(), ShardedError> {
        let (env, target) = (&self.dir.env, target.as_shard_writer());
        let (is_loaded, base) = (self.is_loaded_in(&target).await?, self.manifest());
        let users = model.settings(DEADLINE).await?;
        if users.is_on {
            let import = target.change_settings(None, DEADLINE, |settings| {
                let before = settings.clone();
                settings.import(&users);
                *settings != before
            });
            import.await?;
        }
        // The file has the scratch server's format, which may be newer than that of the model's servers (H17).
        let written_by = model.describe(DEADLINE).await?.writer.session;
        let server = match written_by
            .as_ref()
            .and_then(|session| session.server.split_once(", "))
        {
            Some((_, capabilities)) => format!("{}, {capabilities}", base.server),
            None => base.server.clone(),
        };
        if !is_loaded {
            let rdb = self.dir.path.join(MERGED);
            target.upload_base(&base, &rdb, None, progress).await?;
        }
        let holder = loop {
            if let Some(holder) = HolderId::new(env.random_nonzero()) {
                break holder;
            }
        };
        let acquire = || target.acquire(holder, "redoubt shards restore", LEASE, DEADLINE);
        let mut grant = acquire().await;
        if let Err(WriterError::LeaseHeld { .. }) = grant {
            // An interrupted restore may have left its lease.
            env.sleep(2 * LEASE).await;
            grant = acquire().await;
        }
        let epoch = grant?.epoch;
        if !is_loaded {
            target.adopt_base(&base, epoch, DEADLINE).await?;
        }
        // Without a session record, proxies would wait for an adopted server (H22).
        let session = Session {
            epoch,
            run_id: RunId::from_random(env.random_bytes()),
            at: BASE_OFFSET,
            server,
        };
        target.record_session(&session, DEADLINE).await?;
        Ok(target.release(epoch, holder, None, DEADLINE).await?)
    }

    fn manifest(&self) -> Base {
        let replid = ReplId::from_random(self.dir.env.random_bytes());
        let position = StreamPosition {
            at: BASE_OFFSET,
            chain: Chain::behind_adopted(self.checksum),
            captured: self.dir.env.wall(),
            ..StreamPosition::default()
        };
        position.manifest(replid, &self.summary, self.checksum)
    }
}
