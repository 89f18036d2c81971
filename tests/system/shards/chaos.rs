//! Moves slots under load while cells, proxies, servers and nodes are killed, paused and cut off. It needs root for a private network.
//!
//! `SHARD_MOVES` is the number of moves that must complete, and `SHARD_SEED` repeats a run's choices. `SHARD_SERVER` names another server, such
//! as `valkey-9.1.2`. With `SHARD_STOCK=1`, a stock Redis Cluster gets the same load and the same kinds of fault, but no reads at replicas.
//! The test only prints that cluster's results.

mod dataset;
mod faults;
mod jobs;
mod load;
mod stock;

use faults::{Action, FAULTS, Fault, Host, Part};
use load::{Load, Violations, random_slots};
use redoubt_tests::sharded::{CellOptions, key_in_slot};
use redoubt_tests::{
    Random, bloom_module, ensure, env_number, env_seed, eventually, isolated, query, stock_server, try_exec,
};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

const SHARDS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The longest time from a fault's end until every slot serves. Only a long run checks it, because that run has the machine to itself.
const RECOVERY_MAX: Duration = Duration::from_secs(5);

/// A system under test. Shards count from 1.
trait Cluster {
    type Move;
    fn hosts(&self) -> Vec<Host>;
    async fn host(&self, shard: usize, part: Part) -> Host;
    /// Returns the other end of a link from `victim`.
    async fn peer(&self, shard: usize, part: Part, _victim: &Host) -> Host {
        self.host(shard, part).await
    }
    async fn owner(&self, slot: u16) -> usize;
    async fn begin_move(&self, source: usize, target: usize, slots: Range<u16>) -> Self::Move;
    /// Returns how far the move has come, or `None` if it has completed.
    async fn phase(&self, opened: &Self::Move) -> Option<&'static str>;
    async fn restart(&mut self, pids: &[u32]);
    /// Waits for the move's end, and returns whether it has completed.
    async fn end_move(&mut self, opened: Self::Move) -> bool;
    /// Waits until the next move can begin.
    async fn settle(&mut self) -> Result<(), String>;
}

#[derive(Debug, Default)]
struct Counts {
    completed_moves: u64,
    failed_moves: u64,
    moves_straight_back: u64,
    faults: usize,
    /// Counts a fault only if the move was still incomplete after the fault had begun.
    faults_inside_moves: u64,
    /// The longest time from a fault's end until every slot served.
    longest_recovery: Duration,
    by_phase: BTreeMap<&'static str, u64>,
    by_kind: BTreeMap<String, u64>,
}

struct Run {
    name: &'static str,
    moves: u64,
    seed: u64,
    /// How long the run waits for service after a fault.
    patience: Duration,
    load: Load,
}

impl Run {
    fn new(name: &'static str, moves: u64, seed: u64) -> Run {
        let load = Load::default();
        Run {
            name,
            moves,
            seed,
            patience: TIMEOUT,
            load,
        }
    }

    /// Runs the load, the moves and the faults, and prints their numbers.
    async fn perform(&self, cluster: &mut impl Cluster, ports: &[u16]) -> Result<Counts, String> {
        let mut counts = Counts::default();
        cluster.settle().await?;
        let moves = async {
            let result = self.move_with_faults(cluster, ports, &mut counts).await;
            self.load.is_done.set(true);
            result
        };
        let (result, ()) = tokio::join!(moves, self.load.run(ports, self.seed));
        println!(
            "{0}: {counts:?}\n{0}: commands {1:?}",
            self.name,
            self.load.outcomes()
        );
        result.map(|()| counts)
    }

    async fn move_with_faults(
        &self,
        cluster: &mut impl Cluster,
        ports: &[u16],
        counts: &mut Counts,
    ) -> Result<(), String> {
        let (mut random, mut move_time) = (Random::new(self.seed, 0), Duration::ZERO);
        let (first_fault, faults_min) = (random.index(FAULTS.len()), (self.moves / 4).max(3));
        let mut way_back = None;
        while counts.completed_moves < self.moves || counts.faults_inside_moves < faults_min {
            let attempt = counts.completed_moves + counts.failed_moves;
            ensure(
                attempt < 60 + 3 * self.moves,
                "too many moves fail or miss their fault",
            )?;
            let back: Option<(Range<u16>, usize)> = way_back.take().filter(|_| random.percent(35));
            counts.moves_straight_back += u64::from(back.is_some());
            let slots = back
                .clone()
                .map_or_else(|| random_slots(&mut random), |(slots, _)| slots);
            self.load.moving.replace(slots.clone());
            let source = cluster.owner(slots.start).await;
            let target = back.map_or((source + random.index(SHARDS - 1)) % SHARDS + 1, |(_, target)| {
                target
            });
            let (action, part) = FAULTS[(first_fault + counts.faults) % FAULTS.len()];
            let (shard, other) = random.pick(&[(source, target), (target, source)]);
            let victim = cluster.host(shard, part).await;
            let others = match action {
                Action::CutLink => vec![cluster.peer(other, part, &victim).await],
                _ => cluster.hosts(),
            };
            let opened = cluster.begin_move(source, target, slots.clone()).await;
            let began = Instant::now();
            // Two of five moves get a fault. The move before each shows how long the slots take to change their owner.
            if attempt % 5 % 2 == 1 {
                tokio::time::sleep(move_time * random.below(80) as u32 / 100).await;
                if random.percent(30) {
                    // The steps after the commit point are short, so a random delay seldom ends there.
                    let is_undecided = |phase| matches!(phase, Some("opened" | "accepted"));
                    while is_undecided(cluster.phase(&opened).await) && began.elapsed() < TIMEOUT {}
                }
                let fault = Fault {
                    action,
                    victim,
                    others,
                };
                fault.begin();
                // A short fault ends before a failover, and a long one after it.
                let (phase, ()) = tokio::join!(cluster.phase(&opened), random.pause(100, 4000));
                let (name, kind, lasted) = (self.name, format!("{action:?} {part:?}"), began.elapsed());
                cluster.restart(&fault.end()).await;
                let recovery = self.load.time_until_served(ports, self.patience).await;
                println!(
                    "{name}: {slots:?} from {source} to {target}: {kind} of {shard} at {phase:?} until {lasted:.1?}, served {recovery:.1?} later"
                );
                counts.add_fault(kind, phase);
                counts.longest_recovery = counts.longest_recovery.max(recovery);
            } else {
                // After that change, the source waits up to a second for its blocked clients.
                let is_changing = |phase| !matches!(phase, None | Some("taken" | "dropped"));
                while is_changing(cluster.phase(&opened).await) && began.elapsed() < TIMEOUT {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                move_time = began.elapsed();
            }
            match cluster.end_move(opened).await {
                true => {
                    (counts.completed_moves, way_back) = (counts.completed_moves + 1, Some((slots, source)))
                }
                false => counts.failed_moves += 1,
            }
            cluster.settle().await?;
        }
        Ok(())
    }
}

impl Counts {
    fn add_fault(&mut self, kind: String, phase: Option<&'static str>) {
        self.faults += 1;
        if let Some(phase) = phase {
            self.faults_inside_moves += 1;
            *self.by_phase.entry(phase).or_default() += 1;
            *self.by_kind.entry(kind).or_default() += 1;
        }
    }
}

async fn check_redoubt(mut run: Run) {
    let mut options = CellOptions::default();
    if let Ok(server) = std::env::var("SHARD_SERVER") {
        options = options.server(stock_server(&server));
        if server.starts_with("redis-8") {
            options = options.flags("server", &format!("--loadmodule {}", bloom_module().display()));
            run.load.jobs.has_modules = true;
        }
    }
    run.load.reads_at_replicas = true;
    let mut dataset = dataset::start(options).await;
    let ports = Vec::from_iter(dataset.cells.iter().map(|cell| cell.port));
    let counts = run.perform(&mut dataset, &ports).await.unwrap();
    let module_kinds = ["vectors", "filter"]
        .into_iter()
        .filter(|_| run.load.jobs.has_modules);
    for kind in [
        "writes",
        "reads",
        "READONLY reads",
        "deletions",
        "appends",
        "done",
    ]
    .into_iter()
    .chain(module_kinds)
    {
        assert!(run.load.outcomes()[kind] >= run.moves, "too few {kind}");
    }
    let reads_by_standbys = dataset::reads_by_standbys(&dataset).await;
    println!(
        "{}: standbys answered at least {reads_by_standbys} reads themselves",
        run.name
    );
    assert!(reads_by_standbys >= run.moves, "too few reads by standbys");
    for is_rebuilt in [false, true] {
        if is_rebuilt {
            for cell in &mut dataset.cells {
                cell.kill().await;
                // A server has this file only after a full sync.
                let _ = std::fs::remove_file(cell.dir().join("dump.rdb"));
            }
            for shard in 1..=SHARDS {
                dataset.cell(shard, 1).start().await;
            }
            // A cell answers reads as a standby before it takes over, so wait until each accepts writes.
            let started = Vec::from_iter((1..=SHARDS).map(|shard| dataset.cell(shard, 1).port));
            run.load.time_until_served(&started, TIMEOUT).await;
        }
        let mut stored_keys = 0;
        dataset.wait_until_serving().await;
        for shard in 1..=SHARDS {
            stored_keys += query::<usize>(&mut dataset.connect(shard).await, "DBSIZE").await;
        }
        let (violations, keys) = run.load.check(dataset.client()).await.unwrap();
        let origin = if is_rebuilt {
            "rebuilt from the journals"
        } else {
            "in the running cells"
        };
        println!("{}: {keys} keys {origin}, {violations:?}", run.name);
        assert_eq!(violations, Violations::default());
        assert_eq!(stored_keys, keys, "a shard keeps keys of another shard's slots");
    }
    let is_long_run = env_number("SHARD_MOVES").is_some();
    let recovery_max = if is_long_run { RECOVERY_MAX } else { TIMEOUT };
    assert!(counts.longest_recovery < recovery_max, "a slot stays closed");
}

#[tokio::main(flavor = "current_thread")]
async fn report_stock(mut run: Run) {
    // An interrupted move can keep a slot closed until the repair.
    run.patience = RECOVERY_MAX;
    let mut stock = stock::Stock::start().await;
    let ports = stock.cluster.ports.clone();
    if let Err(why) = run.perform(&mut stock, &ports).await {
        println!("{}: the run ends early: {why}", run.name);
    }
    match run.load.check(stock.cluster.client()).await {
        Ok((violations, keys)) => println!("{}: {keys} keys, {violations:?}", run.name),
        Err(error) => println!("{}: some keys can't be read: {error}", run.name),
    }
}

/// This takes more than 10 s, because it waits out at least three faults and a restart of all cells.
#[tokio::test]
async fn moves_under_faults_lose_nothing() {
    if isolated().is_none() {
        return;
    }
    faults::prepare_network();
    let moves = env_number("SHARD_MOVES").unwrap_or(5);
    let seed = env_seed("SHARD_SEED");
    let start_stock = || std::thread::spawn(move || report_stock(Run::new("stock", moves, seed)));
    let stock = (env_number("SHARD_STOCK") == Some(1)).then(start_stock);
    check_redoubt(Run::new("Redoubt", moves, seed)).await;
    if let Some(stock) = stock {
        stock.join().unwrap();
    }
}

#[tokio::test]
async fn a_failover_and_a_move_reach_all_shards_while_two_nodes_are_cut() {
    if isolated().is_none() {
        return;
    }
    faults::prepare_network();
    let mut dataset = dataset::start(CellOptions::default()).await;
    dataset.nodes.wait_for_spread_leaders().await;
    let victim = dataset.host(1, Part::Node).await;
    let others = vec![
        dataset.host(2, Part::Node).await,
        dataset.host(3, Part::Node).await,
    ];
    let (other, far) = others
        .into_iter()
        .zip(2..)
        .find(|(node, _)| node.user != victim.user)
        .unwrap();
    let fault = Fault {
        action: Action::CutLink,
        victim,
        others: vec![other],
    };
    fault.begin();
    let slot = dataset.record(far).await.slots.iter().next().unwrap();
    let (near, key) = (dataset.connect(1).await, key_in_slot(slot, "k"));
    dataset.serving(far).await.kill().await;
    let master = dataset.serving(far).await.address();
    eventually("the new master's address", 2 * RECOVERY_MAX, || async {
        let reply = format!("{:?}", try_exec(&mut near.clone(), ("GET", &key)).await);
        ensure(reply.contains(&master), reply)
    })
    .await;
    dataset.client().exec(("SET", &key, 1)).await;
    dataset.move_slots(far, 1, slot).await;
    assert_eq!(dataset.client().query::<u64>(("INCR", &key)).await, 2);
}
