//! Gives the server all settings during a takeover, and creates the session's recorder. An adopted server's settings go to the journal instead.

use super::{Applier, ApplierState, ApplyError, write_defaults};
use crate::cell::access::needs_login;
use crate::cell::settings::changes::Changes;
use crate::cell::settings::record::{Recorder, state_of, turn_on};
use crate::cell::settings::server::{CallError, USER_RIGHTS};
use crate::cell::settings::{adopt, server};
use crate::session::Session;
use crate::session::limits::JOURNAL_DEADLINE;
use crate::session::upstream::Control;
use redoubt_client::WriterError;
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_resp::configuration::Lines;
use redoubt_types::warning::with_remedy;
use redoubt_types::{Epoch, RunId, SettingsEdit, SettingsUpdate};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::OwnedMutexGuard;

/// Keeps the standby's task from writing to a server that serves, or is about to serve.
pub(crate) struct ServingGuard(OwnedMutexGuard<ApplierState>);

impl ServingGuard {
    /// Notes the changes that the ended session has not committed. They would otherwise appear if the server served again.
    pub(crate) fn end(mut self, session: &Session) {
        let recorder = session.recorder();
        let recorder = recorder.filter(|_| !planted::on("h32_uncommitted_changes_stay"));
        self.0.undo = recorder.map(|recorder| (session.run_id, recorder.changes().undo()));
    }
}

impl Applier {
    /// Gives the server all settings. The cell holds `epoch`, so no earlier writer can commit another change.
    ///
    /// # Errors
    /// When the server must not serve.
    pub(crate) async fn prepare_to_serve(
        &self,
        epoch: Epoch,
        run_id: RunId,
    ) -> Result<(ServingGuard, Recorder), ApplyError> {
        let mut state = Arc::clone(&self.state).lock_owned().await;
        let mut is_new = self.is_journal_new.load(Ordering::Relaxed);
        let revision = state.table.revision();
        let mut update = self.client.settings_since(revision, JOURNAL_DEADLINE).await?;
        if !is_new && update.revision == 0 {
            // A promotion may have kept the first session without its settings. No earlier release can read a paired journal anyway.
            let described = self.client.describe_with_region(JOURNAL_DEADLINE).await;
            is_new = described
                .map_err(|error| WriterError::Unavailable(error.to_string()))?
                .1
                .is_some();
        }
        if is_new && update.revision == 0 {
            match turn_on(&self.client, epoch, JOURNAL_DEADLINE).await {
                // The recorder tries again, and warns.
                Err(WriterError::Refused { .. }) => {}
                settings => update = settings?.into(),
            }
        }
        let mut control = self.connect(run_id).await?;
        let has_rights = server::has_user_rights(&mut control, self.upstream.own_user()).await?;
        if self.is_first_session.load(Ordering::Relaxed)
            && update.is_on
            && !planted::on("h32_adoption_keeps_no_settings")
            && server::is_master(&mut control).await?
        {
            // Only an adopted server is a master before the journal's first session.
            if !has_rights {
                let cause = "the proxy lacks permission to read the adopted server's users, so a failover would lose them and their passwords";
                let remedy = format!(
                    "Send `ACL SETUSER {} {USER_RIGHTS}` to that server. To accept that loss, run `redoubt settings off`.",
                    self.upstream.own_user()
                );
                return Err(ApplyError::Refused(with_remedy(cause, &remedy)));
            }
            self.adopt(&mut state, update, &mut control, (epoch, run_id))
                .await?;
        } else {
            // Somebody may have changed the server directly. With many users, only the parameters are worth the time.
            if state.has_few_users() {
                state.complete = None;
            }
            let mut result = self.apply(&mut state, update, run_id).await;
            if result.is_ok() {
                result = self.write_parameters(&state, &mut control, run_id).await;
            }
            if result.is_ok() {
                result = self.check_login(&state.table).await;
            }
            state.complete.take_if(|_| result.is_err());
            self.publish(&state, run_id, self.env.now(), result)?;
        }
        self.record_login(&mut state, epoch).await?;
        // The standby's task begins anew after the session.
        self.status.send_replace(None);

        let table = &state.table;
        let lines = Lines::from_setting(table.get(&Lines::setting_name()));
        *lock(&self.lines_at_takeover) = Some((table.revision(), lines));
        let mut known = state.configured.clone();
        if state.has_few_users() {
            known = server::read_users_except(&mut control, |_| false)
                .await?
                .unwrap_or_default();
        } else {
            for entry in table.entries().filter(|entry| entry.name.is_user()) {
                match entry.value.clone() {
                    Some(rules) => known.insert(entry.name.clone(), rules),
                    None => known.remove(&entry.name),
                };
            }
        }
        known.extend(server::read_all_parameters(&mut control).await?);
        let journal = state_of(table);
        let changes = Changes::new(known, table, server::count_executed(&mut control).await?);
        let has_changed = Arc::clone(&self.has_changed);
        let parts = (self.env.clone(), self.client.clone(), has_changed);
        let recorder = Recorder::new(
            parts,
            (Arc::clone(&self.originals), run_id),
            changes,
            journal,
            has_rights,
            is_new,
        );
        Ok((ServingGuard(state), recorder))
    }

    /// Makes the journal keep the settings of an adopted server. Its clients may have changed them until now, so the server gets none.
    async fn adopt(
        &self,
        state: &mut ApplierState,
        update: SettingsUpdate,
        control: &mut Control,
        (epoch, run_id): (Epoch, RunId),
    ) -> Result<(), ApplyError> {
        state.table.update(update);
        // Many users can take longer than one attempt to serve may take. The next attempt must then go on.
        if state.complete != Some(run_id) || state.has_few_users() {
            let edit = SettingsEdit {
                entries: adopt::read(control, &state.table).await?,
                ..Default::default()
            };
            if !edit.entries.is_empty() {
                self.commit(state, epoch, &edit).await?;
            }
        }
        state.complete = Some(run_id);
        state.read_configured(control).await?;
        Ok(write_defaults(&state.table, control).await?)
    }

    /// Records that the server demands a login, before any client relies on that.
    async fn record_login(&self, state: &mut ApplierState, epoch: Epoch) -> Result<(), ApplyError> {
        let mut lines = Lines::from_setting(state.table.get(&Lines::setting_name()));
        if lines.needs_login || !state.table.is_on() {
            return Ok(());
        }
        lines.needs_login = needs_login(&self.env, &self.upstream)
            .await
            .map_err(CallError::from)?;
        let mut edit = SettingsEdit::default();
        edit.entries.push(lines.to_setting());
        match lines.needs_login {
            true => self.commit(state, epoch, &edit).await,
            false => Ok(()),
        }
    }

    async fn commit(
        &self,
        state: &mut ApplierState,
        epoch: Epoch,
        edit: &SettingsEdit,
    ) -> Result<(), ApplyError> {
        let revision = state.table.revision();
        self.client
            .edit_settings(epoch, revision, edit, JOURNAL_DEADLINE)
            .await?;
        state
            .table
            .update(self.client.settings_since(revision, JOURNAL_DEADLINE).await?);
        Ok(())
    }

    async fn write_parameters(
        &self,
        state: &ApplierState,
        control: &mut Control,
        run_id: RunId,
    ) -> Result<(), ApplyError> {
        if state.has_few_users() {
            return Ok(());
        }
        write_defaults(&state.table, control).await?;
        let parameters = state.table.entries().filter(|entry| !entry.name.is_user());
        self.write(control, run_id, parameters).await
    }
}
