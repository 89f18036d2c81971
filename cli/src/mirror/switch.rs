//! `redoubt mirror switch`: asks the source to yield, and waits until the other region serves. The nodes take all steps after the request.

use super::region::{POLL_EVERY, Region, refuse_unserved, silence};
use crate::failure::Failure;
use redoubt_client::{RegionAction, RegionReading};
use redoubt_types::{RegionRole, RegionStatus};
use std::time::Duration;

/// How long the command repeats a refused request. After a switch, an election or a changed setting, the cells need a moment to report.
const REFUSED_FOR: Duration = Duration::from_secs(8);
/// A new leader does not know the request.
const REQUEST_EVERY: Duration = Duration::from_secs(2);

pub(super) const fn action(accept_newer_server: bool) -> RegionAction {
    match accept_newer_server {
        true => RegionAction::SwitchToNewerServer,
        false => RegionAction::Switch,
    }
}

pub(super) async fn run(region: &Region, action: RegionAction, timeout: Duration) -> Result<(), Failure> {
    let seen = region.read_paired().await?;
    refuse_unserved(region, &seen)?;
    let (own, nodes) = (&seen.status.own, &seen.status.remote_endpoints);
    let done = match own.role {
        RegionRole::Source => {
            request(region, &seen, action, timeout).await?;
            "this region has stopped taking writes"
        }
        RegionRole::Yielded => "this region has stopped taking writes",
        RegionRole::Mirror if own.rank > 0 && own.rank % 2 == 0 => {
            "nothing was changed, because this region is the mirror already"
        }
        RegionRole::Fenced => {
            return Err(Failure::failed(
                "this journal is fenced: run `redoubt mirror rejoin`",
            ));
        }
        _ => {
            return Err(Failure::failed(format!(
                "this journal is the mirror. Run the command at the source: --endpoints {nodes}"
            )));
        }
    };
    let (has_cells, began) = (seen.journal.writer.session.is_some(), region.env.now());
    let check = |status: &RegionStatus| {
        let is_new = status.silence < region.env.now().since(began);
        let source = status
            .remote
            .as_ref()
            .filter(|it| is_new && it.role == RegionRole::Source && it.rank == status.own.rank);
        match (status.own.role, source.map(|source| &source.master)) {
            (RegionRole::Mirror, Some(Some(master))) => {
                Ok(Some(format!("the other region serves at {}", master.address)))
            }
            (RegionRole::Mirror, Some(None)) if !has_cells => {
                Ok(Some("the other region is the source".to_owned()))
            }
            (RegionRole::Mirror, Some(None)) => Err("no cell of the other region serves yet".to_owned()),
            (RegionRole::Mirror | RegionRole::Yielded, _) => Err(silence(status)
                .unwrap_or_else(|| "the other region has not reported a takeover yet".to_owned())),
            _ => Ok(None),
        }
    };
    let served = region.wait(done, timeout, check).await?;
    let served = served.ok_or_else(|| {
        Failure::failed("another command has changed the roles meanwhile: see `redoubt status`")
    })?;
    region.say(&format!("{done}: {served}"));
    Ok(())
}

/// Checks that the journal may begin a switch, unless it is no longer the source.
pub(super) async fn check(region: &Region, action: RegionAction) -> Result<(), Failure> {
    let seen = region.read_paired().await?;
    refuse_unserved(region, &seen)?;
    match seen.status.own.role {
        RegionRole::Source => repeat_refused(region, async || region.check(&seen, action).await).await,
        _ => Ok(()),
    }
}

async fn repeat_refused<F: Future<Output = Result<(), Failure>>>(
    region: &Region,
    send: impl Fn() -> F,
) -> Result<(), Failure> {
    let until = region.env.now().plus(REFUSED_FOR);
    let sent = region.env.poll_until(until, POLL_EVERY, send).await;
    sent.map_err(|refused| refused.with_message(format!("this region stays the source: {refused}")))
}

/// Repeats the request until the journal's role has changed.
async fn request(
    region: &Region,
    seen: &RegionReading,
    action: RegionAction,
    timeout: Duration,
) -> Result<(), Failure> {
    let (env, revision) = (&region.env, seen.status.own.revision);
    let send = async || {
        refuse_unserved(region, &region.read().await?)?;
        // A check leaves no record in the audit log.
        region.check(seen, action).await?;
        region
            .client
            .change_region(revision, action)
            .await
            .map_err(Failure::from)
    };
    let (mut began, mut accepted_at, mut result) = (None, None, Ok(()));
    while region.read().await?.status.own.revision == revision {
        std::mem::replace(&mut result, Ok(()))?;
        if began.is_some_and(|at| env.now().since(at) >= timeout) {
            return Err(Failure::unavailable(
                "the writer has not released its lease yet. If it is no cell, stop it. Then run this command again",
            ));
        }
        if accepted_at.is_none_or(|at| env.now().since(at) >= REQUEST_EVERY) {
            result = repeat_refused(region, &send).await;
            accepted_at = Some(env.now());
            began = began.or(accepted_at);
        }
        env.sleep(POLL_EVERY).await;
    }
    Ok(())
}
