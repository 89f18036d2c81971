//! Runs one journal with its cells, and reads `redoubt health` as an administrator does.

use redoubt_tests::sharded::{CellOptions, Process, ShardCell, Sharded};
use redoubt_tests::{NodeSet, assert_contains, ensure, eventually, redoubt, succeeded, words_of};
use serde::Deserialize;
use std::time::Duration;

pub(crate) const SOON: Duration = Duration::from_secs(30);

/// Whether the journal is the only shard of a dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Plain,
    Shard,
}

/// A problem, as `redoubt health` prints it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Problem {
    pub(crate) kind: String,
    pub(crate) level: String,
    pub(crate) message: String,
    pub(crate) remedy: String,
}

impl Problem {
    /// Returns the first text in backticks that the remedy has and that begins with `start`.
    #[track_caller]
    pub(crate) fn quoted(&self, start: &str) -> &str {
        let mut quoted = self.remedy.split('`').skip(1).step_by(2);
        let found = quoted.find(|text| text.starts_with(start));
        found.unwrap_or_else(|| panic!("the remedy has no `{start}`: {self:?}"))
    }

    /// Checks that the remedy has a step that the test then takes by hand.
    #[track_caller]
    pub(crate) fn advises(&self, words: &str) {
        assert_contains(&self.remedy, &[words]);
    }
}

/// Returns the problems of all journals that `redoubt health` prints with these flags.
pub(crate) async fn problems(flags: &[&str]) -> Vec<Problem> {
    let (_, out, err) = redoubt(&[&["health", "--output=json"], flags].concat()).await;
    let survey: serde_json::Value = serde_json::from_str(&out).expect(&err);
    let journals = survey["journals"].as_array().unwrap().iter();
    let parse = |journal: &serde_json::Value| Vec::deserialize(&journal["verdict"]["problems"]).unwrap();
    journals.flat_map::<Vec<Problem>, _>(parse).collect()
}

/// The nodes, and the cells of one named journal.
pub(crate) struct Deployment {
    pub(crate) cells: Vec<ShardCell>,
    pub(crate) nodes: NodeSet,
    pub(crate) journal: String,
}

impl Deployment {
    /// Starts three nodes and two cells, and waits until they are well.
    pub(crate) async fn start(mode: Mode, options: CellOptions) -> Deployment {
        let mut deployment = Deployment::prepare(NodeSet::start("").await, mode, options).await;
        deployment.start_cells().await;
        deployment.wait_until_well().await;
        deployment
    }

    /// Creates the journal and two cells, but starts no process of the cells.
    pub(crate) async fn prepare(nodes: NodeSet, mode: Mode, options: CellOptions) -> Deployment {
        let mut dataset = Sharded::start_on(nodes, 0, 0, options).await;
        let journal = dataset.journal_name(1);
        match mode {
            Mode::Plain => dataset.nodes.create(&[&journal]).await,
            Mode::Shard => dataset.create_shard(1, "0-16383".parse().unwrap()).await,
        }
        for _ in 0..2 {
            let cell = dataset.add_cell(1);
            if mode == Mode::Plain {
                cell.turn_off_cluster_mode();
            }
        }
        let Sharded { cells, nodes, .. } = dataset;
        Deployment {
            cells,
            nodes,
            journal,
        }
    }

    pub(crate) async fn start_cells(&mut self) {
        for cell in &mut self.cells {
            cell.start().await;
        }
    }

    /// Returns the index of the cell that is the journal's writer.
    pub(crate) async fn serving(&self) -> usize {
        let journal = self.nodes.client(&self.journal).describe(SOON).await.unwrap();
        let is_writer = |cell: &ShardCell| cell.name == journal.writer.holder_name;
        self.cells.iter().position(is_writer).expect("a writer")
    }

    pub(crate) async fn standby(&self) -> usize {
        1 - self.serving().await
    }

    /// Changes one program of every cell, and restarts it. `program` selects it.
    pub(crate) async fn restart_all(
        &mut self,
        program: fn(&mut ShardCell) -> &mut Process,
        change: impl Fn(&mut Process),
    ) {
        for process in self.cells.iter_mut().map(program) {
            change(process);
            process.restart().await;
        }
    }

    pub(crate) async fn problems(&self) -> Vec<Problem> {
        problems(&["--endpoints", &self.nodes.endpoints(), "--journal", &self.journal]).await
    }

    /// Waits for a problem of this kind whose message has `words`.
    pub(crate) async fn wait_for(&self, kind: &str, words: &str) -> Problem {
        self.wait_within(SOON, kind, words).await
    }

    pub(crate) async fn wait_within(&self, within: Duration, kind: &str, words: &str) -> Problem {
        let began = std::time::Instant::now();
        let problem = eventually(&format!("{kind} with {words:?}"), within, || async {
            let problems = self.problems().await;
            let found = problems
                .iter()
                .find(|it| it.kind == kind && it.message.contains(words));
            found.cloned().ok_or(format!("{problems:#?}"))
        })
        .await;
        println!("{kind} with {words:?} is named after {:.1?}", began.elapsed());
        problem
    }

    pub(crate) async fn wait_until_well(&self) {
        eventually("the verdict `well`", SOON, || async {
            let problems = self.problems().await;
            ensure(problems.is_empty(), format!("{problems:#?}"))
        })
        .await;
    }

    /// Waits like [`Deployment::wait_until_well`], and deletes each saved file that the verdict names.
    pub(crate) async fn give_up_saved_files(&self) {
        eventually("the verdict `well`", SOON, || async {
            let problems = self.problems().await;
            for problem in problems.iter().filter(|it| it.kind == "saved_file") {
                problem.advises("delete the file");
                let file = problem.quoted("redoubt restore --saved").split(' ').nth(3);
                // The verdict may name a deleted file for a moment.
                drop(std::fs::remove_file(file.unwrap()));
            }
            ensure(problems.is_empty(), format!("{problems:#?}"))
        })
        .await;
    }

    /// Runs a `redoubt` command from a remedy. It must succeed.
    pub(crate) async fn run(&self, command: &str) -> String {
        let (words, endpoints) = (words_of(command), self.nodes.endpoints());
        assert_eq!(words[0], "redoubt");
        succeeded(redoubt(&[&words[1..], &["--endpoints", &endpoints]].concat()).await)
    }
}
