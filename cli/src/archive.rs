//! `redoubt archive`, and the client that reads an archive instead of the journal nodes.

use crate::args::{Archived, Journal, Source};
use crate::failure::Failure;
use crate::output::{self, Output};
use crate::{timestamp, verify as checks};
use redoubt_archive::{Archive, ArchiveError, Contents, ENDPOINT, Gap, JournalArchive, serve};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_types::{Base, ClusterId, JournalName};
use serde::Serialize;

/// Returns a client that reads the journal from the archive at `url`.
pub(crate) async fn client(env: &Env, url: &str, journal: Journal) -> Result<Client, Failure> {
    let archive = open(url, journal.cluster, &journal.journal).await;
    let archive = archive.map_err(to_failure)?;
    let served = serve(env, archive).await.map_err(to_failure)?;
    let endpoints = vec![ENDPOINT.to_owned()].into();
    Ok(crate::connect::client(&served, Journal { endpoints, ..journal }))
}

/// Returns a client that reads from the nodes or from an archive.
pub(crate) async fn reader(env: &Env, source: Source) -> Result<Client, Failure> {
    let journal = Journal {
        endpoints: source.endpoints.into(),
        journal: source.journal,
        cluster: source.cluster,
    };
    match source.archive {
        None => Ok(crate::connect::client(env, journal)),
        Some(url) => client(env, &url, journal).await,
    }
}

async fn open(
    url: &str,
    cluster: Option<ClusterId>,
    journal: &JournalName,
) -> Result<JournalArchive, ArchiveError> {
    Archive::at(url)?.find(cluster, journal).await
}

/// Classifies an error. An error of the object store is temporary, because the store may answer later. All other errors are final.
pub(crate) fn to_failure(error: ArchiveError) -> Failure {
    match error {
        ArchiveError::Store { .. } => Failure::unavailable(error.to_string()),
        _ => Failure::failed(error.to_string()),
    }
}

/// The range that can be restored. Offsets and sizes are in bytes.
#[derive(Debug, Serialize)]
struct ArchiveListing {
    /// The journal's name. It is absent for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<String>,
    cluster: String,
    /// The first archived offset.
    from: u64,
    /// The end of the archived stream.
    to: u64,
    /// The last transaction before `to`.
    txid: u64,
    /// The time at which that transaction was captured.
    time: String,
    /// The server product and version that wrote the stream.
    server: Option<String>,
    /// The ranges between `from` and `to` that can't be restored.
    gaps: Vec<GapView>,
    bases: Vec<BaseView>,
}

/// A range of offsets that was never archived.
#[derive(Debug, Serialize)]
struct GapView {
    from: u64,
    to: u64,
}

impl From<&Gap> for GapView {
    fn from(gap: &Gap) -> Self {
        GapView {
            from: gap.from.get(),
            to: gap.to.get(),
        }
    }
}

/// A base from which a restore can start.
#[derive(Debug, Serialize)]
struct BaseView {
    offset: u64,
    txid: u64,
    time: String,
    keys: u64,
    bytes: u64,
    server: String,
}

impl From<&Base> for BaseView {
    fn from(base: &Base) -> Self {
        BaseView {
            offset: base.at().get(),
            txid: base.groups,
            time: timestamp::format(base.captured),
            keys: base.keys,
            bytes: base.bytes,
            server: base.server.clone(),
        }
    }
}

/// Prints the range that can be restored.
pub(crate) async fn list(args: Archived) -> Result<(), Failure> {
    let archive = open(&args.url, args.cluster, &args.journal).await;
    let archive = archive.map_err(to_failure)?;
    let found = Contents::list(&archive).await.map_err(to_failure)?;
    let listed = ArchiveListing {
        journal: output::name_of(&args.journal),
        cluster: found.last.cluster.to_string(),
        from: found.beginning.at.get(),
        to: found.last.end.at.get(),
        txid: found.last.end.groups,
        time: timestamp::format(found.last.captured),
        server: found.last.session.as_ref().map(|session| session.server.clone()),
        gaps: found.last.gaps.iter().map(GapView::from).collect(),
        bases: found.bases.iter().map(BaseView::from).collect(),
    };
    match args.output {
        Output::Json => output::print_json(&listed)?,
        Output::Table => print(&args.journal, &listed),
    }
    Ok(())
}

fn print(journal: &JournalName, listed: &ArchiveListing) {
    output::line_about(journal, &format!("cluster {}", listed.cluster));
    // Without a base, a restore can start only at the journal's first byte.
    let from = match (listed.from, listed.bases.first()) {
        (0, _) => "the first byte of the journal".to_owned(),
        (_, Some(base)) => format!("offset {} ({})", base.offset, base.time),
        (_, None) => {
            output::line("nothing can be restored yet: the archive has no base (RDB snapshot)");
            return;
        }
    };
    output::line(&format!(
        "you can restore any moment from {from} to offset {} (transaction {}, {})",
        listed.to, listed.txid, listed.time
    ));
    for gap in &listed.gaps {
        output::line(&format!(
            "  except between offsets {} and {}, which were never archived",
            gap.from, gap.to
        ));
    }
    if listed.bases.is_empty() {
        return;
    }
    let mut table = output::headed_table(["BASE AT", "TRANSACTION", "TIME", "KEYS", "BYTES", "SERVER"]);
    for base in &listed.bases {
        table.add_row([
            &base.offset.to_string(),
            &base.txid.to_string(),
            &base.time,
            &base.keys.to_string(),
            &base.bytes.to_string(),
            &base.server,
        ]);
    }
    output::line(&output::table(&table));
}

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
    let unchecked = |e: ArchiveError| Failure::unchecked(e.to_string());
    let archive = open(&args.url, args.cluster, &args.journal).await;
    let archive = archive.map_err(unchecked)?;
    let bar = checks::progress_bar(&args.url);
    let read = redoubt_archive::verify(env, &archive, None, |bytes| {
        checks::set_progress(&bar, bytes, bytes)
    })
    .await;
    bar.finish_and_clear();
    let found = read.map_err(unchecked)?;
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
