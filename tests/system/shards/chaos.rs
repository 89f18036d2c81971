//! Moves slots under load while cells, proxies, servers and nodes are killed, paused and cut off. It needs root for a private network.
//!
//! `SHARD_MOVES` is the number of moves that must complete, and `SHARD_SEED` repeats a run's choices. With `SHARD_STOCK=1`, a stock Redis
//! Cluster gets the same load and the same kinds of fault. The test only prints that cluster's results.

mod dataset;
mod faults;
mod load;
mod stock;

use faults::{Action, FAULTS, Fault, Host, Part};
use load::{Load, Violations, random_slots};
use redoubt_tests::{Random, env_number, isolated, query};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant, UNIX_EPOCH};

const SHARDS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A system under test. Shards count from 1.
trait Cluster {
    type Move;
    fn hosts(&self) -> Vec<Host>;
    async fn host(&self, shard: usize, part: Part) -> Host;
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
    faults: usize,
    /// Counts a fault only if the move was still incomplete after the fault had begun.
    faults_inside_moves: u64,
    by_phase: BTreeMap<&'static str, u64>,
    by_kind: BTreeMap<String, u64>,
}

struct Run {
    name: &'static str,
    moves: u64,
    seed: u64,
    load: Load,
}

impl Run {
    fn new(name: &'static str, moves: u64, seed: u64) -> Run {
        let load = Load::default();
        Run {
            name,
            moves,
            seed,
            load,
        }
    }

    /// Runs the load, the moves and the faults, and prints their numbers.
    async fn perform(&self, cluster: &mut impl Cluster, ports: &[u16]) -> Result<(), String> {
        let mut counts = Counts::default();
        cluster.settle().await?;
        let moves = async {
            let result = self.move_with_faults(cluster, &mut counts).await;
            self.load.is_done.set(true);
            result
        };
        let (result, ()) = tokio::join!(moves, self.load.run(ports, self.seed));
        println!(
            "{0}: {counts:?}\n{0}: commands {1:?}",
            self.name,
            self.load.outcomes()
        );
        result
    }

    async fn move_with_faults(&self, cluster: &mut impl Cluster, counts: &mut Counts) -> Result<(), String> {
        let (mut random, mut move_time) = (Random::new(self.seed, 0), Duration::ZERO);
        let (first_fault, faults_min) = (random.index(FAULTS.len()), (self.moves / 4).max(3));
        while counts.completed_moves < self.moves || counts.faults_inside_moves < faults_min {
            let attempt = counts.completed_moves + counts.failed_moves;
            redoubt_tests::ensure(
                attempt < 60 + 3 * self.moves,
                "too many moves fail or miss their fault",
            )?;
            let slots = random_slots(&mut random);
            self.load.moving.replace(slots.clone());
            let source = cluster.owner(slots.start).await;
            let target = (source + random.index(SHARDS - 1)) % SHARDS + 1;
            let (action, part) = FAULTS[(first_fault + counts.faults) % FAULTS.len()];
            let (shard, other) = random.pick(&[(source, target), (target, source)]);
            let others = match action {
                Action::CutLink => vec![cluster.host(other, Part::Cell).await],
                _ => cluster.hosts(),
            };
            let victim = cluster.host(shard, part).await;
            let opened = cluster.begin_move(source, target, slots.clone()).await;
            let began = Instant::now();
            // Two of five moves get a fault. The move before each shows how long a move takes.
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
                cluster.restart(&fault.end()).await;
                let (name, kind) = (self.name, format!("{action:?} {part:?}"));
                println!(
                    "{name}: {slots:?} from {source} to {target}: {kind} of {shard} at {phase:?} until {:.1?}",
                    began.elapsed()
                );
                counts.add_fault(kind, phase);
            }
            match cluster.end_move(opened).await {
                true => counts.completed_moves += 1,
                false => counts.failed_moves += 1,
            }
            move_time = began.elapsed();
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

async fn check_redoubt(run: Run) {
    let mut dataset = dataset::start().await;
    let ports = Vec::from_iter(dataset.cells.iter().map(|cell| cell.port));
    run.perform(&mut dataset, &ports).await.unwrap();
    for kind in ["writes", "reads", "deletions", "appends"] {
        assert!(run.load.outcomes()[kind] >= run.moves, "too few {kind}");
    }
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
}

#[tokio::main(flavor = "current_thread")]
async fn report_stock(run: Run) {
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
    let seed = env_number("SHARD_SEED").unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap().as_secs());
    println!("SHARD_SEED={seed}");
    let start_stock = || std::thread::spawn(move || report_stock(Run::new("stock", moves, seed)));
    let stock = (env_number("SHARD_STOCK") == Some(1)).then(start_stock);
    check_redoubt(Run::new("Redoubt", moves, seed)).await;
    if let Some(stock) = stock {
        stock.join().unwrap();
    }
}
