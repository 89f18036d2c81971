//! `redoubt archive`, and the client that reads an archive instead of the journal nodes.

mod list;
mod open;
mod variables;

pub(crate) use list::{count_settings, list};
pub(crate) use open::{at, client, client_in, describe_all, read_variables, reader};

use crate::args::Archived;
use crate::failure::Failure;
use crate::output::{self, Output};
use list::GapView;
use redoubt_archive::{ArchiveError, CheckKind, JournalArchive};
use redoubt_env::Env;
use redoubt_types::ArchiveCheck;
use serde::Serialize;

/// The result of a verification. Offsets and sizes are in bytes.
#[derive(Debug, Serialize)]
struct VerifyReport {
    /// The journal's name. It is absent for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<String>,
    whole: bool,
    bytes: u64,
    objects: u64,
    bases: u64,
    from: u64,
    to: u64,
    gaps: Vec<GapView>,
    /// One sentence for each problem.
    damage: Vec<String>,
}

/// Reads and checks a whole archive.
///
/// # Errors
/// When the archive is damaged, or a part of it can't be read.
pub(crate) async fn verify(env: &Env, args: Archived) -> Result<(), Failure> {
    let unchecked = |e: Failure| Failure::unchecked(e.to_string());
    let place = at(env, &args.url).map_err(unchecked)?;
    let archive = place.find(args.cluster, &args.journal).await;
    let archive = archive.map_err(|e| unchecked(e.into()))?;
    let (began, bar) = (env.now(), output::progress_bar(&args.url));
    let read = redoubt_archive::verify(env, &archive, None, |bytes| {
        output::set_progress(&bar, bytes, bytes)
    })
    .await;
    bar.finish_and_clear();
    let found = match read {
        Ok(found) => found,
        Err(error) => return Err(unchecked(open::with_choices(&place, args.cluster, error).await)),
    };
    if found.spans == 0 && args.cluster.is_some() {
        let empty = ArchiveError::Nothing(format!("{} for that cluster and journal", place.url()));
        output::note(&open::with_choices(&place, args.cluster, empty).await.to_string());
    }
    if found.damage.is_empty()
        && let Err(error) =
            withdraw_damage(&archive, &found.to_check(env.wall(), env.now().since(began))).await
    {
        output::note(&format!(
            "warning: the verdict may keep reporting earlier damage: {error}"
        ));
    }
    let checked = VerifyReport {
        journal: output::name_of(&args.journal),
        whole: found.damage.is_empty(),
        bytes: found.bytes,
        objects: found.spans,
        bases: found.bases,
        from: found.beginning.get(),
        to: found.end.get(),
        gaps: found.gaps.iter().map(GapView::from).collect(),
        damage: found.damage,
    };
    match args.output {
        Output::Json => output::print_json(&checked)?,
        Output::Table => {
            output::line_about(
                &args.journal,
                &format!(
                    "checked the archive: it holds the journal from offset {} to {} in {} objects, and {} bases; {} bytes in total",
                    checked.from, checked.to, checked.objects, checked.bases, checked.bytes
                ),
            );
            for gap in &checked.gaps {
                output::line(&format!("  never archived: offsets {} to {}", gap.from, gap.to));
            }
            for problem in &checked.damage {
                output::line(&format!("  damage: {problem}"));
            }
        }
    }
    if checked.whole {
        Ok(())
    } else {
        Err(Failure::failed("the archive is damaged"))
    }
}

/// Stores the result `intact` if the last stored verification has found damage. Otherwise the command leaves the archive unchanged.
async fn withdraw_damage(archive: &JournalArchive, intact: &ArchiveCheck) -> Result<(), ArchiveError> {
    match archive.last_check(CheckKind::Verification).await? {
        Some(last) if last.failure.is_some() => archive.put_check(CheckKind::Verification, intact).await,
        _ => Ok(()),
    }
}
