//! Applies one transaction to the target and handles its outcome.

use super::batch::{Batch, Outcome};
use super::detach::write_position;
use super::follow::{DisconnectReason, Follower};
use super::position::{Place, Stage, TargetState};
use super::target::{Target, TargetError};
use super::{SinkError, refused};
use redoubt_env::planted;
use redoubt_types::Db;

impl Follower {
    /// Executes `batch`, which moves the target from `before` to `after`. The connection must be inside a `MULTI`. Afterwards the
    /// connection is inside the `MULTI` of the next batch.
    pub(crate) async fn commit(
        &mut self,
        target: &mut Target,
        mut batch: Batch,
        before: &TargetState,
        after: &TargetState,
    ) -> Result<(), DisconnectReason> {
        self.check_databases(&batch).await?;
        (self.own_position.stage, self.own_position.place) = match after {
            TargetState::At(place) => (Stage::Following, place.clone()),
            TargetState::Loading(loading) => (Stage::Loading(*loading), Place::default()),
            TargetState::Empty => (Stage::Following, Place::default()),
        };
        let value = self.own_position.to_string();
        if planted::on("position_apart_from_the_data") {
            batch.finish_without_position();
        } else {
            batch.finish(&self.config.position_key, &value);
        }
        let attempts = match &self.uncertain_batch {
            Some((at, attempts)) if at == before => attempts + 1,
            _ => 1,
        };
        self.uncertain_batch = Some((before.clone(), attempts));
        self.may_have_written = true;
        match target.apply(&batch, &self.config.position_key, &value).await? {
            Outcome::Applied => {}
            // The next connection finds out which replay owns the target now.
            Outcome::PositionChanged => {
                return Err(DisconnectReason::Retry(
                    "another client has changed the target's position key".to_owned(),
                ));
            }
            Outcome::RetryLater(why) => {
                self.uncertain_batch = None;
                return Err(DisconnectReason::Retry(why));
            }
            Outcome::Failed(failure) => {
                if failure.applied {
                    self.mark_broken(batch.end()).await;
                }
                return Err(SinkError::Failed(failure).into());
            }
        }
        self.uncertain_batch = None;
        self.retry.succeeded();
        self.progress
            .record_applied(&self.own_position.place, batch.captured(), batch.commands());
        let pause = self.rate_limit.record_sent(batch.commands(), self.env.now());
        if !pause.is_zero() {
            self.env.sleep(pause).await;
        }
        Ok(())
    }

    /// Checks that the target has the databases that `batch` selects. It uses another connection, because the main one is in a transaction.
    async fn check_databases(&mut self, batch: &Batch) -> Result<(), DisconnectReason> {
        let unchecked: Vec<Db> = batch.selected().difference(&self.known_dbs).copied().collect();
        if unchecked.is_empty() {
            return Ok(());
        }
        let mut target = Target::open(&self.env, &self.net, &self.config.into).await?;
        for db in unchecked {
            target.select(db).await?;
            self.known_dbs.insert(db);
        }
        Ok(())
    }

    /// Writes a mark to the target. The mark says that the target differs from the journal at `place`, so that no later run continues with
    /// this target. If the mark can't be written, this function only logs an error.
    pub(super) async fn mark_broken(&self, place: &Place) {
        let mut broken = self.own_position.clone();
        broken.stage = Stage::Broken;
        broken.place = place.clone();
        let key = &self.config.position_key;
        let marked = async {
            let failed = |e: TargetError| refused(&self.config.into, &e);
            let opened = Target::open(&self.env, &self.net, &self.config.into).await;
            let mut target = opened.map_err(failed)?;
            target.watch(key).await.map_err(failed)?;
            write_position(&mut target, &self.config.into, key, &broken).await
        };
        if let Err(error) = marked.await {
            tracing::error!(
                "empty the target: it differs from the journal, and can't be marked as such: {error}"
            );
        }
    }
}
