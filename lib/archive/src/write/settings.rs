//! Copies the journal's users and parameters into an archive.

use crate::limits::CONFIRM_DEADLINE;
use crate::store::JournalArchive;
use redoubt_client::Client;
use redoubt_env::Env;
use std::time::Duration;

/// The bounds of the pause between two looks at the journal.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Archives each change within about `age_max`. Runs for ever.
pub(super) async fn archive_settings(env: Env, client: Client, archive: JournalArchive, age_max: Duration) {
    let (mut archived, mut last_error) = (0, None);
    loop {
        let update = async {
            let newer = client.settings_newer_than(archived, CONFIRM_DEADLINE).await;
            if let Some(settings) = newer.map_err(|e| e.to_string())? {
                archive.put_settings(&settings).await.map_err(|e| e.to_string())?;
                archived = settings.revision;
            }
            Ok::<_, String>(())
        };
        let error = update.await.err();
        if let Some(why) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!("users and parameters are not archived for now: {why}");
        }
        last_error = error;
        env.sleep((age_max / 2).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}
