//! Loads the journal's base into an empty target, so that the target can follow the stream from there.
//!
//! A target never looks complete before the whole base is applied and its checksum has matched. Until then, its position names the loaded
//! part and no offset. A replay that finds such a position generates the same effects (commands) again, skips those that the target has,
//! and continues. If the base is gone, or the loaded part does not match the base, the replay starts again. Its first batch then empties
//! the target.

use super::SinkError;
use super::base::BaseEffects;
use super::batch::{BATCH_COMMANDS_MAX, Batch};
use super::follow::{Follower, Over};
use super::position::{Loading, Place, Standing};
use super::target::Target;
use super::translate::{POSITION_DB, effect};
use crate::config::BASE_CHUNK_DEADLINE;
use redoubt_client::{BaseReader, ClientError};
use redoubt_env::planted;
use redoubt_types::Base;
use redoubt_types::limits::RPC_DEADLINE;
use std::slice;

/// A base that is being downloaded and turned into effects.
struct Source {
    reader: BaseReader,
    effects: BaseEffects,
}

impl Source {
    /// Reads until an effect is available. Returns `false` once the whole base is read and its checksum has matched.
    async fn fill(&mut self) -> Result<bool, Over> {
        while self.effects.next().is_none() {
            match self.reader.next().await.map_err(unread)? {
                Some(bytes) => self.effects.push(&bytes).map_err(SinkError::from)?,
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Skips the effects that the target already has. Returns `false` if they are not a part of this base.
    async fn pass(&mut self, had: Loading) -> Result<bool, Over> {
        while self.effects.given().effects < had.effects {
            if !self.fill().await? {
                return Ok(false);
            }
            self.effects.pop();
        }
        Ok(self.effects.given() == had)
    }
}

fn unread(error: ClientError) -> Over {
    Over::Again(format!("the journal's base can't be read: {error}"))
}

impl Follower {
    /// Brings an empty or partly loaded target to the first position from which it can follow the stream. The connection is in a
    /// transaction afterwards.
    pub(super) async fn load(&mut self, target: &mut Target, found: Standing) -> Result<Place, Over> {
        let mut had = match found {
            Standing::Loading(loading) => Some(loading),
            _ => None,
        };
        let Some(base) = self.base(had).await? else {
            target.multi().await.map_err(|e| self.over(e))?;
            return Ok(Place::beginning());
        };
        let reads = target.reads(&self.config.position_key, base.rdb_version).await;
        if !reads.map_err(|e| self.over(e))? {
            let state = target.state().await.map_err(|e| self.over(e))?;
            return Err(self.unreadable(&base, state.server));
        }
        target.multi().await.map_err(|e| self.over(e))?;
        had = had.filter(|had| had.base == base.name);
        let mut source = self.source(&base);
        if let Some(loading) = had
            && !source.pass(loading).await?
        {
            had = None;
            source = self.source(&base);
        }
        tracing::info!(
            target = self.config.into.address(),
            at = base.at().get(),
            keys = base.keys,
            bytes = base.bytes,
            effects_before = had.map_or(0, |had| had.effects),
            "giving it the journal's base"
        );
        let (end, mut before) = (Place::of(&base), found);
        let mut batch = Batch::new(end.clone());
        if had.is_none() && before != Standing::Empty {
            let emptied = [
                effect(&[b"FLUSHALL"], POSITION_DB),
                effect(&[b"FUNCTION", b"FLUSH"], POSITION_DB),
            ];
            batch.push(&emptied, &end, base.captured);
        }
        while source.fill().await? {
            let Some(effect) = source.effects.next() else {
                break;
            };
            let effect = slice::from_ref(effect);
            if !batch.has_room_for(effect, self.pace.batch_max(BATCH_COMMANDS_MAX)) {
                let after = if planted::on("a_part_of_a_base_looks_whole") {
                    Standing::At(end.clone())
                } else {
                    Standing::Loading(source.effects.given())
                };
                let full = std::mem::replace(&mut batch, Batch::new(end.clone()));
                self.commit(target, full, &before, &after).await?;
                before = after;
                continue;
            }
            batch.push(effect, &end, base.captured);
            source.effects.pop();
        }
        // This check must pass before the position names the base's offset.
        let place = source.effects.end().map_err(SinkError::from)?;
        self.commit(target, batch, &before, &Standing::At(place.clone()))
            .await?;
        Ok(place)
    }

    fn source(&self, base: &Base) -> Source {
        Source {
            reader: self.client.read_base(base, 0, BASE_CHUNK_DEADLINE),
            effects: BaseEffects::new(self.translator.clone(), base),
        }
    }

    /// Chooses the base to load. It prefers the base that the target has partly loaded, if the stream after that base still exists.
    /// Otherwise it returns the journal's current base, or `None` if there is none yet.
    async fn base(&self, had: Option<Loading>) -> Result<Option<Base>, Over> {
        if let Some(had) = had {
            let (bases, beginning) = self.client.bases().await.map_err(unread)?;
            let same = bases.into_iter().find(|base| base.name == had.base);
            if let Some(base) = same.filter(|base| base.at() >= beginning) {
                return Ok(Some(base));
            }
        }
        let journal = self.client.describe(RPC_DEADLINE).await.map_err(unread)?;
        if journal.base.is_none() && had.is_some() {
            return Err(Over::Again(
                "the node that answered knows of no base yet".to_owned(),
            ));
        }
        Ok(journal.base)
    }

    fn unreadable(&self, base: &Base, own: String) -> Over {
        let target = self.config.into.address().to_owned();
        Over::Final(SinkError::UnreadableBase {
            target,
            own,
            at: base.at(),
            server: base.server.clone(),
            rdb_version: base.rdb_version,
        })
    }
}
