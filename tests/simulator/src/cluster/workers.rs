//! Runs patient clients of a job queue at every cell. They wait for each reply until their connection ends, and never resend a write.
//!
//! Each write pushes a new number to one of two lists. *Workers* block on the first list, and nobody pops the second one.

use super::clients::{connect, think};
use super::programs::BUSY_AFTER_MILLIS;
use super::{Cell, Cluster, Shared};
use crate::check::ledger::Ledger;
use crate::machine::clock;
use crate::machine::random::Random;
use crate::simulation::fail;
use futures_util::future::join_all;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use redoubt_server_model::SPIN_SCRIPT;
use std::time::Duration;

/// A worker ends when it pops this element.
const END: &str = "end";
const WORKERS_PER_CELL: usize = 2;
/// The request for a handover may need this long to reach the serving cell.
const SCRIPTS_FOR: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct JobQueue {
    cluster: &'static Cluster,
    cells: Vec<&'static Cell>,
    queue: String,
    log: String,
    pub(crate) ledger: Shared<Ledger>,
    /// When a cell last closed a connection that waited for a reply.
    pub(crate) closed_at: Shared<Option<Duration>>,
    is_over: Shared<bool>,
}

fn number_of(element: &Value) -> Option<u64> {
    element.as_str()?.parse().ok()
}

impl JobQueue {
    /// The names of both lists begin with `prefix`.
    pub(crate) fn new(cluster: &'static Cluster, cells: Vec<&'static Cell>, prefix: &str) -> Self {
        JobQueue {
            cluster,
            cells,
            queue: format!("{prefix}:jobs"),
            log: format!("{prefix}:log"),
            ledger: Shared::default(),
            closed_at: Shared::default(),
            is_over: Shared::default(),
        }
    }

    /// Runs the clients until `event` ends and each has its last reply. Returns the numbers that are then in the lists.
    pub(crate) async fn run_during(&self, event: impl Future<Output = ()>, mut random: Random) -> Vec<u64> {
        let workers = self
            .cells
            .iter()
            .flat_map(|cell| [self.work(cell, false), self.work(cell, true)]);
        let producers = join_all(
            self.cells
                .iter()
                .map(|cell| self.produce(cell, Random(random.next()))),
        );
        let event = async {
            event.await;
            self.is_over.set(true);
        };
        let produce_and_end = async {
            tokio::join!(biased; producers, event);
            let ends = vec![END; WORKERS_PER_CELL * self.cells.len()];
            self.call_master(&[&["RPUSH", &self.queue], &ends[..]].concat())
                .await;
        };
        tokio::join!(biased; join_all(workers), produce_and_end);
        let mut stored = Vec::new();
        for list in [&self.queue, &self.log] {
            let elements = self.call_master(&["LRANGE", list, "0", "-1"]).await;
            stored.extend(
                elements
                    .as_array()
                    .unwrap_or_default()
                    .iter()
                    .filter_map(number_of),
            );
        }
        stored
    }

    /// From the next burst on, stalls the server of `cell` with scripts, which push a job at their end. Half of the calls cause `-BUSY`.
    pub(crate) async fn run_slow_scripts(&self, cell: &Cell, mut random: Random) -> Option<()> {
        let mut burst_end = self.cluster.burst_end.subscribe();
        let mut connection = connect(&self.cluster.env, cell).await?;
        burst_end.changed().await.ok()?;
        let (until, longest) = (
            clock::now() + SCRIPTS_FOR,
            random.pick(&[1, 3]) * BUSY_AFTER_MILLIS,
        );
        while clock::now() < until {
            let [entry, job] = [(); 2].map(|()| self.ledger.lock().begin_write());
            let (millis, text) = (random.within(longest / 3..=longest).to_string(), job.to_string());
            let script = [
                "EVAL",
                SPIN_SCRIPT,
                "2",
                &self.log,
                &self.queue,
                &millis,
                "",
                &text,
            ];
            // The journal may commit this write during the script, but its barrier waits for the script's end.
            let write = ["RPUSH", &self.log, &entry.to_string()];
            connection.send(&[&write, &script]).await.ok()?;
            let is_logged = self.await_write(&mut connection, entry).await?;
            (self.await_write(&mut connection, job).await? && is_logged).then_some(())?;
        }
        Some(())
    }

    /// Repeats a command at each cell in turn, and returns the first reply that is no error.
    async fn call_master(&self, command: &[&str]) -> Value {
        loop {
            for cell in &self.cells {
                if let Some(mut connection) = connect(&self.cluster.env, cell).await
                    && let Ok(reply) = connection.call(command).await
                    && reply.as_error().is_none()
                {
                    return reply;
                }
            }
            self.cluster.env.sleep(RETRY_PAUSE).await;
        }
    }

    async fn produce(&self, cell: &Cell, mut random: Random) {
        while !self.is_over.get() {
            let _any_end = self.push_jobs(cell, &mut random).await;
            self.cluster.env.sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns at the first error.
    async fn push_jobs(&self, cell: &Cell, random: &mut Random) -> Option<()> {
        let mut connection = connect(&self.cluster.env, cell).await?;
        while !self.is_over.get() {
            let [entry, job] = [(); 2].map(|()| self.ledger.lock().begin_write());
            let pushes: [&[&str]; 2] = [
                &["RPUSH", &self.log, &entry.to_string()],
                &["RPUSH", &self.queue, &job.to_string()],
            ];
            connection.send(&pushes).await.ok()?;
            let is_logged = self.await_write(&mut connection, entry).await?;
            (self.await_write(&mut connection, job).await? && is_logged).then_some(())?;
            think(&self.cluster.env, self.cluster, random).await;
        }
        Some(())
    }

    async fn work(&self, cell: &Cell, pipelines: bool) {
        while !self.is_over.get() && self.pop_jobs(cell, pipelines).await.is_none() {
            self.cluster.env.sleep(RETRY_PAUSE).await;
        }
    }

    /// Pops jobs until [`END`], or returns `None` at the first error. A worker that `pipelines` sends a write behind each blocking pop.
    async fn pop_jobs(&self, cell: &Cell, pipelines: bool) -> Option<()> {
        let mut connection = connect(&self.cluster.env, cell).await?;
        loop {
            let entry = pipelines.then(|| self.ledger.lock().begin_write());
            let text = entry.unwrap_or_default().to_string();
            let commands: [&[&str]; 2] = [&["BLPOP", &self.queue, "0"], &["RPUSH", &self.log, &text]];
            connection.send(&commands[..=usize::from(pipelines)]).await.ok()?;
            let reply = self.reply(&mut connection).await?;
            if reply
                .as_error()
                .is_some_and(|error| error.contains("via CLIENT UNBLOCK"))
            {
                fail(&format!("a reply is wrong: BLPOP returns {reply:?}"));
            }
            let element = reply.as_array().and_then(<[Value]>::last);
            if let Some(job) = element.and_then(number_of) {
                self.ledger.lock().note_delivery(job);
            }
            if let Some(entry) = entry {
                self.await_write(&mut connection, entry).await?;
            }
            if element?.as_str() == Some(END) {
                return Some(());
            }
        }
    }

    /// Records the reply to the write of `number`, and returns whether the reply is an acknowledgement.
    async fn await_write(&self, connection: &mut Connection, number: u64) -> Option<bool> {
        let is_acknowledged = self.reply(connection).await?.as_error().is_none();
        self.ledger.lock().end_write(number, is_acknowledged);
        Some(is_acknowledged)
    }

    async fn reply(&self, connection: &mut Connection) -> Option<Value> {
        let reply = connection.reply().await.ok();
        if reply.is_none() {
            self.closed_at.set(Some(clock::now()));
        }
        reply
    }
}
