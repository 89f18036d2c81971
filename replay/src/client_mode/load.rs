//! Loads the journal's base into an empty target server, so that the target can follow the stream from there.
//!
//! The replay converts the base into commands, called *effects*. The target stores a record of its progress, called its *position*. During
//! the load, the position only says which part of the base is loaded. The replay marks the load as complete only after the whole base is
//! applied and the base's checksum has matched, so a partly loaded target never looks complete. From then on, the position holds the stream
//! offset that the target has reached.
//!
//! A replay that finds the position of an unfinished load generates the same effects again, skips those that the target has, and continues.
//! If the base is gone, or the loaded part does not match the base, the replay starts the load from the beginning. Its first batch then
//! empties the target.

use super::SinkError;
use super::base::BaseEffects;
use super::batch::{BATCH_COMMANDS_MAX, Batch};
use super::follow::{DisconnectReason, Follower};
use super::position::{Loading, Place, TargetState};
use super::target::Target;
use super::translate::{POSITION_DB, effect};
use crate::config::BASE_CHUNK_DEADLINE;
use redoubt_client::{BaseReader, ClientError};
use redoubt_env::planted;
use redoubt_types::Base;
use redoubt_types::limits::RPC_DEADLINE;
use std::slice;

/// A base that is being downloaded and turned into effects.
struct BaseSource {
    reader: BaseReader,
    effects: BaseEffects,
}

impl BaseSource {
    /// Reads until an effect is available. Returns `false` once the whole base is read and its checksum has matched.
    async fn fill(&mut self) -> Result<bool, DisconnectReason> {
        while self.effects.next().is_none() {
            match self.reader.next().await.map_err(base_read_error)? {
                Some(bytes) => self.effects.push(&bytes)?,
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Skips the effects that the target already has. Returns `false` if they are not a part of this base.
    async fn skip_loaded(&mut self, loaded: Loading) -> Result<bool, DisconnectReason> {
        while self.effects.loaded().effects < loaded.effects {
            if !self.fill().await? {
                return Ok(false);
            }
            self.effects.pop();
        }
        Ok(self.effects.loaded() == loaded)
    }
}

fn base_read_error(error: ClientError) -> DisconnectReason {
    DisconnectReason::Retry(format!(
        "can't download the journal's base for the target: {error}"
    ))
}

impl Follower {
    /// Brings an empty or partly loaded target to the first position from which it can follow the stream. On return, the connection has an
    /// open `MULTI`.
    pub(crate) async fn load(
        &mut self,
        target: &mut Target,
        found: TargetState,
    ) -> Result<Place, DisconnectReason> {
        let mut loaded = match found {
            TargetState::Loading(loading) => Some(loading),
            _ => None,
        };
        let Some(base) = self.choose_base(loaded).await? else {
            target.multi().await?;
            return Ok(Place::default());
        };
        let position_key = &self.config.position_key;
        if !target.reads_rdb_version(position_key, base.rdb_version).await? {
            let own = target.state().await?.server;
            return Err(DisconnectReason::Fatal(SinkError::UnreadableBase {
                target: self.config.into.address().to_owned(),
                own,
                at: base.at(),
                server: base.written_by().to_owned(),
                rdb_version: base.rdb_version,
            }));
        }
        target.multi().await?;
        loaded = loaded.filter(|loaded| loaded.base == base.name);
        let mut source = self.source(&base);
        if let Some(loading) = loaded
            && !source.skip_loaded(loading).await?
        {
            loaded = None;
            source = self.source(&base);
        }
        tracing::info!(
            target = self.config.into.address(),
            at = base.at().get(),
            keys = base.keys,
            bytes = base.bytes,
            effects_before = loaded.map_or(0, |loaded| loaded.effects),
            "loading the journal's base into the target"
        );
        let (end, mut before) = (Place::of_base(&base), found);
        let mut batch = Batch::new(end.clone());
        if loaded.is_none() && before != TargetState::Empty {
            let flush_commands = [
                effect(&[b"FLUSHALL"], POSITION_DB),
                effect(&[b"FUNCTION", b"FLUSH"], POSITION_DB),
            ];
            batch.push(&flush_commands, &end, base.captured);
        }
        while source.fill().await?
            && let Some(effect) = source.effects.next()
        {
            let effect = slice::from_ref(effect);
            if !batch.has_space_for(effect, self.rate_limit.batch_max(BATCH_COMMANDS_MAX)) {
                let after = if planted::on("a_part_of_a_base_looks_whole") {
                    TargetState::At(end.clone())
                } else {
                    TargetState::Loading(source.effects.loaded())
                };
                let full = std::mem::replace(&mut batch, Batch::new(end.clone()));
                self.commit(target, full, &before, &after).await?;
                before = after;
                continue;
            }
            batch.push(effect, &end, base.captured);
            source.effects.pop();
        }
        // `end` checks that the RDB is complete and has the expected digest. This check must pass before the base's offset is stored as the
        // target's position.
        let place = source.effects.end()?;
        self.commit(target, batch, &before, &TargetState::At(place.clone()))
            .await?;
        Ok(place)
    }

    fn source(&self, base: &Base) -> BaseSource {
        BaseSource {
            reader: self.client.read_base(base, 0, BASE_CHUNK_DEADLINE),
            effects: BaseEffects::new(self.translator.clone(), base),
        }
    }

    /// Chooses the base to load. It prefers the base that the target has partly loaded, if the stream after that base still exists.
    /// Otherwise it returns the journal's current base, or `None` if there is none yet.
    async fn choose_base(&self, loaded: Option<Loading>) -> Result<Option<Base>, DisconnectReason> {
        if let Some(loaded) = loaded {
            let (bases, beginning) = self.client.bases().await.map_err(base_read_error)?;
            let same = bases.into_iter().find(|base| base.name == loaded.base);
            if let Some(base) = same.filter(|base| base.at() >= beginning) {
                return Ok(Some(base));
            }
        }
        let journal = self.client.describe(RPC_DEADLINE).await;
        let journal = journal.map_err(base_read_error)?;
        if journal.base.is_none() && loaded.is_some() {
            return Err(DisconnectReason::Retry(
                "the target is loading a base, but the journal node that answered has none yet".to_owned(),
            ));
        }
        Ok(journal.base)
    }
}
