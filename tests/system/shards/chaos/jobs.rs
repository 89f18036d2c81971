//! Loads a cluster with commands that block their clients, and checks what those clients saw.
//!
//! The first slot of each range has a *queue*. Its consumers wait in `BLMOVE`, which keeps each job in a second list. So no job may vanish,
//! even if its reply is lost. A server with modules also gets a vector set and a Bloom filter there.

use super::load::{RANGES, Violations, range};
use futures_util::future::join_all;
use redoubt_tests::Random;
use redoubt_tests::sharded::{ClusterClient, key_in_slot};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CONSUMERS_PER_QUEUE: u16 = 2;

#[derive(Default)]
pub(super) struct Jobs {
    pub(super) has_modules: bool,
    last_value: Cell<u64>,
    /// The acknowledged values, by slot and name of their key.
    acknowledged: RefCell<BTreeMap<(u16, &'static str), Vec<u64>>>,
}

impl Jobs {
    /// Runs the clients for ever. Producers prefer the slot that `moving` returns.
    pub(super) async fn run(&self, ports: &[u16], seed: u64, moving: impl Fn() -> u16) {
        let client = || {
            let mut client = ClusterClient::new(ports.iter().copied());
            client.timeout = Duration::from_secs(6);
            client
        };
        let consume = async |number: u16| {
            let (mut client, slot) = (client(), range(number % RANGES).start);
            let [queue, done] = ["queue", "done"].map(|name| key_in_slot(slot, name));
            loop {
                match client
                    .try_query::<Option<u64>>(("BLMOVE", &queue, &done, "LEFT", "RIGHT", 4))
                    .await
                {
                    Ok(job) => self.record(slot, "done", job),
                    Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        };
        let produce = async |number: u64| {
            let (mut client, mut random) = (client(), Random::new(seed, number << 40));
            loop {
                let other = range(random.below(RANGES.into()) as u16).start;
                let slot = if random.percent(70) { moving() } else { other };
                self.produce(&mut client, &mut random, slot).await;
                random.pause(1, 40).await;
            }
        };
        tokio::join!(
            join_all((0..RANGES * CONSUMERS_PER_QUEUE).map(consume)),
            join_all((1..=3).map(produce))
        );
    }

    async fn produce(&self, client: &mut ClusterClient, random: &mut Random, slot: u16) {
        let value = self.last_value.replace(self.last_value.get() + 1);
        let names = ["queue", "vectors", "vectors", "filter"];
        let name = if self.has_modules {
            random.pick(&names)
        } else {
            names[0]
        };
        let key = key_in_slot(slot, name);
        let reply: Result<(), _> = match name {
            "vectors" => {
                let vector = Vec::from_iter((0..64).flat_map(|_| (random.below(99) as f32).to_le_bytes()));
                client
                    .try_query(("VADD", key, "FP32", vector, value, "CAS", "EF", 1000))
                    .await
            }
            "filter" => client.try_query(("BF.ADD", key, value)).await,
            _ => client.try_query(("RPUSH", key, value)).await,
        };
        self.record(slot, name, reply.ok().map(|()| value));
    }

    fn record(&self, slot: u16, name: &'static str, value: Option<u64>) {
        self.acknowledged
            .borrow_mut()
            .entry((slot, name))
            .or_default()
            .extend(value);
    }

    /// Returns the number of acknowledged values for each name of a key.
    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = BTreeMap::new();
        for ((_, name), values) in self.acknowledged.borrow().iter() {
            *counts.entry(*name).or_default() += values.len() as u64;
        }
        counts
    }

    /// Adds the violations, and returns the number of keys that exist.
    pub(super) async fn check(
        &self,
        client: &mut ClusterClient,
        found: &mut Violations,
    ) -> redis::RedisResult<usize> {
        let mut existing = 0;
        for slot in (0..RANGES).map(|number| range(number).start) {
            let key = |name| key_in_slot(slot, name);
            let values = |name| {
                self.acknowledged
                    .borrow()
                    .get(&(slot, name))
                    .cloned()
                    .unwrap_or_default()
            };
            let queue: Vec<u64> = client.try_query(("LRANGE", key("queue"), 0, -1)).await?;
            let done: Vec<u64> = client.try_query(("LRANGE", key("done"), 0, -1)).await?;
            let (kept, delivered) = (BTreeSet::from_iter(queue.iter().chain(&done)), values("done"));
            found.lost_writes += values("queue").iter().filter(|job| !kept.contains(job)).count();
            found.repeated_writes += queue.len() + done.len() - kept.len();
            // A delivered job that is in the queue again counts too.
            let once = &BTreeSet::from_iter(&delivered) & &BTreeSet::from_iter(&done);
            found.delivered_twice += delivered.len() - once.len();
            for (name, command) in [("vectors", "VISMEMBER"), ("filter", "BF.EXISTS")] {
                for value in values(name) {
                    found.lost_writes +=
                        usize::from(!client.try_query::<bool>((command, key(name), value)).await?);
                }
            }
            let keys = ["queue", "done", "vectors", "filter"].map(key);
            existing += client.try_query::<usize>(("EXISTS", &keys)).await?;
        }
        Ok(existing)
    }
}
