//! `redoubt mirror promote`: makes a mirror the source, and says which writes it has kept.

use super::region::Region;
use crate::failure::Failure;
use crate::{duration, output, timestamp};
use redoubt_client::RegionAction;
use redoubt_types::{RegionRole, RegionStatus};
use std::time::Duration;

pub(super) async fn run(region: &Region, accept_loss: bool, timeout: Duration) -> Result<(), Failure> {
    let mut seen = region.read_paired().await?;
    let mut knowledge = None;
    if seen.status.own.role != RegionRole::Source {
        output::note("  checking that the source does not answer");
        if !accept_loss {
            region.check(&seen, RegionAction::Promote).await?;
            let status = region.read().await?.status;
            region.say(&format!(
                "this journal has the transactions up to txid {}",
                status.own.transactions
            ));
            region.say(&about_source(&status));
            return Err(Failure::failed(
                "nothing was changed: a promotion loses every later transaction, so it needs --accept-loss",
            ));
        }
        seen = region
            .change(&seen, RegionAction::Promote, |status| {
                status.own.role == RegionRole::Source
            })
            .await?;
        knowledge = Some(about_source(&seen.status));
    }
    let Some((txid, at)) = seen.status.own.forced_at else {
        return Err(Failure::failed(
            "this journal is the source already. To promote its mirror, use the mirror's --endpoints",
        ));
    };
    let time = Some(at)
        .filter(|at| at.ms() > 0)
        .map(|at| format!(", written at {}", timestamp::format(at)));
    region.say(&format!(
        "the promotion has kept the transactions up to txid {txid}{}",
        time.unwrap_or_default()
    ));
    knowledge.iter().for_each(|text| region.say(text));
    region.say("every later transaction of the former source is missing here. If that region returns, `redoubt mirror rejoin` saves them");
    if seen.journal.writer.session.is_some() {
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
    Ok(())
}

fn about_source(status: &RegionStatus) -> String {
    let silence = duration::format(status.silence);
    match &status.remote {
        Some(source) => format!(
            "the other region last answered {silence} ago. It had reached txid {}, and may have gone on",
            source.transactions
        ),
        None => format!(
            "the other region has not answered this leader for at least {silence}, so its last txid is unknown"
        ),
    }
}
