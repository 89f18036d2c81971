//! `redoubt health`: prints the verdict on every journal, and exits with a code for monitoring.

use crate::args::Health;
use crate::declared::DeclaredReader;
use crate::election::{ElectionWait, lacks_confirmation, lacks_leader};
use crate::failure::Failure;
use crate::journal_name;
use crate::output::{self, Output, size};
use crate::shards::list::DatasetView;
use crate::status::View;
use futures_util::stream::{self, StreamExt};
use redoubt_client::{Client, TailEvent};
use redoubt_dataset::{Judged, Listing};
use redoubt_env::Env;
use redoubt_types::warning::rough_duration;
use redoubt_types::{JournalName, Offset};
use redoubt_verdict::{Level, QUERIES_MAX, product_and_version};
use serde::Serialize;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

const BACKUP_AGE_DEADLINE: Duration = Duration::from_secs(3);

/// The state of all journals. The JSON output is this value.
#[derive(Serialize)]
pub(crate) struct Survey {
    /// The level of the worst journal.
    pub(crate) level: Level,
    /// The status of each journal. Each has its name, even `default`.
    pub(crate) journals: Vec<JournalHealth>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    datasets: Vec<DatasetView>,
    /// The error for a journal that was named and does not exist.
    #[serde(skip)]
    unknown_name: Option<Failure>,
}

#[derive(Serialize)]
pub(crate) struct JournalHealth {
    #[serde(flatten)]
    pub(crate) view: View,
    /// The virtual IPs that the operator's declaration gives the journal.
    virtual_ips: Vec<IpAddr>,
    /// The age of the oldest write that the archive can't restore, or 0 if there is none. Null if there is no archive, or if the age is
    /// unknown.
    backup_age_ms: Option<u64>,
    #[serde(skip)]
    pub(crate) archived_end: Option<Offset>,
    #[serde(skip)]
    is_electing: bool,
}

impl Survey {
    /// Queries every journal that the certificate may read, or only the journal that `args` names.
    pub(crate) async fn take(
        env: &Env,
        nodes: &mut Client,
        args: &Health,
        declared: &mut DeclaredReader,
    ) -> Survey {
        let listing = Listing::read(env, nodes, None).await;
        let (listed, declared) = (listing.journals(), declared.read(env, nodes, &listing).await);
        let named = listing.list.as_ref().zip(args.journal.as_ref());
        let unknown_name = named.and_then(|(list, name)| journal_name::check(list, name).err());
        let with_needs = |name: &JournalName| (name.clone(), declared.needs(name, args.standbys));
        let chosen = args.journal.clone().unwrap_or_default();
        let journals = match args.journal.is_none() && !listed.is_empty() {
            true => Vec::from_iter(listed.iter().map(|journal| with_needs(&journal.name))),
            false => vec![with_needs(&chosen)],
        };
        let judged = redoubt_dataset::judge_all(env, nodes, &listing, &journals).await;
        let health_of = |judged: Judged| {
            let own = listed.iter().find(|journal| journal.name == judged.journal);
            JournalHealth {
                is_electing: lacks_confirmation(&judged.survey.responses)
                    || judged.awaits_cells
                    || own.is_some_and(lacks_leader),
                virtual_ips: declared.virtual_ips(judged.journal.as_str()),
                backup_age_ms: None,
                // The age might be read from another cluster.
                archived_end: judged.archived_end.filter(|_| judged.foreign_nodes.is_none()),
                view: View {
                    journal: Some(judged.journal.to_string()),
                    verdict: judged.verdict,
                    ..View::of(&judged.survey, env.wall())
                },
            }
        };
        let journals = Vec::from_iter(judged.into_iter().map(health_of));
        let level = journals.iter().map(|journal| journal.view.verdict.level).max();
        Survey {
            level: level.unwrap_or(Level::Down),
            journals,
            unknown_name,
            datasets: DatasetView::of(&listing.datasets, &chosen),
        }
    }

    pub(crate) fn views(&self) -> impl Iterator<Item = &View> {
        self.journals.iter().map(|journal| &journal.view)
    }
}

/// Reads the first entry that the journal's archive can't restore, and returns its age in milliseconds. If the nodes have trimmed that
/// entry, it returns the age of the newest moment that can be restored.
async fn backup_age(env: &Env, nodes: &Client, journal: &JournalHealth) -> Option<u64> {
    let name = JournalName::parse(journal.view.journal.as_ref()?).ok()?;
    let mut tail = nodes.of_journal(&name).tail(journal.archived_end?, false);
    let first_entry = async {
        loop {
            match tail.next().await.ok()? {
                TailEvent::Entry(entry) => return Some(env.wall().ms().saturating_sub(entry.captured.ms())),
                TailEvent::End => return Some(0),
                TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
            }
        }
    };
    let age = env.timeout(BACKUP_AGE_DEADLINE, first_entry).await.ok()?;
    age.or_else(|| journal.view.archive.as_ref()?.restorable_age_ms)
}

/// # Errors
/// When the named journal does not exist. Also when a journal is degraded or down, and then the table is printed first.
pub(crate) async fn run(env: &Env, args: &Health, output: Output) -> Result<(), Failure> {
    let mut nodes = crate::connect::client(env, args.nodes());
    let mut declared = DeclaredReader::default();
    let wait = ElectionWait::new(env);
    let mut survey = loop {
        let survey = Survey::take(env, &mut nodes, args, &mut declared).await;
        let is_electing = survey.journals.iter().any(|journal| journal.is_electing);
        // Ask again if host names were still being looked up.
        if !(env.net().finish_look_ups().await || (is_electing && wait.pause().await)) {
            break survey;
        }
    };
    if let Some(failure) = survey.unknown_name.take() {
        return Err(failure);
    }
    let add_age =
        async |journal: &mut JournalHealth| journal.backup_age_ms = backup_age(env, &nodes, journal).await;
    stream::iter(&mut survey.journals)
        .for_each_concurrent(QUERIES_MAX, add_age)
        .await;
    match output {
        Output::Json => output::print_json(&survey)?,
        Output::Table => output::line(&render(&survey)),
    }
    if survey.level != Level::Well {
        crate::kubernetes::note_commands(&args.nodes().endpoints.list.join(","));
    }
    let worst = survey.views().filter(|view| view.verdict.level == survey.level);
    let message = format!(
        "{} of {} journals: {}",
        worst.count(),
        survey.journals.len(),
        survey.level
    );
    match survey.level {
        Level::Well => Ok(()),
        Level::Degraded => Err(Failure::failed(message)),
        Level::Down => Err(Failure::down(message)),
    }
}

fn render(survey: &Survey) -> String {
    let mut table = output::headed_table([
        "JOURNAL",
        "VERDICT",
        "SERVING",
        "STANDBYS (LAG)",
        "SERVERS",
        "NODES",
        "BASE AGE",
        "BACKUP AGE",
        "VIRTUAL IP",
    ]);
    table.add_rows(survey.journals.iter().map(row));
    let mut text = output::table(&table);
    for view in survey.views() {
        if let Some(drill) = view.drill() {
            text.push_str(&format!(
                "\n {}: the archive's drill {drill}",
                view.journal.as_deref().unwrap_or_default()
            ));
        }
    }
    // A lost node is a problem of every journal, so equal problems are printed once.
    let mut problems = Vec::<(&redoubt_verdict::Problem, Vec<&str>)>::new();
    for view in survey.views() {
        let name = view.journal.as_deref().unwrap_or_default();
        for problem in &view.verdict.problems {
            match problems.iter_mut().find(|(known, _)| *known == problem) {
                Some((_, journals)) => journals.push(name),
                None => problems.push((problem, vec![name])),
            }
        }
    }
    problems.sort_by_key(|(problem, _)| std::cmp::Reverse(problem.level));
    for (problem, journals) in problems {
        let journals = match journals.len() {
            ..=3 => journals.join(", "),
            count => format!("{count} journals"),
        };
        text.push_str(&format!(
            "\n\n {journals}: {}\n   {}",
            problem.message, problem.remedy
        ));
    }
    text
}

fn row(journal: &JournalHealth) -> [String; 9] {
    let view = &journal.view;
    let live = || view.cells.iter().filter(|cell| !cell.is_silent);
    let standbys = live().filter(|cell| !cell.writes && cell.unfit.is_none());
    let standbys = standbys.map(|cell| format!("{} ({})", cell.name, size(cell.lag_bytes.unwrap_or(0))));
    [
        view.journal.clone().unwrap_or_default(),
        view.verdict.level.to_string(),
        list(view.serving().map(str::to_owned)),
        list(standbys),
        list(live().map(|cell| product_and_version(&cell.server).to_owned())),
        list(view.nodes.iter().filter_map(|node| node.version.clone())),
        list(view.base.as_ref().map(|base| age(base.age_ms))),
        list(journal.backup_age_ms.map(age)),
        list(journal.virtual_ips.iter().map(IpAddr::to_string)),
    ]
}

fn age(milliseconds: u64) -> String {
    rough_duration(Duration::from_millis(milliseconds))
}

/// Joins the distinct texts, or returns a dash.
fn list(texts: impl IntoIterator<Item = String>) -> String {
    let texts = BTreeSet::from_iter(texts.into_iter().filter(|text| !text.is_empty()));
    match texts.is_empty() {
        true => "-".to_owned(),
        false => Vec::from_iter(texts).join(", "),
    }
}
