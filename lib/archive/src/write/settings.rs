//! Copies the journal's users and parameters into an archive.

use super::job::Job;
use super::trouble::Trouble;
use crate::limits::{CONFIRM_DEADLINE, TRIAL_RETRY_EVERY};
use crate::store::ArchiveError;
use redoubt_env::planted;
use redoubt_types::SettingsTable;
use std::time::Duration;

/// The bounds of the pause between two looks at the journal.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Archives each change within about `age_max`, and uploads the newest revision again if the store loses it. Runs for ever.
pub(super) async fn archive_settings(job: Job) {
    let mut trouble = Trouble::new(&job);
    let (mut table, mut intact) = (SettingsTable::default(), None);
    // The revision that the store was last seen to have, and when.
    let mut archived = (0, job.env.now());
    loop {
        let mut pause = (job.config.age_max / 2).clamp(PAUSE_MIN, PAUSE_MAX);
        let update = job
            .client
            .settings_since(table.revision(), CONFIRM_DEADLINE)
            .await;
        let may_be_lost = job.env.now().since(archived.1) >= job.inspection_pause()
            && !planted::on("lost_settings_stay_lost");
        match update.map(|update| table.update(update)) {
            Ok(()) if table.revision() == archived.0 && !may_be_lost => trouble.succeeded(),
            Ok(()) => match archive(&job, &table, &mut intact).await {
                Ok(()) => {
                    archived = (table.revision(), job.env.now());
                    trouble.succeeded();
                }
                Err(error) => {
                    trouble.store_failed("users and parameters are not archived: ", &error);
                    pause = pause.min(TRIAL_RETRY_EVERY);
                }
            },
            Err(error) => {
                let why = format!("can't read the ACL users and CONFIG parameters from the journal: {error}");
                trouble.journal_failed(why).await;
            }
        }
        // The stream names the revision even if its upload has failed, so that a drill fails too.
        job.condition
            .send_modify(|condition| condition.settings_revision = Some(table.revision()));
        job.env.sleep(pause).await;
    }
}

async fn archive(
    job: &Job,
    table: &SettingsTable,
    intact: &mut Option<(u64, u64)>,
) -> Result<(), ArchiveError> {
    match job.archive.has_settings(table.revision(), intact).await? {
        true => Ok(()),
        false => job.archive.put_settings(&table.to_settings()).await,
    }
}
