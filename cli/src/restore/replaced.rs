//! Keeps a restore from taking a replacement that never got the lost deployment's data, in place of that deployment.

use super::choose::{self, Choice, Wish};
use super::scratch::failure;
use crate::archive::{self, describe_all};
use crate::args::{Endpoints, Journal};
use crate::failure::Failure;
use crate::output;
use redoubt_archive::{Archive, Overview};
use redoubt_env::Env;
use redoubt_replay::restore::into_live::Past;
use redoubt_replay::{Moment, MomentError, ScratchConfig};
use redoubt_types::Offset;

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
    if !choice.chosen.is_empty() && !choice.ignored.is_empty() {
        output::note(&format!(
            "choosing from the archive:\n{}\nand ignoring ({remedy}):\n{}",
            describe_all(&choice.chosen),
            describe_all(&choice.ignored)
        ));
    }
    Ok(choice)
}

/// Returns `true` also if that is unknown. The restore itself reports a damaged archive.
async fn has_a_write(env: &Env, store: &Archive, archives: &[Overview]) -> Result<bool, Failure> {
    for Overview { last, .. } in archives {
        let journal = Journal {
            endpoints: Endpoints::default(),
            journal: last.journal.clone(),
            cluster: Some(last.cluster),
        };
        let client = archive::client_in(env, store, journal).await;
        let client = client.map_err(archive::to_failure)?;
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
    match past
        .why_incomplete(env, scratch, &progress)
        .await
        .map_err(failure)?
    {
        None => Ok(()),
        Some(why) => Err(Failure::failed(format!(
            "nothing was changed, because this archived deployment {why}:\n{}\nYour data may be in one of these ({remedy}):\n{}",
            describe_all(&choice.chosen),
            describe_all(&choice.ignored)
        ))),
    }
}
