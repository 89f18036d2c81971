//! Copies the journal's users and parameters into an archive.

use super::job::Job;
use super::trouble::Trouble;
use crate::limits::{CONFIRM_DEADLINE, TRIAL_RETRY_EVERY};
use redoubt_types::SettingsTable;
use std::time::Duration;

/// The bounds of the pause between two looks at the journal.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Archives each change within about `age_max`. Runs for ever.
pub(super) async fn archive_settings(job: Job) {
    let mut trouble = Trouble::new(&job);
    let (mut table, mut archived) = (SettingsTable::default(), 0);
    loop {
        let mut pause = (job.config.age_max / 2).clamp(PAUSE_MIN, PAUSE_MAX);
        let update = job
            .client
            .settings_since(table.revision(), CONFIRM_DEADLINE)
            .await;
        match update.map(|update| table.update(update)) {
            Ok(()) if table.revision() == archived => trouble.succeeded(),
            Ok(()) => match job.archive.put_settings(&table.to_settings()).await {
                Ok(()) => {
                    archived = table.revision();
                    trouble.succeeded();
                }
                Err(error) => {
                    trouble.store_failed(format!("users and parameters are not archived: {error}"));
                    pause = pause.min(TRIAL_RETRY_EVERY);
                }
            },
            Err(error) => {
                let why = format!("can't read the ACL users and CONFIG parameters from the journal: {error}");
                trouble.journal_failed(why).await;
            }
        }
        job.env.sleep(pause).await;
    }
}
