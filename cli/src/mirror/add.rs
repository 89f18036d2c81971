//! `redoubt mirror add` and `remove`.

use super::region::{Region, silence};
use crate::failure::Failure;
use redoubt_client::RegionAction;
use redoubt_types::{RegionRole, RegionStatus};
use std::time::Duration;

pub(super) async fn add(source: &Region, mirror: &Region, timeout: Duration) -> Result<(), Failure> {
    pair(source, mirror).await?;
    if mirror.read().await?.status.own.role == RegionRole::Fenced {
        return Err(Failure::failed(
            "the journals are paired, but the mirror is fenced: run `redoubt mirror rejoin` there",
        ));
    }
    mirror
        .wait_until_caught_up("the journals are paired", timeout)
        .await?;
    // The source's verdict, and a switch, depend on the source's own reading.
    let is_known = |status: &RegionStatus| match status.lag().is_some() || timeout.is_zero() {
        true => Ok(()),
        false => Err(silence(status).unwrap_or_else(|| "the source has not seen that".to_owned())),
    };
    source.wait("the mirror has caught up", timeout, is_known).await
}

/// Works like [`add`], but prints no result, and waits only until the mirror has its first dataset.
pub(crate) async fn add_for_dev(source: &Region, mirror: &Region, timeout: Duration) -> Result<(), Failure> {
    pair(source, mirror).await?;
    let has_begun = |status: &RegionStatus| {
        (status.own.role == RegionRole::Mirror)
            .then_some(())
            .ok_or_else(|| "the mirror has no dataset yet".to_owned())
    };
    mirror.wait("the journals are paired", timeout, has_begun).await
}

/// Pairs two journals, after both have passed all checks. The mirror changes first, so that it can't begin to serve in between.
pub(super) async fn pair(source: &Region, mirror: &Region) -> Result<(), Failure> {
    let at = |side: &'static str| {
        move |failure: Failure| failure.with_message(format!("at the {side}: {failure}"))
    };
    let (of_source, of_mirror) = (
        source.read().await.map_err(at("source"))?,
        mirror
            .read()
            .await
            .map_err(suggest_certificate)
            .map_err(at("mirror"))?,
    );
    let (source_id, mirror_id) = (of_source.journal.cluster, of_mirror.journal.cluster);
    if of_source.status.own.role != RegionRole::Source {
        let role = of_source.status.own.role;
        return Err(Failure::failed(format!(
            "--endpoints must name the source, but that journal's role is {role}"
        )));
    }
    let names = |status: &RegionStatus, other| status.own.partner.is_some_and(|it| it.is_same_journal(other));
    let steps = [
        (
            "mirror",
            mirror,
            &of_mirror,
            source_id,
            RegionAction::BecomeMirrorOf(source_id),
        ),
        (
            "source",
            source,
            &of_source,
            mirror_id,
            RegionAction::AddMirror(mirror_id),
        ),
    ];
    let steps = Vec::from_iter(
        steps
            .into_iter()
            .filter(|(_, _, seen, other, _)| !names(&seen.status, *other)),
    );
    for &(side, region, seen, _, action) in &steps {
        region.check(seen, action).await.map_err(at(side))?;
    }
    for (side, region, seen, other, action) in steps {
        region
            .change(seen, action, |status| names(status, other))
            .await
            .map_err(at(side))?;
    }
    Ok(())
}

/// Adds a remedy to a failure of TLS at the mirror's nodes.
pub(super) fn suggest_certificate(failure: Failure) -> Failure {
    match failure.to_string().contains("certificate") {
        true => failure.with_message(format!("{failure}. If the mirror's region has its own authority, name its administrator's folder in --to-admin")),
        false => failure,
    }
}

pub(super) async fn remove(region: &Region, keep_both: bool) -> Result<(), Failure> {
    let seen = region.read().await?;
    if keep_both {
        let is_free = |status: &RegionStatus| status.own.partner.or(status.own.former_partner).is_none();
        region.change(&seen, RegionAction::KeepBoth, is_free).await?;
    } else if seen.status.own.partner.is_some() {
        region
            .change(&seen, RegionAction::RemoveMirror, |status| {
                status.own.partner.is_none()
            })
            .await?;
    }
    region.say("the journal is now without a mirror");
    Ok(())
}
