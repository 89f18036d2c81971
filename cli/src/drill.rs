//! `redoubt archive drill`: restores an archive's newest moment in a scratch server, and stores the result.

use crate::args::Drill;
use crate::failure::Failure;
use crate::output::{self, Output};
use crate::restore::scratch;
use crate::{archive, duration, timestamp};
use redoubt_archive::{ArchiveError, CheckKind};
use redoubt_env::Env;
use redoubt_replay::restore::drill::{DrillError, drill};
use serde::Serialize;

/// The result of a drill.
#[derive(Debug, Serialize)]
struct DrillReport {
    /// The journal's name. It is absent for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<String>,
    passed: bool,
    failure: Option<String>,
    duration_ms: u64,
    /// The offset and the time of the newest archived moment.
    to: u64,
    time: Option<String>,
    keys: u64,
    users: usize,
    parameters: usize,
}

/// # Errors
/// When the archive does not restore, or the drill can't run.
pub(crate) async fn run(
    env: &Env,
    Drill {
        archived: args,
        dir,
        scratch,
    }: Drill,
) -> Result<(), Failure> {
    let without_result = |error: ArchiveError| match error {
        ArchiveError::Nothing(_) => Failure::failed(error.to_string()),
        _ => Failure::unchecked(error.to_string()),
    };
    let place = archive::at(env, &args.url).map_err(|e| Failure::unchecked(e.to_string()))?;
    let archived = place
        .find(args.cluster, &args.journal)
        .await
        .map_err(without_result)?;
    let (scratch, progress) = (scratch::config(scratch, &dir), output::progress_printer(env));
    let drilled = tokio::select! {
        biased;
        drilled = drill(env, &archived, &scratch, &progress) => drilled,
        // Dropping the future ends the scratch server, and removes its files.
        _ = tokio::signal::ctrl_c() => return Err(Failure::killed("interrupted; the drill has no result")),
    };
    let drilled = drilled.map_err(|error| match error {
        DrillError::Archive(error) => without_result(error),
        DrillError::Memory => {
            Failure::unchecked(format!("{error}: run it on a machine with more free memory"))
        }
        _ => Failure::unchecked(format!(
            "{error}. The scratch server is the program of --redis-server, and runs in --dir. If memory runs out, the kernel \
             kills it"
        )),
    })?;
    let check = &drilled.check;
    let (users, parameters) = archive::count_settings(&drilled.settings);
    let report = DrillReport {
        journal: output::name_of(&args.journal),
        passed: check.failure.is_none(),
        failure: check.failure.clone(),
        duration_ms: duration::ms(check.duration),
        to: check.end.get(),
        time: drilled.moment.map(timestamp::format),
        keys: check.keys,
        users,
        parameters,
    };
    match args.output {
        Output::Json => output::print_json(&report)?,
        Output::Table if report.passed => output::line_about(
            &args.journal,
            &format!(
                "the drill has restored {} keys in {:.1} s, up to offset {}{}. The archive also holds the kept users ({users}) and \
                 parameters ({parameters})",
                report.keys,
                check.duration.as_secs_f64(),
                report.to,
                timestamp::format_as_suffix(drilled.moment)
            ),
        ),
        Output::Table => {}
    }
    if let Err(error) = archived.put_check(CheckKind::Drill, check).await {
        output::note(&format!(
            "warning: the verdict will not show this result: {error}"
        ));
    }
    match &check.failure {
        None => Ok(()),
        Some(failure) => Err(Failure::failed(format!(
            "the drill has failed: {failure}. `redoubt archive verify` lists all damage. If the journal still runs, `redoubt compact` gives \
             the archive a new base"
        ))),
    }
}
