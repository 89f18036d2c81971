//! Runs the moves and faults on a stock Redis Cluster, with one replica for each master.
//!
//! Every server syncs each write to its disk, so a restart alone loses nothing. The node timeout equals Redoubt's lease. A move has the
//! steps of `redis-cli --cluster reshard`, and `redis-cli --cluster fix` repairs an interrupted move.

use super::faults::{Host, Part};
use super::{Cluster, SHARDS, TIMEOUT};
use redis::RedisResult;
use redoubt_shards::Slots;
use redoubt_tests::sharded::{CellOptions, StockCluster};
use redoubt_tests::{ensure, try_connect, try_exec, try_query};
use std::ops::Range;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::task::JoinHandle;

const FIRST_USER: u32 = 61_200;
const FLAGS: &str = "--appendonly yes --appendfsync always --cluster-node-timeout 1500 --cluster-allow-replica-migration no \
                     --cluster-require-full-coverage no --loglevel warning";

#[derive(Clone)]
struct Master {
    index: usize,
    port: u16,
    id: String,
    slots: Slots,
}

pub(super) struct Stock {
    pub(super) cluster: StockCluster,
    /// The master of each shard when the cluster last settled.
    masters: Vec<Master>,
}

impl Stock {
    pub(super) async fn start() -> Stock {
        let mut cluster =
            StockCluster::start(SHARDS, 1, &CellOptions::default().flags("server", FLAGS)).await;
        for (server, user) in cluster.servers.iter_mut().zip(FIRST_USER..) {
            server.user = Some(user);
            server.restart().await;
        }
        let masters = Vec::new();
        Stock { cluster, masters }
    }

    /// Fails unless every server is ready, and each shard has one master and a connected replica.
    async fn find_masters(&self) -> Result<Vec<Master>, Box<dyn std::error::Error>> {
        let mut masters = Vec::new();
        for index in (0..SHARDS).flat_map(|shard| [shard, shard + SHARDS]) {
            let (port, id) = (self.cluster.ports[index], self.cluster.ids[index].clone());
            let mut conn = try_connect(port).await?;
            let state: String = try_query(&mut conn, ("CLUSTER", "INFO")).await?;
            let link: String = try_query(&mut conn, ("INFO", "replication")).await?;
            let nodes: String = try_query(&mut conn, ("CLUSTER", "NODES")).await?;
            let is_ready =
                state.contains("state:ok") && !link.contains("status:down") && !nodes.contains("fail");
            ensure(is_ready, &*nodes)?;
            if let Some(line) = nodes.lines().find(|line| line.contains("myself,master")) {
                let ranges = Vec::<Slots>::from_iter(line.split(' ').skip(8).flat_map(str::parse));
                let slots = ranges.iter().collect();
                masters.push(Master {
                    index,
                    port,
                    id,
                    slots,
                });
            }
        }
        let shards = masters.iter().map(|master| master.index % SHARDS);
        ensure(shards.eq(0..SHARDS), "a shard has two masters or none")?;
        Ok(masters)
    }

    async fn cli(&self, verb: &str, flags: &[&str]) -> Result<(), String> {
        let mut command = Command::new("redis-cli");
        command
            .args(["--cluster", verb, &format!("127.0.0.1:{}", self.cluster.ports[0])])
            .args(flags);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        // The program may have ended without a question.
        let _ = child.stdin.take().unwrap().write_all(b"yes\n").await;
        let output = child.wait_with_output().await.unwrap();
        ensure(
            output.status.success(),
            String::from_utf8_lossy(&output.stdout).into_owned(),
        )
    }

    async fn try_settle(&mut self) -> Result<(), String> {
        self.masters = self.find_masters().await.map_err(|e| e.to_string())?;
        let checked = self.cli("check", &[]).await;
        if checked.is_err() && self.cli("fix", &[]).await.is_err() {
            // The program recommends this flag if both masters have a key, with different values.
            self.cli("fix", &["--cluster-replace"]).await?;
        }
        let owned = Slots::from_iter(self.masters.iter().map(|master| &master.slots));
        checked.and(ensure(owned == Slots::all(), format!("only {owned} have owners")))
    }
}

async fn migrate(masters: Vec<Master>, target: Master, slots: Range<u16>) -> RedisResult<()> {
    for slot in slots.filter(|slot| !target.slots.contains(*slot)) {
        let source = masters.iter().find(|master| master.slots.contains(slot)).unwrap();
        let (mut from, mut to) = (try_connect(source.port).await?, try_connect(target.port).await?);
        try_exec(&mut to, ("CLUSTER", "SETSLOT", slot, "IMPORTING", &source.id)).await?;
        try_exec(&mut from, ("CLUSTER", "SETSLOT", slot, "MIGRATING", &target.id)).await?;
        loop {
            let keys: Vec<String> = try_query(&mut from, ("CLUSTER", "GETKEYSINSLOT", slot, 100)).await?;
            if keys.is_empty() {
                break;
            }
            try_exec(
                &mut from,
                ("MIGRATE", "127.0.0.1", target.port, "", 0, 60_000, "KEYS", keys),
            )
            .await?;
        }
        for master in [&target, source].into_iter().chain(&masters) {
            let mut conn = try_connect(master.port).await?;
            try_exec(&mut conn, ("CLUSTER", "SETSLOT", slot, "NODE", &target.id)).await?;
        }
    }
    Ok(())
}

impl Cluster for Stock {
    type Move = JoinHandle<RedisResult<()>>;

    fn hosts(&self) -> Vec<Host> {
        let servers = self.cluster.servers.iter().enumerate();
        Vec::from_iter(servers.map(|(index, server)| Host {
            user: server.user.unwrap(),
            ports: vec![self.cluster.ports[index], self.cluster.bus_ports[index]],
            pids: vec![server.program().pid()],
        }))
    }

    async fn host(&self, shard: usize, part: Part) -> Host {
        let master = self.masters[shard - 1].index;
        let replica = (master + SHARDS) % (2 * SHARDS);
        self.hosts()
            .remove(if part == Part::Node { replica } else { master })
    }

    async fn owner(&self, slot: u16) -> usize {
        1 + self
            .masters
            .iter()
            .position(|master| master.slots.contains(slot))
            .unwrap()
    }

    async fn begin_move(&self, _source: usize, target: usize, slots: Range<u16>) -> Self::Move {
        tokio::spawn(migrate(
            self.masters.clone(),
            self.masters[target - 1].clone(),
            slots,
        ))
    }

    async fn phase(&self, opened: &Self::Move) -> Option<&'static str> {
        (!opened.is_finished()).then_some("migrating")
    }

    async fn restart(&mut self, pids: &[u32]) {
        for server in &mut self.cluster.servers {
            if server.has_ended() || pids.contains(&server.program().pid()) {
                server.restart().await;
            }
        }
    }

    async fn end_move(&mut self, opened: Self::Move) -> bool {
        opened.await.unwrap().is_ok()
    }

    async fn settle(&mut self) -> Result<(), String> {
        let end = Instant::now() + TIMEOUT;
        while let Err(why) = self.try_settle().await {
            ensure(Instant::now() < end, why)?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }
}
