//! `redoubt archive list`: shows what one archive can restore, or which archives share a location.

use super::open::{at, describe_all, with_choices};
use crate::args::Archived;
use crate::failure::Failure;
use crate::output::{self, Output};
use crate::quote::shell_word;
use crate::timestamp;
use redoubt_archive::{Archive, ArchiveError, Contents, Gap, JournalArchive, Overview};
use redoubt_env::Env;
use redoubt_resp::configuration::Lines;
use redoubt_shards::split_shard_name;
use redoubt_types::warning::rough_duration;
use redoubt_types::{Base, JournalName, Settings, WallTime};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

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
    /// The time at which the write at `from` was captured.
    since: String,
    /// The numbers of users and parameters. They are `null` if their object can't be read.
    users: Option<usize>,
    parameters: Option<usize>,
    /// One sentence for each sign of damage.
    warnings: Vec<String>,
}

/// A range of offsets that was never archived.
#[derive(Debug, Serialize)]
pub(super) struct GapView {
    pub(super) from: u64,
    pub(super) to: u64,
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
            server: base.written_by().to_owned(),
        }
    }
}

/// The output if the flags select no single archive.
#[derive(Debug, Serialize)]
struct Choices {
    archives: Vec<Choice>,
}

/// One of several archives. The fields mean the same as in [`ArchiveListing`], but `journal` is always present.
#[derive(Debug, Serialize)]
struct Choice {
    journal: String,
    cluster: String,
    since: String,
    to: u64,
    txid: u64,
    time: String,
}

impl From<&Overview> for Choice {
    fn from(found: &Overview) -> Self {
        Choice {
            journal: found.last.journal.to_string(),
            cluster: found.last.cluster.to_string(),
            since: timestamp::format(found.since),
            to: found.last.end.at.get(),
            txid: found.last.end.groups,
            time: timestamp::format(found.last.captured),
        }
    }
}

/// Prints the range that can be restored. If the flags select no single archive, prints the dates of each.
pub(crate) async fn list(env: &Env, args: Archived) -> Result<(), Failure> {
    let place = at(env, &args.url)?;
    let (mut cluster, mut others) = (args.cluster, BTreeSet::<String>::new());
    if cluster.is_none() {
        let mut journals = place.journals().await?;
        others.extend(journals.iter().map(|(_, name)| name.to_string()));
        others.remove(args.journal.as_str());
        let named = journals.iter().filter(|(_, name)| *name == args.journal);
        let named = Vec::from_iter(named.map(|(cluster, _)| *cluster));
        if let [only] = named[..] {
            cluster = Some(only);
        } else {
            journals.retain(|(_, name)| is_shown_for(&args.journal, name));
            let found = place.overview_of(journals).await?;
            match Vec::from_iter(found.iter().filter(|it| it.last.journal == args.journal))[..] {
                // The other clusters have archived nothing yet.
                [only] => cluster = Some(only.last.cluster),
                // The search below explains what is missing.
                _ if found.is_empty() => {}
                _ => return print_choices(&place, &found, args.output),
            }
        }
    }
    let reading = async { read(&place.find(cluster, &args.journal).await?).await };
    let (listed, end) = match reading.await {
        Ok(listed) => listed,
        Err(error) => return Err(with_choices(&place, cluster, error).await),
    };
    if args.output == Output::Json {
        return output::print_json(&listed);
    }
    print(&args.journal, &listed, env.wall().since(end));
    if !others.is_empty() {
        let others = Vec::from_iter(others).join(", ");
        output::note(&format!("other journals here, for --journal: {others}"));
    }
    Ok(())
}

/// Whether the choices for `--journal wanted` include `journal`. The default stands for all journals, and a dataset for its shards.
fn is_shown_for(wanted: &JournalName, journal: &JournalName) -> bool {
    wanted.is_default()
        || wanted == journal
        || split_shard_name(journal).is_some_and(|(dataset, _)| dataset == wanted.as_str())
}

fn print_choices(place: &Archive, found: &[Overview], format: Output) -> Result<(), Failure> {
    if format == Output::Json {
        let archives = found.iter().map(Choice::from).collect();
        return output::print_json(&Choices { archives });
    }
    output::line(&format!("there are these archives:\n{}", describe_all(found)));
    if let Some(Overview { last, .. }) = found.iter().max_by_key(|it| it.last.captured) {
        let journal =
            output::name_of(&last.journal).map_or(String::new(), |name| format!(" --journal {name}"));
        output::line(&format!(
            "to see one of them, such as the one with the latest write:\n  redoubt archive list {} --cluster {}{journal}",
            shell_word(place.url()),
            last.cluster
        ));
    }
    Ok(())
}

/// Returns the listing, and the time of the archive's end.
async fn read(archive: &JournalArchive) -> Result<(ArchiveListing, WallTime), ArchiveError> {
    let found = Contents::list(archive).await?;
    let (last, mut warnings) = (&found.last, Vec::new());
    if let Some(at) = found.base_after_end(archive).await? {
        warnings.push(format!(
            "the archived stream ends at offset {}, before a base at {at}, so its last objects are missing. If this is a copy, complete it",
            last.end.at
        ));
    }
    let settings = found.settings(archive).await;
    if let Err(e) = &settings {
        warnings.push(format!("can't read the users and parameters: {e}"));
    }
    let counts = settings.as_ref().ok().map(count_settings);
    let listed = ArchiveListing {
        journal: output::name_of(&last.journal),
        cluster: last.cluster.to_string(),
        from: found.beginning.at.get(),
        to: last.end.at.get(),
        txid: last.end.groups,
        time: timestamp::format(last.captured),
        server: last.session.as_ref().map(|session| session.server.clone()),
        gaps: last.gaps.iter().map(GapView::from).collect(),
        bases: found.bases.iter().map(BaseView::from).collect(),
        since: timestamp::format(found.since(archive).await?),
        users: counts.map(|(users, _)| users),
        parameters: counts.map(|(_, parameters)| parameters),
        warnings,
    };
    Ok((listed, last.captured))
}

/// Returns the numbers of users and of parameters.
pub(crate) fn count_settings(settings: &Settings) -> (usize, usize) {
    let present = settings.entries.iter().filter(|entry| entry.value.is_some());
    let present = present.filter(|entry| entry.name != Lines::setting_name());
    let users = present.clone().filter(|entry| entry.name.is_user()).count();
    (users, present.count() - users)
}

fn print(journal: &JournalName, listed: &ArchiveListing, age: Duration) {
    output::line_about(journal, &format!("cluster {}", listed.cluster));
    output::line(&format!(
        "the archive begins at {}, and ends {} ago",
        listed.since,
        rough_duration(age)
    ));
    match listed.users.zip(listed.parameters) {
        None => {}
        Some((0, 0)) => output::line("it holds no users or parameters"),
        Some((users, parameters)) => output::line(&format!(
            "it holds the users ({users}) and parameters ({parameters}) that clients have changed"
        )),
    }
    for warning in &listed.warnings {
        output::line(&format!("warning: {warning}"));
    }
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
