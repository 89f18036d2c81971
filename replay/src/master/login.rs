//! Decides whether a replay without a password may feed replicas. It may not if the servers demand a login, because every peer of its port
//! would get the data that the login protects.

use super::shared::Shared;
use crate::config::{HANDSHAKE_DEADLINE, LOGIN_CHECK_EVERY};
use redoubt_client::{Reason, WriterError};
use redoubt_resp::configuration::Lines;
use redoubt_types::Settings;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use std::sync::Arc;

pub(super) const CAUSE: &str =
    "the servers demand a login, but the replay has no password, so it refuses every replica that connects";
pub(super) const REMEDY: &str = "Run `CONFIG SET masterauth PASSWORD` on each server of this replay, and add that to its configuration. \
                                 Then set `listen-password-file` of redoubt-replay to a file with that password, and restart the replay. \
                                 To give the data to replicas without a password, restart it with `--allow-no-login` instead.";

/// Returns why the replay must refuse a new replica.
pub(super) async fn refusal(shared: &Shared) -> Option<String> {
    if !shared.checks_login {
        return None;
    }
    // A password for the servers shows the same as the journal's record, which is absent while the settings are off.
    if shared.login_file.is_some() {
        return Some(CAUSE.to_owned());
    }
    match shared.client.settings(HANDSHAKE_DEADLINE).await {
        Ok(settings) => needs_login(&settings).then(|| CAUSE.to_owned()),
        // A reader's certificate may never read the settings.
        Err(WriterError::Refused {
            reason: Reason::Forbidden,
            ..
        }) => None,
        Err(error) => Some(format!(
            "the replay has no password, and can't learn whether the servers demand a login: {error}"
        )),
    }
}

/// Names the missing password in the replay's report. A master has no link, so no refusal would show it before the server's next start.
pub(crate) async fn report_missing_password(shared: Arc<Shared>) {
    if !shared.checks_login {
        return;
    }
    let (mut retry, mut revision, mut is_recorded) = (shared.env.retry(), 0, false);
    loop {
        if let Ok(Some(settings)) = shared.client.settings_newer_than(revision, RPC_DEADLINE).await {
            (revision, is_recorded) = (settings.revision, needs_login(&settings));
        }
        match is_recorded || shared.login_file.is_some() {
            true => retry.failed(shared.env.now(), Warning::new(Topic::Setting, CAUSE, REMEDY)),
            false => retry.succeeded(),
        }
        shared.env.sleep(LOGIN_CHECK_EVERY).await;
    }
}

fn needs_login(settings: &Settings) -> bool {
    Lines::from_setting(settings.get(&Lines::setting_name())).needs_login
}
