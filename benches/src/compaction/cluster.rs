//! Runs three nodes and one cell, and observes their compactions. No supervisor runs, because it would delay and order a restart.

use super::dataset::Dataset;
use super::writer::Writer;
use crate::bases::poll_until;
use redoubt_client::Client;
use redoubt_tests::{
    CellPlan, CellProcesses, NodeSet, connect, ensure, info_field, query, try_connect, try_exec,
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
    cell: CellProcesses,
    pub(super) nodes: NodeSet,
}

impl Cluster {
    pub(super) async fn start(dataset: Dataset) -> Cluster {
        let nodes = NodeSet::start(NODE_FLAGS).await;
        let mut cell = CellPlan::new("cell", &nodes.endpoints()).in_temp_dir();
        cell.server.add_flags(SERVER_FLAGS);
        cell.start_processes();
        Cluster {
            writer: Writer::new(dataset, cell.port),
            client: nodes.client("default"),
            cell,
            nodes,
        }
    }

    /// Writes every key once.
    pub(super) async fn fill(&self) -> Result<(), String> {
        self.wait_for_write().await?;
        let (dataset, began) = (self.writer.dataset, Instant::now());
        self.writer.write(dataset.keys()).await?;
        let memory = info_field(
            &mut connect(self.cell.server_port).await,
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
            let mut conn = try_connect(self.cell.port).await.ok()?;
            try_exec(&mut conn, ("SET", "started", 1)).await.ok()
        })
        .await
    }

    /// Kills all processes, starts them together, and checks the data. Returns the seconds from the start to an acknowledged write.
    pub(super) async fn restart(&mut self) -> Result<f64, String> {
        tokio::join!(self.nodes.kill_all(), self.cell.kill());
        // A child that the server has just forked keeps the server's port for a moment.
        let is_free = async || {
            std::net::TcpListener::bind(crate::load::local(self.cell.server_port))
                .ok()
                .map(drop)
        };
        poll_until("the server's port", is_free).await?;
        let has_rdb = self.cell.dir().join("dump.rdb").exists();
        ensure(!has_rdb, "the server has an RDB of its own".to_owned())?;
        let began = Instant::now();
        (0..3).for_each(|node| self.nodes.start_node(node));
        self.cell.start_processes();
        self.wait_for_write().await?;
        let seconds = began.elapsed().as_secs_f64();

        let keys: u64 = query(&mut connect(self.cell.port).await, "DBSIZE").await;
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
            statuses.find_map(|(_, status)| status.ok().and_then(|node| node.description.zip(node.fold)))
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
        let cell = [&self.cell.replay, &self.cell.server, &self.cell.proxy];
        let all = cell.into_iter().chain(self.nodes.processes());
        all.map(|process| process.end_of_log(10)).collect()
    }
}
