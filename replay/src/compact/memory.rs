//! Checks that a scratch server would fit into this host's memory. If it would not, a full sync can qualify the standby instead.

use super::compactor::Compactor;
use super::error::{CompactionError, Shortage};
use super::inspect::inspect;
use super::notes::Offer;
use super::servers::servers;
use crate::config::{CATCH_UP_POLL_EVERY, LIVE_REPLICA_WAIT, RELOAD_DEADLINE, RELOAD_PAUSE};
use crate::scratch::memory::free_bytes;
use redoubt_client::Description;
use redoubt_env::simulation;

/// A server needs at least this much memory for a key, beyond the key's bytes in an RDB.
const KEY_BYTES_MIN: u64 = 40;

impl Compactor {
    /// Returns the shortage, if a copy of the dataset does not fit. The base gives the dataset's size if no live server does.
    pub(super) async fn shortage(&self, journal: &Description) -> Option<Shortage> {
        let free = match simulation::injects("a scratch server would not fit") {
            true => 0,
            false => free_bytes(&self.shared.env)?,
        };
        let base = journal.base.as_ref();
        let mut needed = base.map_or(0, |base| base.bytes + base.keys * KEY_BYTES_MIN);
        let server = servers(&self.shared).witness();
        if let Some(server) = server
            && let Ok(live) = inspect(&self.shared, &self.config, &server).await
        {
            needed = live.dataset_bytes.max(base.map_or(0, |base| base.bytes));
        }
        (needed > free).then_some(Shortage { needed, free })
    }

    /// Whether this replay declines its turn, because only another replay has a standby. It does not decline twice in a row: the leader
    /// returns the turn only if that replay can't compact.
    pub(super) fn declines(&self) -> bool {
        let now = self.shared.env.now();
        let has_other_standby = (self.notes.offers().iter()).any(|(offer, _)| *offer != Offer::Master);
        let lacks_standby = servers(&self.shared).own_standby().is_none();
        let mut standby = self.standby();
        let has_declined = (standby.declined_at).is_some_and(|at| now.since(at) < 3 * LIVE_REPLICA_WAIT);
        let declines = lacks_standby && has_other_standby && !has_declined;
        standby.declined_at = declines.then_some(now);
        declines
    }

    /// Whether a full sync has qualified the standby so recently that another one would not help.
    pub(super) fn has_reloaded(&self) -> bool {
        let reloaded_at = self.standby().reloaded_at;
        reloaded_at.is_some_and(|at| self.shared.env.now().since(at) < RELOAD_PAUSE)
    }

    /// Gives the standby a full sync. It has then seen the same bytes as a scratch server, so it is qualified.
    ///
    /// # Errors
    /// Says why the standby has not qualified.
    pub(super) async fn reload(&self, progress: &(dyn Fn(String) + Send + Sync)) -> Result<(), String> {
        let (shared, env) = (&self.shared, &self.shared.env);
        let standby = servers(shared).own_standby();
        let standby = standby.ok_or("this replay feeds no standby")?;
        let link = standby.own_links.first().unwrap_or(&standby.address);
        let text = |error: CompactionError| error.to_string();
        let before = inspect(shared, &self.config, &standby).await.map_err(text)?;
        let stamp = (before.stamp).map_err(|why| format!("{standby} can't qualify, because {why}"))?;

        simulation::reached("a full sync qualifies a standby");
        tracing::warn!(
            "{standby} gets a full sync, because a scratch server would not fit into this host's memory"
        );
        progress(format!(
            "giving {standby} a full sync, instead of starting a scratch server"
        ));
        self.standby().reloaded_at = Some(env.now());
        shared.reload(link);
        let (until, mut linked_at) = (env.now().plus(RELOAD_DEADLINE), env.now());
        while !shared.registry().is_reloaded(link) {
            if shared.registry().has_link(link) {
                linked_at = env.now();
            }
            // A server that has been promoted does not come back.
            if env.now() > until || env.now().since(linked_at) > LIVE_REPLICA_WAIT {
                return Err(format!("{standby} has not finished its full sync"));
            }
            env.sleep(CATCH_UP_POLL_EVERY).await;
        }
        // A replica may announce another server's address.
        let after = inspect(shared, &self.config, &standby).await.map_err(text)?;
        let base = self.describe().await.map_err(text)?.base;
        let base = shared.registry().starts.start_for(base);
        if after.loaded_keys != Some(base.map_or(0, |base| base.keys)) {
            return Err(format!("{standby} does not show that it has loaded the base"));
        }
        self.standby().qualified = Some(stamp);
        Ok(())
    }
}
