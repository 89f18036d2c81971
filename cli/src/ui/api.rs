//! Builds the JSON that the page reads. Only the page uses it, so its format may change.
//!
//! | path | content |
//! |---|---|
//! | `/api/journals` | The level and the serving cell of each journal |
//! | `/api/status?journal=NAME` | The view of `redoubt status`, the disk use of each node, and the leader's commits |
//! | `/api/history?journal=NAME` | The events and the bases |

use super::poller::{Pollers, Results};
use super::{history, status};
use crate::args::Health;
use crate::declared::{Declared, DeclaredReader};
use crate::duration::ms;
use crate::health::Survey;
use crate::shards::list::DatasetView;
use crate::status::View;
use futures_util::FutureExt;
use hyper::StatusCode;
use redoubt_client::{Client, leader_among};
use redoubt_dataset::Listing;
use redoubt_env::Env;
use redoubt_metrics::Page;
use redoubt_types::JournalName;
use redoubt_verdict::survey_pause;
use serde_json::{Value, json};
use std::sync::Arc;

/// The status of a failed request, and a sentence for the user.
pub(super) type Refusal = (StatusCode, String);

/// The clients and the pollers that all requests share.
pub(super) struct Api {
    env: Env,
    args: Health,
    all_nodes: Client,
    each_node: Vec<Client>,
    survey: Pollers<(), Arc<Survey>>,
    list: Pollers<(), Arc<(Listing, Declared)>>,
    statuses: Pollers<JournalName, status::Status>,
    histories: Pollers<JournalName, Value>,
}

impl Api {
    /// Opens no connection.
    pub(super) fn new(env: &Env, args: Health) -> Api {
        let client = |endpoints: &[String]| crate::connect::plain_client(env, endpoints);
        Api {
            env: env.clone(),
            all_nodes: client(&args.endpoints.list),
            each_node: args.endpoints.list.chunks(1).map(client).collect(),
            args,
            survey: Pollers::new(env),
            list: Pollers::new(env),
            statuses: Pollers::new(env),
            histories: Pollers::new(env),
        }
    }

    /// Answers a request from the pollers' latest results. The answer is null if the first result is late.
    pub(super) async fn get(&self, path: &str, query: &str) -> Result<Value, Refusal> {
        let answer = match path {
            "/api/journals" => self
                .survey()
                .await
                .map(|survey| survey.views().map(row).collect()),
            "/api/status" => self.status(&self.journal_in(query)?).await,
            "/api/history" => {
                let journal = self.journal_in(query)?;
                let poll =
                    |results| history::poll(self.env.clone(), self.all_nodes.of_journal(&journal), results);
                self.histories.latest(&journal, poll).await
            }
            _ => return Err((StatusCode::NOT_FOUND, "There is no such page.".into())),
        };
        Ok(answer.unwrap_or_default())
    }

    /// Returns the verdicts in the Prometheus text format. The connection's deadline limits the wait for them.
    pub(super) async fn metrics(&self) -> String {
        let survey = loop {
            if let Some(survey) = self.survey().await {
                break survey;
            }
        };
        let mut page = Page::of("redoubt_ui").with_version();
        let verdicts = survey
            .views()
            .map(|view| (view.journal.as_deref().unwrap_or_default(), &view.verdict));
        redoubt_verdict::add_metrics(&mut page, verdicts);
        page.into_text()
    }

    async fn survey(&self) -> Option<Arc<Survey>> {
        let (env, nodes) = (self.env.clone(), self.all_nodes.clone());
        let poll = |results| poll_survey(env, nodes, self.args.clone(), results);
        self.survey.latest(&(), poll).await
    }

    fn journal_in(&self, query: &str) -> Result<JournalName, Refusal> {
        let name = query
            .strip_prefix("journal=")
            .and_then(|name| JournalName::parse(name).ok());
        let name = name.filter(|name| self.args.journal.as_ref().is_none_or(|only| only == name));
        name.ok_or((StatusCode::NOT_FOUND, "There is no such journal.".into()))
    }

    async fn status(&self, journal: &JournalName) -> Option<Value> {
        let (env, endpoints) = (&self.env, &self.args.endpoints.list);
        // A silent node delays the list, and the status must not wait for it.
        let poll = |results| poll_list(env.clone(), self.all_nodes.clone(), results);
        let known = self
            .list
            .latest(&(), poll)
            .now_or_never()
            .flatten()
            .unwrap_or_default();
        let poll = |results| {
            status::poll(
                env.clone(),
                endpoints.clone(),
                self.each_node.clone(),
                journal.clone(),
                results,
            )
        };
        let (survey, asked_at) = self.statuses.latest(journal, poll).await?;
        let (listing, declared) = &*known;
        let judged = redoubt_dataset::judge(
            journal,
            survey,
            listing,
            declared.needs(journal, self.args.standbys),
        );
        let survey = judged.survey;
        let view = View {
            verdict: judged.verdict,
            datasets: DatasetView::of(&listing.datasets, journal),
            ..View::of(&survey, env.wall())
        };
        let entry = listing.journals().iter().find(|listed| listed.name == *journal);
        let copies = entry.iter().flat_map(|entry| &entry.copies);
        let disks = copies.map(|copy| json!({ "node": copy.node, "bytes": copy.disk_bytes }));
        let leader = leader_among(&survey.responses).filter(|leader| leader.confirmed().is_some());
        let commits = leader.map(|leader| {
            let (name, vitals) = (&leader.identity.name, &leader.vitals);
            json!({ "node": name, "count": vitals.commits, "seconds": vitals.commit_time.as_secs_f64() })
        });
        Some(json!({
            "commits": commits,
            "view": view,
            "disks": Vec::from_iter(disks),
            "quota_bytes": entry.and_then(|entry| entry.quota.disk_bytes),
            "now_ms": env.wall().ms(),
            // Rates use this clock, because the wall clock may jump.
            "sampled_ms": asked_at.map(|at| ms(at.since_boot())),
        }))
    }
}

fn row(view: &View) -> Value {
    let serving = view.serving();
    json!({ "name": view.journal, "level": view.verdict.level, "serving": serving })
}

async fn poll_survey(env: Env, mut nodes: Client, args: Health, results: Results<Arc<Survey>>) {
    let mut declared = DeclaredReader::default();
    loop {
        let survey = Survey::take(&env, &mut nodes, &args, &mut declared).await;
        let pause = survey_pause(survey.journals.len());
        results.send_replace(Some(survey.into()));
        env.sleep(pause).await;
    }
}

async fn poll_list(env: Env, mut nodes: Client, results: Results<Arc<(Listing, Declared)>>) {
    let mut reader = DeclaredReader::default();
    loop {
        let listing = Listing::read(&env, &mut nodes, None).await;
        let pause = survey_pause(listing.journals().len());
        let declared = reader.read(&env, &nodes, &listing).await.clone();
        results.send_replace(Some((listing, declared).into()));
        env.sleep(pause).await;
    }
}
