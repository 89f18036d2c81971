//! Keeps a restore from taking a replacement that never got the lost deployment's data, in place of that deployment.

use super::choose::{self, Choice, Wish};
use crate::archive::{self, describe_all};
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::output;
use redoubt_archive::{Archive, Focus, Overview};
use redoubt_client::{Client, TailEvent};
use redoubt_env::Env;
use redoubt_replay::restore::into_live::{MARKER_KEY, Past};
use redoubt_replay::{Moment, MomentError, ScratchConfig};
use redoubt_types::Offset;

/// How much of a stream is searched for the start of a restore.
const EARLY_BYTES: u64 = 64 << 20;

/// Chooses among `all`, and passes over replacements that never got a write. If it ignores any archive, it prints the choice and the
/// `remedy` for a wrong one.
pub(super) async fn choose(
    env: &Env,
    store: &Archive,
    mut all: Vec<Overview>,
    wish: &Wish,
    remedy: &str,
) -> Result<Choice, Failure> {
    let mut choice = choose::among(&all, wish);
    while choice.follows_another && !has_a_write(env, store, &choice.chosen).await? {
        output::note(&format!(
            "passing over these, which never got a write:\n{}",
            describe_all(&choice.chosen)
        ));
        all.retain(|found| !choice.chosen.contains(found));
        choice = choose::among(&all, wish);
    }
    if choice.follows_another
        && matches!(wish, Wish::Latest(_))
        && !was_filled(env, store, &choice.chosen).await?
    {
        return Err(refusal(
            &choice,
            "began empty, and no restore has filled it",
            remedy,
        ));
    }
    if !choice.chosen.is_empty() && !choice.ignored.is_empty() {
        output::note(&format!(
            "choosing from the archive:\n{}\nand ignoring ({remedy}):\n{}",
            describe_all(&choice.chosen),
            describe_all(&choice.ignored)
        ));
    }
    Ok(choice)
}

/// Returns a client that reads the start of an archived journal.
async fn client_of_start(
    env: &Env,
    store: &Archive,
    Overview { last, .. }: &Overview,
) -> Result<Client, Failure> {
    let (cluster, journal) = (Some(last.cluster), last.journal.clone());
    Ok(archive::client_in(env, store, cluster, journal, Focus::Offset(Offset::ZERO)).await?)
}

/// Whether a deployment got data from elsewhere: by a recovery, as its first base, or by a restore early in its stream. A deployment that
/// has outlived the start of its archive counts too.
async fn was_filled(env: &Env, store: &Archive, archives: &[Overview]) -> Result<bool, Failure> {
    for overview in archives {
        let client = client_of_start(env, store, overview).await?;
        let journal = client.describe(REQUEST_TIMEOUT).await;
        let journal = journal.map_err(|e| Failure::from_client_error("can't read the archive", &e))?;
        let last = &overview.last;
        if journal.beginning > Offset::ZERO || last.lineage.recovered_in(last.cluster).is_some() {
            return Ok(true);
        }
        let mut stream = client.tail(Offset::ZERO, false);
        while let Ok(Ok(event)) = env.timeout(REQUEST_TIMEOUT, stream.next()).await {
            match event {
                TailEvent::End => break,
                TailEvent::Entry(entry) if entry.start.get() > EARLY_BYTES => break,
                TailEvent::Entry(entry)
                    if entry.bytes.windows(MARKER_KEY.len()).any(|it| it == MARKER_KEY) =>
                {
                    return Ok(true);
                }
                _ => {}
            }
        }
    }
    Ok(false)
}

/// Returns `true` also if that is unknown. The restore itself reports a damaged archive.
async fn has_a_write(env: &Env, store: &Archive, archives: &[Overview]) -> Result<bool, Failure> {
    for overview in archives {
        let client = client_of_start(env, store, overview).await?;
        // The search for the first moment reads the least, and refuses a journal without a write.
        let start = Past::of_journal(env, &client, Moment::Offset(Offset::ZERO)).await;
        if !matches!(start, Err(MomentError::NothingWritten)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Builds `past`, a moment of the chosen archives, and refuses it if it is empty or only partly restored.
pub(super) async fn refuse_incomplete(
    env: &Env,
    choice: &Choice,
    past: &Past,
    scratch: &ScratchConfig,
    remedy: &str,
) -> Result<(), Failure> {
    output::note("checking that the chosen deployment is complete, because it follows another");
    let progress = output::progress_printer(env);
    match past.why_incomplete(env, scratch, &progress).await? {
        None => Ok(()),
        Some(why) => Err(refusal(choice, why, remedy)),
    }
}

fn refusal(choice: &Choice, why: &str, remedy: &str) -> Failure {
    Failure::failed(format!(
        "nothing was changed, because this archived deployment {why}:\n{}\nYour data may be in one of these ({remedy}):\n{}",
        describe_all(&choice.chosen),
        describe_all(&choice.ignored)
    ))
}
