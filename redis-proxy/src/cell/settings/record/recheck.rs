//! Runs the recorder's task, which retries the changes that the journal does not keep yet, and notices when a limit has ended.

use super::Recorder;
use crate::cell::settings::server;
use crate::session::Session;
use crate::session::upstream::protected_connections::{UserLimit, UserSpace};
use crate::session::upstream::prove;
use redoubt_client::SettingsState;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{SettingName, SettingsEdit, SettingsTable, SettingsUpdate};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often the proxy checks whether the reason for a refusal or a warning has ended.
const RECHECK_EVERY: Duration = Duration::from_secs(1);
/// Missing rights are tried at only every third check, because the server counts each try as an error.
const CHECKS_PER_RIGHTS_TRY: u64 = 3;

impl Recorder {
    /// Makes `session` record its changes. The returned future must run while the session lasts.
    pub(crate) fn attach(mut self, session: Arc<Session>) -> impl Future<Output = ()> {
        self.client_limits = Arc::clone(&session.services.client_limits);
        self.publish_limits();
        let recorder = Arc::new(self);
        session
            .services
            .before_barrier
            .get_or_init(|| Arc::clone(&recorder) as _);
        session.peers.limit_users(Arc::clone(&recorder) as _);
        async move {
            let mut retry = recorder.env.retry();
            for check in 0..u64::MAX {
                match recorder.try_commit(session.epoch, &SettingsEdit::default()).await {
                    Ok(None) => retry.succeeded(),
                    Ok(Some(why)) => {
                        let cause =
                            format!("a failover would lose the changes of users and parameters: {why}");
                        let remedy = "Run `redoubt settings on`. The journal then keeps the changes that \
                                      were made on this master. To accept the loss, run `redoubt settings off`.";
                        retry.failed(recorder.env.now(), Warning::new(Topic::Retry, cause, remedy));
                    }
                    // The lease shows a journal that can't be reached.
                    Err(_) => {}
                }
                recorder.env.sleep(RECHECK_EVERY).await;
                recorder
                    .recheck_limit(&session, check % CHECKS_PER_RIGHTS_TRY == 0)
                    .await;
            }
        }
    }

    /// Notices that an administrator has granted rights or made space.
    async fn recheck_limit(&self, session: &Session, tries_rights: bool) -> Option<()> {
        if self.limit()? == UserLimit::NoRights && tries_rights {
            let mut control = prove(session, &self.env).await.ok()?.control;
            let own_user = session.upstream.own_user();
            if server::has_user_rights(&mut control, own_user).await.ok()? {
                let is_known = |name: &SettingName| self.changes().has_user(name);
                let users = server::read_users_except(&mut control, is_known).await.ok()??;
                self.changes().learn(users);
                self.has_rights.store(true, Ordering::Relaxed);
            }
        }
        let _ordered = self.unkept.lock().await;
        let revision = self.journal().revision;
        let update = self.client.settings_since(revision, RPC_DEADLINE).await.ok()?;
        if let Some(state) = replaced_state(revision, update) {
            *self.journal() = state;
        }
        Some(())
    }
}

/// Returns the journal's state, if an administrator has changed the settings since `revision`.
fn replaced_state(revision: u64, update: SettingsUpdate) -> Option<SettingsState> {
    // Only an administrator's change replaces all entries.
    (update.is_whole && update.revision != revision).then(|| {
        let mut table = SettingsTable::default();
        table.update(update);
        super::state_of(&table)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::Settings;

    #[test]
    fn the_known_size_stays_until_an_administrator_changes_the_settings() {
        let mut settings = Settings::default();
        (settings.revision, settings.is_on) = (7, true);
        let mut update = SettingsUpdate::from(settings);
        assert_eq!(replaced_state(7, update.clone()), None);

        let state = replaced_state(6, update.clone()).unwrap();
        assert_eq!((state.revision, state.is_on), (7, true));

        update.is_whole = false;
        assert_eq!(replaced_state(6, update), None);
    }
}
