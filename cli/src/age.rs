//! Says how old the data is that a command reads from a mirror, or from a fenced region. The note goes to stderr. A command that
//! builds a dataset refuses a source that may end before the wanted moment.

use crate::args::OldData;
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::{duration, output, timestamp};
use redoubt_client::{Client, ClientError, Description, TailEvent};
use redoubt_env::Env;
use redoubt_replay::Moment;
use redoubt_types::limits::{CLOCK_DIFFERENCE_MAX, ENTRY_PAYLOAD_BYTES_ACCEPTED, RPC_DEADLINE};
use redoubt_types::warning::rough_duration;
use redoubt_types::{Offset, RegionRole, RegionStatus, WallTime};
use std::convert::Infallible;
use std::time::Duration;

/// How often a command that follows a paired journal asks for the age again.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// How a journal's data relates to the newest data of its pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Age {
    Current,
    /// The mirror has every write that is older than this.
    Lags(Duration),
    /// The mirror has not caught up since this node's start, or since a rejoin.
    Unknown,
    /// The other region was promoted, and this journal gets none of its writes.
    Fenced,
}

impl Age {
    fn of(status: &RegionStatus) -> Age {
        match status.own.role {
            _ if status.is_replaced => Age::Fenced,
            RegionRole::Source => Age::Current,
            RegionRole::Fenced => Age::Fenced,
            _ => status.own.lag.map_or(Age::Unknown, Age::Lags),
        }
    }

    /// Whether the data is older than that of a mirror which reaches its source.
    fn is_old(self) -> bool {
        match self {
            Age::Current => false,
            Age::Lags(lag) => lag > RegionStatus::SILENCE_MAX,
            Age::Unknown | Age::Fenced => true,
        }
    }
}

/// Says how old the journal's data is, unless the journal takes the writes itself. Call it before the data is read.
///
/// # Errors
/// When no quorum answers. The caller's own request reports a refusal.
pub(crate) async fn note(env: &Env, client: &Client) -> Result<(), Failure> {
    match client.describe_with_region(REQUEST_TIMEOUT).await {
        Ok((journal, Some(status))) => say(env, client, &journal, Age::of(&status)).await,
        Err(error @ ClientError::Unavailable(_)) => {
            return Err(Failure::from_client_error(
                "no quorum confirms the journal's tail",
                &error,
            ));
        }
        _ => {}
    }
    Ok(())
}

/// Refuses a journal that may lack writes up to `moment`, because its data is old or that moment has not come. The caller's own request
/// reports any other problem.
pub(crate) async fn refuse_old(
    env: &Env,
    client: &Client,
    moment: Moment,
    consent: OldData,
) -> Result<(), Failure> {
    if consent.accept_old_data || matches!(moment, Moment::Offset(_) | Moment::Txid(_)) {
        return Ok(());
    }
    let Ok((journal, status)) = client.describe_with_region(REQUEST_TIMEOUT).await else {
        return Ok(());
    };
    let why = match moment {
        _ if status.is_some_and(|status| Age::of(&status).is_old()) => format!(
            "journal {} may lack writes of the other region up to the wanted moment. Use the --endpoints of the region that takes the \
             writes, or pass --accept-old-data",
            client.journal()
        ),
        Moment::Time(wanted) if wanted.since(env.wall()) > CLOCK_DIFFERENCE_MAX => format!(
            "--to-time is in the future: it is now {}. Give an earlier time in UTC, or pass --accept-old-data for the newest state",
            timestamp::format(env.wall())
        ),
        // This host's clock may be behind, or the time may be a few seconds away. The journal has all earlier writes once it has passed.
        Moment::Time(wanted) => {
            env.sleep(wanted.since(env.wall())).await;
            return Ok(());
        }
        _ => return Ok(()),
    };
    if let Moment::Time(wanted) = moment
        && let Ok(Some(end)) = env.timeout(RPC_DEADLINE, last_entry_time(client, &journal)).await
        && wanted <= end
    {
        return Ok(());
    }
    Err(Failure::failed(why))
}

/// Refuses an archive whose `end` is before the `wanted` time.
pub(crate) fn refuse_early_end(end: WallTime, wanted: WallTime, consent: OldData) -> Result<(), Failure> {
    if wanted <= end || consent.accept_old_data {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "the archive ends at {}, {} before --to-time, so it may lack writes up to that time. Give an earlier time, or pass \
         --accept-old-data for the archive's newest state",
        timestamp::format(end),
        time_between(end, wanted)
    )))
}

pub(crate) fn time_between(earlier: WallTime, later: WallTime) -> String {
    match later.ms().saturating_sub(earlier.ms()) {
        ms @ ..1000 => format!("{ms} ms"),
        ms => rough_duration(Duration::from_millis(ms)),
    }
}

/// Repeats the [`note`] whenever the data of a paired journal becomes old, or recent again. A command runs this while it follows the journal.
pub(crate) async fn watch(env: &Env, client: &Client) -> Infallible {
    let mut was_old = None;
    loop {
        match client.describe_with_region(REQUEST_TIMEOUT).await {
            Ok((_, None)) => std::future::pending().await,
            Ok((journal, Some(status))) => {
                let age = Age::of(&status);
                if was_old.replace(age.is_old()) == Some(!age.is_old()) {
                    say(env, client, &journal, age).await;
                }
            }
            // The command's own request waits for the quorum.
            Err(_) => {}
        }
        env.sleep(WATCH_EVERY).await;
    }
}

async fn say(env: &Env, client: &Client, journal: &Description, age: Age) {
    let state = match age {
        Age::Current => return,
        Age::Lags(lag) => format!("is a mirror, and its data may be {} old", duration::format(lag)),
        Age::Unknown => "is a mirror, and the age of its data is unknown".to_owned(),
        Age::Fenced => "is fenced, and lacks every write of the promoted region".to_owned(),
    };
    let mut text = format!("journal {} {state}", client.journal());
    if age.is_old()
        && let Ok(Some(time)) = env.timeout(RPC_DEADLINE, last_entry_time(client, journal)).await
    {
        let ago = rough_duration(env.wall().since(time));
        text += &format!(". Its stream ends at {}, {ago} ago", timestamp::format(time));
    }
    output::note(&format!(
        "{}: {text}",
        if age.is_old() { "warning" } else { "note" }
    ));
}

/// Returns the time of the last entry, by its writer's clock.
async fn last_entry_time(client: &Client, journal: &Description) -> Option<WallTime> {
    // The last entry begins after this offset.
    let from = journal
        .position
        .tail
        .get()
        .saturating_sub(ENTRY_PAYLOAD_BYTES_ACCEPTED as u64);
    let mut events = client.tail(Offset::new(from).max(journal.beginning), false);
    let mut last = journal.base.as_ref().map(|base| base.captured);
    loop {
        match events.next().await.ok()? {
            TailEvent::Entry(entry) => last = Some(entry.captured),
            TailEvent::End => return last.filter(|time| *time > WallTime::default()),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_source_and_a_mirror_with_a_short_lag_have_recent_data() {
        for (role, lag_seconds, is_replaced, is_old) in [
            (RegionRole::Source, Some(0), false, false),
            (RegionRole::Source, Some(0), true, true),
            (RegionRole::Mirror, Some(1), false, false),
            (RegionRole::Mirror, Some(6), false, true),
            (RegionRole::Mirror, None, false, true),
            (RegionRole::Joining, None, false, true),
            (RegionRole::Fenced, None, false, true),
        ] {
            let mut status = RegionStatus::default();
            (status.own.role, status.is_replaced) = (role, is_replaced);
            status.own.lag = lag_seconds.map(Duration::from_secs);
            assert_eq!(Age::of(&status).is_old(), is_old, "{status:?}");
        }
    }
}
