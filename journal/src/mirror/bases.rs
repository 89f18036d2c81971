//! Gives the mirror the source's newest base. Each base crosses the regions once: the leader downloads it, and its peers fetch it from there.
//!
//! Usually the base then replaces the mirror's base, as after a compaction. A mirror that can't continue its stream begins again at the base.

use super::copier::{CHECK_EVERY, Copier, check_outcome};
use super::slots;
use crate::admission::{NewBase, RegionChange};
use crate::base::PutError;
use crate::base::commit::BaseCommand;
use crate::copy::JournalCopy;
use crate::raft::ProposeError;
use crate::region_link::Reading;
use redoubt_env::Retry;
use redoubt_types::{Base, Lineage, Offset, RegionRole, RegionStatus};
use std::convert::Infallible;
use std::time::Duration;

/// A majority that takes longer to fetch a base counts as failing: this time, and a second for each of these bytes.
const FETCH_WITHIN: (Duration, u64) = (Duration::from_secs(10), 10 << 20);
const FETCH_PAUSE: Duration = Duration::from_millis(500);

/// Whether the journal has a use for the source's `base`.
fn needs(copy: &JournalCopy, base: Option<&Base>) -> bool {
    let own = &copy.state().admission;
    own.region().role == RegionRole::Joining || base.map(Base::at) > own.base().map(Base::at)
}

pub(super) async fn run(copier: &Copier<'_>) -> Infallible {
    let mut retry = copier.copy.env().retry();
    loop {
        let source = copier
            .source(|source| needs(copier.copy, source.base.as_ref()))
            .await;
        let result = match &source.base {
            Some(base) => copy_base(copier, &source, base, &mut retry).await,
            None => reset(copier, &source).await,
        };
        match result {
            Err(why) if needs(copier.copy, source.base.as_ref()) => {
                copier
                    .failed(&mut retry, &format!("can't copy the source's base: {why}"))
                    .await;
            }
            _ => retry.succeeded(),
        }
    }
}

async fn copy_base(
    copier: &Copier<'_>,
    source: &Reading,
    base: &Base,
    retry: &mut Retry,
) -> Result<(), String> {
    let (copy, text) = (copier.copy, |error: ProposeError| error.to_string());
    download(copier, source, base, retry).await?;
    copier.commit(RegionChange::WantBase(base.clone())).await?;
    let is_reached = || {
        let own = &copy.state().admission;
        let end = own
            .lineage()
            .and_then(|lineage| lineage.end_of(&base.replid, own.position().tail));
        copier.record.role == RegionRole::Mirror && end >= Some(base.at())
    };
    let is_cut_off = |now: &Reading| {
        copier.record.role == RegionRole::Joining || now.beginning > copy.state().admission.position().tail
    };
    copier.source(|now| is_reached() || is_cut_off(now)).await;
    wait_for_majority(copy, base, !is_reached()).await?;
    if !is_reached() {
        return reset(copier, source).await;
    }
    let (base, previous) = (base.clone(), copy.state().admission.base().map(|base| base.name));
    check_outcome(
        &copy
            .commit_base(BaseCommand::New(NewBase { base, previous }))
            .await
            .map_err(text)??,
    )
}

async fn download(
    copier: &Copier<'_>,
    source: &Reading,
    base: &Base,
    retry: &mut Retry,
) -> Result<(), String> {
    let text = |error: PutError| error.to_string();
    let Some(mut incoming) = copier.copy.bases().begin(base.clone()).await.map_err(text)? else {
        return Ok(());
    };
    let mut rdb = copier
        .client_of(source)
        .read_base(base, incoming.came(), RegionStatus::SILENCE_MAX);
    while let Some(chunk) = rdb.next().await.map_err(|error| error.to_string())? {
        incoming = incoming.write(chunk).await.map_err(text)?.0;
        retry.succeeded();
    }
    incoming.finish().await.map_err(text)
}

async fn wait_for_majority(copy: &JournalCopy, base: &Base, begins_stream: bool) -> Result<(), String> {
    let env = copy.env();
    let until = env
        .now()
        .plus(FETCH_WITHIN.0 + Duration::from_secs(base.bytes / FETCH_WITHIN.1));
    loop {
        match copy
            .compaction
            .ask_voters(base, begins_stream)
            .await
            .map_err(|error| error.to_string())?
        {
            Ok(voters) if copy.compaction.voters().as_ref() == Ok(&voters) => return Ok(()),
            Err(why) if env.now() > until => return Err(why),
            _ => env.sleep(CHECK_EVERY).await,
        }
    }
}

/// Makes the stream begin at the base of `source`.
async fn reset(copier: &Copier<'_>, source: &Reading) -> Result<(), String> {
    // No server may get the dataset without its users, or without the session that names the version of its server.
    let has_settings =
        || copier.copy.state().admission.region().copied_settings >= Some(source.settings_revision);
    copier.copy_writer(|_| has_settings()).await?;
    let (base, at) = (
        source.base.clone(),
        source.base.as_ref().map_or(Offset::ZERO, Base::at),
    );
    let steps = Vec::from_iter(source.lineage.steps().copied().filter(|step| step.from <= at));
    let lineage =
        Lineage::from_steps(&steps).ok_or("the source's lineage does not reach back to its base")?;
    slots::prepare_reset(copier, at).await?;
    let tail = copier.source(|_| true).await.state.tail;
    copier.commit(RegionChange::CatchUpTo(tail)).await?;
    tracing::info!(%at, "the mirror begins to copy the source's stream at this offset");
    copier.commit(RegionChange::Reset { lineage, base }).await
}

/// Fetches each base that the leader has downloaded. The leader reports a base that no majority gets.
pub(super) async fn fetch_wanted(copy: &JournalCopy) -> Infallible {
    let env = copy.env();
    let wanted = || {
        let base = copy.state().admission.region().wanted_base.clone();
        base.filter(|base| needs(copy, Some(base)) && !copy.bases().holds(base))
    };
    loop {
        env.sleep(CHECK_EVERY).await;
        let Some(base) = wanted() else { continue };
        // The node's usual task continues the transfer once the base is committed.
        let obsolete = async {
            while wanted().as_ref() == Some(&base) {
                env.sleep(CHECK_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            Err(why) = copy.fetcher.fetch(base.clone()) => {
                tracing::debug!(base = %base.name, "can't fetch the source's base from a peer: {why}");
                env.sleep(FETCH_PAUSE).await;
            }
            () = obsolete => {}
        }
    }
}
