//! `redoubt mirror promote`: makes a mirror the source, and says which writes it has kept.

use super::region::{Region, refuse_unserved};
use crate::args::Loss;
use crate::failure::Failure;
use crate::{duration, journal, output, timestamp};
use redoubt_client::RegionAction;
use redoubt_shards::split_shard_name;
use redoubt_types::{JournalName, RegionRole, RegionStatus};
use std::time::Duration;

pub(super) const CHECKING: &str = "  checking that the source does not answer";
pub(super) const NEEDS_FLAG: &str =
    "nothing was changed: a promotion loses every later transaction, so it needs --accept-loss";
const IS_CATCHING_UP: &str = "nothing was changed: the mirror was still catching up, so its data may be as old as the source's last base, or empty. \
                              An archive may have more. To promote it anyway, use --accept-loss --accept-old-data";
pub(super) const IS_SOURCE: &str =
    "this region is the source already. To promote its mirror, use the mirror's --endpoints";

pub(super) async fn run(region: &Region, loss: Loss, timeout: Duration) -> Result<(), Failure> {
    let seen = region.read_paired().await?;
    if let Some((dataset, _)) = split_shard_name(region.client.journal()).filter(|_| seen.slots.revision > 0)
    {
        return Err(Failure::failed(format!(
            "a dataset's shards are promoted together: replace --journal by --dataset {dataset}"
        )));
    }
    if seen.status.own.role != RegionRole::Source {
        output::note(CHECKING);
        // The check of the source takes seconds, and the promotion repeats it.
        if !loss.accept_loss || (seen.is_catching_up() && !loss.accept_old_data) {
            check(region, loss).await?;
        }
        if !loss.accept_loss {
            return Err(Failure::failed(NEEDS_FLAG));
        }
    }
    match force(region, loss).await? {
        true => wait_until_served(region, timeout).await,
        false => Err(Failure::failed(IS_SOURCE)),
    }
}

/// Checks that the journal is the source, or may be promoted.
pub(super) async fn check(region: &Region, loss: Loss) -> Result<(), Failure> {
    let seen = region.read().await?;
    refuse_unserved(region, &seen)?;
    if seen.status.own.role == RegionRole::Source {
        return Ok(());
    }
    region.check(&seen, RegionAction::Promote).await?;
    let is_refused = seen.is_catching_up() && !loss.accept_old_data;
    if !loss.accept_loss || is_refused {
        let status = region.read().await?.status;
        region.say(&format!(
            "this journal has the transactions up to txid {}",
            status.own.transactions
        ));
        region.say(&about_source(&status));
    }
    match is_refused {
        true => Err(Failure::failed(IS_CATCHING_UP)),
        false => Ok(()),
    }
}

/// Makes the journal the source. Returns whether this or an earlier promotion has done that.
pub(super) async fn force(region: &Region, loss: Loss) -> Result<bool, Failure> {
    let is_source = |status: &RegionStatus| status.own.role == RegionRole::Source;
    let (mut seen, mut knowledge) = (region.read().await?, None);
    refuse_unserved(region, &seen)?;
    if !is_source(&seen.status) {
        // A reset since the check has changed the data. A later one changes the revision too.
        if seen.is_catching_up() && !loss.accept_old_data {
            return Err(Failure::failed(IS_CATCHING_UP));
        }
        seen = region.change(&seen, RegionAction::Promote, is_source).await?;
        knowledge = Some(about_source(&seen.status));
    }
    let Some((txid, at)) = seen.status.own.forced_at else {
        return Ok(false);
    };
    let time = Some(at)
        .filter(|at| at.ms() > 0)
        .map(|at| format!(", written at {}", timestamp::format(at)));
    region.say(&format!(
        "the promotion has kept the transactions up to txid {txid}{}",
        time.unwrap_or_default()
    ));
    knowledge.iter().for_each(|text| region.say(text));
    let has_left = seen.status.remote.is_some_and(|source| source.partner.is_none());
    region.say(match has_left && seen.status.own.former_partner.is_none() {
        true => "the former source has left the pair, and keeps taking its own writes. Both verdicts are down until you run `redoubt mirror \
                 remove` here too. Never give this region's addresses to that source's clients, or its --sentinel-master to a proxy here",
        false => "every later transaction of the former source is missing here. If that region returns, `redoubt mirror rejoin` saves them",
    });
    Ok(true)
}

pub(super) async fn wait_until_served(region: &Region, timeout: Duration) -> Result<(), Failure> {
    if region.read().await?.journal.writer.session.is_some() {
        let check = |status: &RegionStatus| {
            status
                .own
                .master
                .clone()
                .ok_or_else(|| "no cell serves".to_owned())
        };
        let master = region.wait("this journal is the source", timeout, check).await?;
        region.say(&format!("this region serves at {}", master.address));
    }
    let listed = journal::find(
        &region.client.of_journal(&JournalName::default()),
        region.client.journal(),
    )
    .await
    .map_err(|why| {
        why.with_message(format!(
            "the journal is the source, but its free space is unknown: {why}"
        ))
    })?;
    match journal::list::is_full(&listed) {
        true => Err(Failure::unavailable(
            "the journal is the source, but it is full, so writes wait: see `redoubt health`",
        )),
        false => Ok(()),
    }
}

fn about_source(status: &RegionStatus) -> String {
    let silence = duration::format(status.silence);
    let cause = status
        .error
        .as_ref()
        .map(|why| format!(" ({why})"))
        .unwrap_or_default();
    match &status.remote {
        Some(source) => format!(
            "the other region last answered {silence} ago{cause}. It had reached txid {}, and may have gone on",
            source
                .transactions
                .max(status.own.forced_at.map_or(0, |(kept, _)| kept))
        ),
        None => format!(
            "the other region has not answered this leader for at least {silence}{cause}, so its last txid is unknown"
        ),
    }
}
