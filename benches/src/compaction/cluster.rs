//! Runs three nodes and their cells, and observes their compactions. No supervisor runs, because it would delay and order a restart.

use super::dataset::Dataset;
use super::writer::Writer;
use crate::bases::poll_until;
use futures_util::future::{join_all, try_join_all};
use redoubt_client::Client;
use redoubt_tests::{
    CellPlan, CellProcesses, NodeSet, Scrape, connect, ensure, free_address, info_field, query, try_connect,
    try_exec,
};
use std::time::{Duration, Instant};

/// This flag bounds only the history before the newest base.
const NODE_FLAGS: &str = "--retain-bytes 2GiB";
/// The settings of `redoubt setup` for loading a full sync. With them, the server keeps no file.
const SERVER_FLAGS: &str = "--repl-diskless-load on-empty-db --rdb-del-sync-files yes";
/// The interval at which the leader is asked for its state.
pub(super) const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// The longest wait for a compaction's begin or end.
pub(super) const COMPACTION_TIMEOUT: Duration = Duration::from_secs(1800);
/// The bytes of values that are written between two questions to the leader.
const STEP_BYTES: u64 = 2_000_000;
/// A journal without writes begins a due compaction within this time.
const IDLE_FOR: Duration = Duration::from_millis(2500);
/// A base is up to date if fewer bytes follow it. The stream grows without writes too, because the master sends PINGs.
const IDLE_STREAM_BYTES: u64 = 16 << 10;

/// A place in the stream.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) bytes: u64,
    pub(super) commands: u64,
}

/// The journal as its leader shows it.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) at: Instant,
    pub(super) tail: Place,
    /// The stream's beginning, if the journal has no base.
    pub(super) base: Place,
    pub(super) rdb_bytes: u64,
    pub(super) is_compacting: bool,
    /// Whether the running compaction sends its base to the nodes.
    pub(super) is_uploading: bool,
    /// Whether a requested compaction waits for the replay.
    pub(super) is_requested: bool,
}

impl Sample {
    /// Describes the stream after the base.
    pub(super) fn stream(&self) -> String {
        let megabytes = (self.tail.bytes - self.base.bytes) as f64 / 1e6;
        let millions = (self.tail.commands - self.base.commands) as f64 / 1e6;
        format!("{megabytes:.0} MB, {millions:.2} M commands")
    }
}

/// Dropping a cluster kills its processes and removes its files.
pub(super) struct Cluster {
    pub(super) writer: Writer,
    pub(super) client: Client,
    /// The first cell gets the writes.
    pub(super) cells: Vec<CellProcesses>,
    /// The addresses of the replays' metrics.
    metrics: Vec<String>,
    pub(super) nodes: NodeSet,
}

impl Cluster {
    /// Starts `count` cells. The nodes also get `node_flags`.
    pub(super) async fn start(dataset: Dataset, count: usize, node_flags: &str) -> Cluster {
        let nodes = NodeSet::start(&format!("{NODE_FLAGS} {node_flags}")).await;
        let (mut cells, mut metrics) = (Vec::new(), Vec::new());
        for number in 0..count {
            let mut cell = CellPlan::new(&format!("cell-{number}"), &nodes.endpoints()).in_temp_dir();
            cell.server.add_flags(SERVER_FLAGS);
            metrics.push(free_address());
            cell.replay.set_flag("--metrics", &metrics[number]);
            cell.start_processes();
            cell.wait_until_serving().await;
            cells.push(cell);
        }
        Cluster {
            writer: Writer::new(dataset, cells[0].port),
            client: nodes.client("default"),
            cells,
            metrics,
            nodes,
        }
    }

    /// Returns the cells that don't serve.
    pub(super) async fn standbys(&self) -> Result<Vec<&CellProcesses>, String> {
        let journal = self.client.describe(COMPACTION_TIMEOUT).await;
        let serving = journal.map_err(|error| error.to_string())?.writer.holder_name;
        Ok(Vec::from_iter(
            self.cells.iter().filter(|cell| *cell.name != *serving),
        ))
    }

    /// Waits until the standbys are online, and have all writes so far.
    pub(super) async fn wait_for_standbys(&self) -> Result<(), String> {
        let tail = self.sample().await?.tail.bytes;
        poll_until("the standbys", async || {
            let status = self.client.status().await.swap_remove(0).1.ok()?;
            let replicas = status.replicas.iter().map(|(_, report, _)| report);
            let ready = replicas.filter(|it| it.state == "online" && it.acked.get() >= tail);
            (ready.count() + 1 == self.cells.len()).then_some(())
        })
        .await
    }

    async fn metric_of_replays(&self, name: &str) -> Result<Vec<f64>, String> {
        let scrapes = try_join_all(self.metrics.iter().map(|address| Scrape::fetch(address))).await?;
        Ok(Vec::from_iter(scrapes.iter().map(|scrape| scrape.value(name))))
    }

    /// Returns the number of bases that standbys have made.
    pub(super) async fn standby_compactions(&self) -> Result<f64, String> {
        let counts = self
            .metric_of_replays("redoubt_replay_standby_compactions_total")
            .await?;
        Ok(counts.into_iter().sum())
    }

    /// Returns the seconds of the longest hold of a standby.
    pub(super) async fn longest_hold(&self) -> Result<f64, String> {
        let holds = self
            .metric_of_replays("redoubt_replay_longest_compaction_hold_seconds")
            .await?;
        Ok(holds.into_iter().fold(0.0, f64::max))
    }

    /// Kills the master, and returns the seconds until a write at a standby's proxy is acknowledged. Then starts that server again.
    pub(super) async fn kill_master(&mut self) -> Result<f64, String> {
        let standbys = Vec::from_iter(self.standbys().await?.iter().map(|cell| cell.port));
        self.cells.sort_by_key(|cell| !standbys.contains(&cell.port));
        self.writer.port = self.cells[0].port;
        let (began, last) = (Instant::now(), self.cells.len() - 1);
        self.cells[last].server.kill().await;
        self.wait_for_write().await?;
        let seconds = began.elapsed().as_secs_f64();
        self.cells[last].server.start();
        Ok(seconds)
    }

    /// Writes every key once.
    pub(super) async fn fill(&self) -> Result<(), String> {
        self.wait_for_write().await?;
        let (dataset, began) = (self.writer.dataset, Instant::now());
        self.writer.write(dataset.keys()).await?;
        let memory = info_field(
            &mut connect(self.cells[0].server_port).await,
            "memory",
            "used_memory_human",
        )
        .await;
        eprintln!(
            "{dataset}: written in {:.1?}, and the server uses {memory}",
            began.elapsed()
        );
        Ok(())
    }

    /// Repeats a write of one further key until it is acknowledged.
    async fn wait_for_write(&self) -> Result<(), String> {
        poll_until("an acknowledged write", async || {
            let mut conn = try_connect(self.cells[0].port).await.ok()?;
            try_exec(&mut conn, ("SET", "started", 1)).await.ok()
        })
        .await
    }

    /// Kills all processes, starts the nodes and the first cell together, and checks the data. Returns the seconds from the start to an acknowledged write.
    pub(super) async fn restart(&mut self) -> Result<f64, String> {
        let cells = join_all(self.cells.iter_mut().map(CellProcesses::kill));
        tokio::join!(self.nodes.kill_all(), cells);
        // A child that the server has just forked keeps the server's port for a moment.
        let is_free = async || {
            std::net::TcpListener::bind(crate::load::local(self.cells[0].server_port))
                .ok()
                .map(drop)
        };
        poll_until("the server's port", is_free).await?;
        let has_rdb = self.cells[0].dir().join("dump.rdb").exists();
        ensure(!has_rdb, "the server has an RDB of its own".to_owned())?;
        let began = Instant::now();
        (0..3).for_each(|node| self.nodes.start_node(node));
        self.cells[0].start_processes();
        self.wait_for_write().await?;
        let seconds = began.elapsed().as_secs_f64();

        let keys: u64 = query(&mut connect(self.cells[0].port).await, "DBSIZE").await;
        let written = self.writer.dataset.keys() + 1;
        ensure(
            keys == written,
            format!("the server has {keys} of {written} keys"),
        )?;
        self.writer.check_latest_values().await?;
        Ok(seconds)
    }

    /// Asks the leader for its state. Fails if compactions fail repeatedly.
    pub(super) async fn sample(&self) -> Result<Sample, String> {
        let (journal, compaction) = poll_until("a leader's status", async || {
            let mut statuses = self.client.status().await.into_iter();
            statuses
                .find_map(|(_, status)| status.ok().and_then(|node| node.description.zip(node.compaction)))
        })
        .await?;
        ensure(
            compaction.failures < 2,
            format!("compactions fail: {}", compaction.message),
        )?;
        let (position, base) = (journal.position, journal.base.as_ref());
        let place = |bytes, commands| Place { bytes, commands };
        Ok(Sample {
            at: Instant::now(),
            tail: place(position.tail.get(), position.groups),
            base: base
                .map(|base| place(base.at().get(), base.groups))
                .unwrap_or_default(),
            rdb_bytes: base.map_or(0, |base| base.bytes),
            is_compacting: compaction.state == "folding",
            is_uploading: compaction.state == "folding" && compaction.message.starts_with("uploading"),
            is_requested: compaction.state == "wanted",
        })
    }

    /// Waits until the base covers all writes and no compaction runs. Requests a compaction if that is necessary.
    pub(super) async fn catch_up(&self) -> Result<(), String> {
        let began = Instant::now();
        while began.elapsed() < COMPACTION_TIMEOUT {
            let sample = self.sample().await?;
            if !sample.is_compacting && !sample.is_requested {
                if sample.tail.bytes - sample.base.bytes < IDLE_STREAM_BYTES {
                    return Ok(());
                }
                // If the request fails, the next round repeats it.
                drop(self.client.compact(SAMPLE_EVERY).await);
            }
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
        Err(format!("no base covers the stream after {COMPACTION_TIMEOUT:?}"))
    }

    /// Writes nothing until a compaction runs, or until one would have begun. Returns the last sample.
    pub(super) async fn pause(&self) -> Result<Sample, String> {
        let began = Instant::now();
        loop {
            let sample = self.sample().await?;
            if sample.is_compacting || began.elapsed() >= IDLE_FOR {
                return Ok(sample);
            }
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
    }

    /// Writes nothing until the leader begins no further compaction by itself.
    pub(super) async fn settle(&self) -> Result<(), String> {
        let began = Instant::now();
        while self.pause().await?.is_compacting {
            ensure(
                began.elapsed() < COMPACTION_TIMEOUT,
                "the compactions do not end".to_owned(),
            )?;
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
        Ok(())
    }

    /// Writes in small steps until a compaction runs. Returns the sample that shows the compaction.
    pub(super) async fn write_until_compacting(&self) -> Result<Sample, String> {
        let began = Instant::now();
        while began.elapsed() < COMPACTION_TIMEOUT {
            self.writer
                .write(STEP_BYTES / self.writer.dataset.value_bytes())
                .await?;
            let sample = self.sample().await?;
            if sample.is_compacting {
                return Ok(sample);
            }
        }
        Err(format!("no compaction has begun after {COMPACTION_TIMEOUT:?}"))
    }

    /// Returns the end of each log, to explain a failure.
    pub(super) fn last_log_lines(&self) -> String {
        let cells = self
            .cells
            .iter()
            .flat_map(|it| [&it.replay, &it.server, &it.proxy]);
        let all = cells.chain(self.nodes.processes());
        all.map(|process| process.end_of_log(10)).collect()
    }
}
