//! Reads and changes one journal of a pair, and waits for a result.

use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::{duration, output};
use redoubt_client::{Client, RegionAction, RegionReading};
use redoubt_env::Env;
use redoubt_types::{JournalName, Offset, RegionRole, RegionStatus};
use std::time::Duration;

pub(super) const POLL_EVERY: Duration = Duration::from_millis(50);
/// A mirror with less lag has caught up.
const CAUGHT_UP: Duration = Duration::from_secs(2);

/// The journal in one region.
pub(crate) struct Region {
    pub(super) env: Env,
    pub(super) client: Client,
}

/// Says why the other region does not answer, if that is so.
pub(super) fn silence(status: &RegionStatus) -> Option<String> {
    Some(format!(
        "the other region does not answer: {}",
        status.error.as_ref()?
    ))
}

/// Refuses a journal that has a dataset, but no session. Only the adopted server can serve it, so the other region's cells would wait for ever.
pub(super) fn refuse_unserved(region: &Region, seen: &RegionReading) -> Result<(), Failure> {
    let journal = &seen.journal;
    let is_unserved =
        journal.base.is_some() && journal.position.tail > Offset::ZERO && journal.writer.session.is_none();
    // The operator's journal has no cells.
    match is_unserved && region.client.journal().as_str() != redoubt_store::JOURNAL {
        true => Err(Failure::failed(
            "an adoption or a restore is unfinished in this journal, so no cell could serve it. Repeat `redoubt adopt` or the restore at the \
             source first. If the source is lost, keep using the adopted server, or save this journal's data with `redoubt export FILE`",
        )),
        false => Ok(()),
    }
}

impl Region {
    pub(crate) fn new(env: &Env, client: Client) -> Region {
        Region {
            env: env.clone(),
            client,
        }
    }

    pub(super) fn of_journal(&self, journal: &JournalName) -> Region {
        Region::new(&self.env, self.client.of_journal(journal))
    }

    pub(crate) async fn read(&self) -> Result<RegionReading, Failure> {
        self.client.region(REQUEST_TIMEOUT).await.map_err(Failure::from)
    }

    pub(super) async fn read_paired(&self) -> Result<RegionReading, Failure> {
        let reading = self.read().await?;
        match reading.status.own.partner {
            Some(_) => Ok(reading),
            None => Err(Failure::failed(
                "the journal has no mirror, and is none: see `redoubt mirror add`",
            )),
        }
    }

    pub(super) async fn check(&self, seen: &RegionReading, action: RegionAction) -> Result<(), Failure> {
        self.client
            .check_region_change(seen.status.own.revision, action)
            .await
            .map_err(Failure::from)
    }

    /// Requests `action`, and checks that the journal's state then `is_done`.
    pub(super) async fn change(
        &self,
        seen: &RegionReading,
        action: RegionAction,
        is_done: impl Fn(&RegionStatus) -> bool,
    ) -> Result<RegionReading, Failure> {
        self.client
            .change_region(seen.status.own.revision, action)
            .await?;
        let after = Some(self.read().await?).filter(|after| is_done(&after.status));
        after.ok_or_else(|| {
            Failure::unavailable(
                "the journal has changed meanwhile: see `redoubt status`, and run the command again",
            )
        })
    }

    /// Waits until `check` passes. Its error describes the progress. `done` begins the message after a timeout.
    pub(super) async fn wait<T>(
        &self,
        done: &str,
        timeout: Duration,
        check: impl Fn(&RegionStatus) -> Result<T, String>,
    ) -> Result<T, Failure> {
        let (began, progress) = (self.env.now(), output::progress_printer(&self.env));
        let ask = async || {
            let reading = self.read().await.map_err(|failure| failure.to_string());
            let result = reading.and_then(|reading| check(&reading.status));
            if let Err(why) = &result
                && (CAUGHT_UP..timeout).contains(&self.env.now().since(began))
            {
                progress(why.clone());
            }
            result
        };
        let result = self.env.poll_until(began.plus(timeout), POLL_EVERY, ask).await;
        result.map_err(|why| {
            let timeout = duration::format(timeout);
            Failure::unavailable(format!(
                "{done}, but after {timeout} {why}. See `redoubt health` in both regions, and run this command again"
            ))
        })
    }

    /// Waits until this mirror has every write from before the call, and lags little.
    pub(super) async fn wait_until_caught_up(&self, done: &str, timeout: Duration) -> Result<(), Failure> {
        if timeout.is_zero() {
            self.say(&format!(
                "{done}: `redoubt status` shows when the mirror has caught up"
            ));
            return Ok(());
        }
        let began = self.env.now();
        let check = |status: &RegionStatus| match (status.own.role, status.own.lag) {
            (RegionRole::Mirror, Some(lag)) if lag <= CAUGHT_UP.min(self.env.now().since(began)) => {
                Ok(status.own.transactions)
            }
            (role, _) => Err(silence(status).unwrap_or_else(|| match status.lag_bytes() {
                _ if status.remote.as_ref().is_some_and(|it| it.partner.is_none()) => {
                    "the source does not know this mirror".to_owned()
                }
                _ if status.has_diverged => "the source lacks writes that the mirror has".to_owned(),
                _ if role == RegionRole::Joining => "the mirror still downloads the source's base".to_owned(),
                Some(bytes) if role == RegionRole::Mirror => {
                    format!("the mirror lacks {}", output::size(bytes))
                }
                _ => format!("the journal's role is {role}"),
            })),
        };
        let txid = self.wait(done, timeout, check).await?;
        self.say(&format!("{done}, and the mirror has caught up at txid {txid}"));
        Ok(())
    }

    pub(super) fn say(&self, text: &str) {
        output::line_about(self.client.journal(), text);
    }
}
