//! Loads a cluster, and checks what its clients saw.
//!
//! Each slot has three kinds of key. All clients write and read its *register*, and append unique values to its *list*. A *private key*
//! belongs to one client, which sets it once and may delete it once.

mod replica_reads;

use super::jobs::Jobs;
use redis::ErrorKind;
use redoubt_shards::slot_of;
use redoubt_tests::RegisterAction::{Read, Write};
use redoubt_tests::sharded::{ClusterClient, key_in_slot};
use redoubt_tests::{Operation, Random, RegisterAction, is_linearizable};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

const CLIENTS: u64 = 12;
/// The value of a key that does not exist.
const ABSENT: u64 = 0;
/// The return time of a deletion without a reply. The deletion may take effect after all other operations.
const NEVER: u64 = u64::MAX;

/// The number of ranges of slots that have keys.
pub(super) const RANGES: u16 = 12;

pub(super) fn range(number: u16) -> Range<u16> {
    number * 1400..number * 1400 + 4
}

pub(super) fn random_slots(random: &mut Random) -> Range<u16> {
    range(random.below(RANGES.into()) as u16)
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Violations {
    /// Counts private keys and the values of lists. A register's lost write counts under `keys_not_linearizable`.
    pub(super) lost_writes: usize,
    pub(super) repeated_writes: usize,
    pub(super) delivered_twice: usize,
    returned_keys: usize,
    keys_not_linearizable: usize,
}

#[derive(Default)]
pub(super) struct Load {
    /// Half of the commands go to these slots.
    pub(super) moving: RefCell<Range<u16>>,
    pub(super) is_done: Cell<bool>,
    /// Whether each port also has a client that reads after `READONLY`. A stock replica may answer such reads with old data.
    pub(super) reads_at_replicas: bool,
    pub(super) jobs: Jobs,
    /// Orders all calls and returns, and supplies unique values.
    clock: Cell<u64>,
    histories: RefCell<BTreeMap<String, Vec<Operation>>>,
    /// The acknowledged values of each list.
    lists: RefCell<BTreeMap<String, Vec<u64>>>,
    outcomes: RefCell<BTreeMap<String, u64>>,
}

impl Load {
    /// Runs all clients until `is_done`.
    pub(super) async fn run(&self, ports: &[u16], seed: u64) {
        let clients = (1..=CLIENTS).map(|number| {
            let mut client = ClusterClient::new(ports.iter().copied());
            // Some clients wait for the late replies of a former master. The others go on to the next master.
            client.timeout = Duration::from_millis(if number % 3 == 0 { 6000 } else { 400 });
            self.run_client(client, Random::new(seed, number << 32))
        });
        tokio::select! {
            biased;
            _ = futures_util::future::join_all(clients) => {}
            () = self.jobs.run(ports, seed, || self.moving.borrow().start) => {}
            () = self.read_at_replicas(ports, seed), if self.reads_at_replicas => {}
        }
    }

    /// Returns the time after which a new client of each port has been served in every range, and in the slot after it.
    pub(super) async fn time_until_served(&self, ports: &[u16], time_max: Duration) -> Duration {
        let began = Instant::now();
        let probe = async |port: &u16| {
            let mut client = ClusterClient::new([*port]);
            client.timeout = Duration::from_millis(500);
            for slot in (0..RANGES).map(range).flat_map(|slots| [slots.start, slots.end]) {
                let command = ("DEL", key_in_slot(slot, "absent"));
                while client.try_query::<()>(&command).await.is_err() && began.elapsed() < time_max {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        };
        futures_util::future::join_all(ports.iter().map(probe)).await;
        began.elapsed()
    }

    async fn run_client(&self, mut client: ClusterClient, mut random: Random) {
        let mut private_keys = BTreeMap::<u16, (Vec<String>, Vec<String>)>::new();
        while !self.is_done.get() {
            let (slot, value) = (self.random_slot(&mut random), self.tick());
            let (live, deleted) = private_keys.entry(slot).or_default();
            let (key, action) = match random.below(12) {
                0 | 1 => (key_in_slot(slot, "register"), Some(Write(value))),
                2..=4 => (key_in_slot(slot, "register"), Some(Read(ABSENT))),
                5 | 6 if !live.is_empty() => {
                    let key = live.swap_remove(random.index(live.len()));
                    deleted.push(key.clone());
                    (key, Some(Write(ABSENT)))
                }
                7 if !deleted.is_empty() => (deleted[deleted.len() - 1].clone(), Some(Read(ABSENT))),
                8 => (key_in_slot(slot, "list"), None),
                _ => {
                    live.push(key_in_slot(slot, value));
                    (key_in_slot(slot, value), Some(Write(value)))
                }
            };
            match action {
                Some(action) => self.perform(&mut client, key, action).await,
                None => {
                    let reply = self.count("appends", client.try_query(("RPUSH", &key, value)).await);
                    self.lists
                        .borrow_mut()
                        .entry(key)
                        .or_default()
                        .extend(reply.map(|()| value));
                }
            }
            random.pause(1, 12).await;
        }
    }

    fn random_slot(&self, random: &mut Random) -> u16 {
        let moving = Some(self.moving.borrow().clone()).filter(|it| !it.is_empty() && random.percent(50));
        let slots = moving.unwrap_or_else(|| random_slots(random));
        slots.start + random.index(slots.len()) as u16
    }

    /// Performs and records an action. The reply replaces the value of a `Read`.
    async fn perform(&self, client: &mut ClusterClient, key: String, action: RegisterAction) {
        let called_at = self.tick();
        let done = match action {
            Write(ABSENT) => self
                .count("deletions", client.try_query(("DEL", &key)).await)
                .map(|()| action),
            Write(value) => self
                .count("writes", client.try_query(("SET", &key, value)).await)
                .map(|()| action),
            Read(_) => self
                .count("reads", client.try_query(("GET", &key)).await)
                .map(read_of),
        };
        let returned = done
            .map(|_| self.tick())
            .or((action == Write(ABSENT)).then_some(NEVER));
        self.record(key, done.unwrap_or(action), called_at, returned);
    }

    fn record(&self, key: String, action: RegisterAction, called_at: u64, returned: Option<u64>) {
        let operation = Operation {
            action,
            called_at,
            returned,
        };
        self.histories
            .borrow_mut()
            .entry(key)
            .or_default()
            .push(operation);
    }

    fn count<T>(&self, kind: &str, reply: redis::RedisResult<T>) -> Option<T> {
        let outcome = match &reply {
            Ok(_) => kind,
            Err(error) if matches!(error.kind(), ErrorKind::UnexpectedReturnType | ErrorKind::Parse) => {
                panic!("a reply of the wrong type: {error}")
            }
            Err(error) => error.code().unwrap_or("no reply"),
        };
        *self.outcomes.borrow_mut().entry(outcome.to_owned()).or_default() += 1;
        reply.ok()
    }

    fn tick(&self) -> u64 {
        self.clock.set(self.clock.get() + 1);
        self.clock.get()
    }

    /// Returns the number of acknowledged commands of each kind, and of each error.
    pub(super) fn outcomes(&self) -> BTreeMap<String, u64> {
        let jobs = self
            .jobs
            .counts()
            .into_iter()
            .map(|(name, count)| (name.to_owned(), count));
        self.outcomes.borrow().clone().into_iter().chain(jobs).collect()
    }

    /// Reads every key, and checks all histories. Also returns the number of keys that exist.
    pub(super) async fn check(&self, mut client: ClusterClient) -> redis::RedisResult<(Violations, usize)> {
        let (mut violations, mut existing) = (Violations::default(), 0);
        let (keys, lists) = (
            Vec::from_iter(self.histories.borrow().keys().cloned()),
            self.lists.borrow().clone(),
        );
        for keys in keys.chunk_by(|a, b| slot_of(a.as_bytes()) == slot_of(b.as_bytes())) {
            let called_at = self.tick();
            let values: Vec<Option<u64>> = client.try_query(("MGET", keys)).await?;
            for (key, value) in keys.iter().zip(values) {
                self.record(key.clone(), read_of(value), called_at, Some(self.tick()));
                existing += usize::from(value.is_some());
            }
        }
        for (key, acknowledged) in lists {
            let values: Vec<u64> = client.try_query(("LRANGE", &key, 0, -1)).await?;
            let distinct = BTreeSet::from_iter(&values);
            let kept = Vec::from_iter(acknowledged.iter().filter(|value| distinct.contains(value)));
            violations.lost_writes += acknowledged.len() - kept.len();
            violations.repeated_writes += values.len() - distinct.len();
            existing += usize::from(!values.is_empty());
        }
        existing += self.jobs.check(&mut client, &mut violations).await?;
        for (key, history) in self.histories.borrow().iter() {
            violations.add_key(key, history);
        }
        Ok((violations, existing))
    }
}

fn read_of(value: Option<u64>) -> RegisterAction {
    Read(value.unwrap_or(ABSENT))
}

impl Violations {
    fn add_key(&mut self, key: &str, history: &[Operation]) {
        if is_linearizable(history) {
            return;
        }
        self.keys_not_linearizable += 1;
        if self.keys_not_linearizable <= 3 {
            println!("{key} is not linearizable: {:.600}", format!("{history:?}"));
        }
        if !key.ends_with("register") {
            // A client reads its private key only after the deletion, and the final check reads all keys.
            match history.iter().any(|operation| operation.action == Write(ABSENT)) {
                true => self.returned_keys += 1,
                false => self.lost_writes += 1,
            }
        }
    }
}

#[test]
fn the_check_finds_a_lost_write_and_a_returned_key() {
    let violations = |steps: &[(RegisterAction, u64)]| {
        let (load, mut found) = (Load::default(), Violations::default());
        for (action, returned) in steps {
            load.record("key".to_owned(), *action, load.tick(), Some(*returned));
        }
        found.add_key("key", &load.histories.borrow()["key"]);
        (found.lost_writes, found.returned_keys)
    };
    assert_eq!(violations(&[(Write(7), 1), (Read(ABSENT), 2)]), (1, 0));
    assert_eq!(
        violations(&[(Write(7), 1), (Write(ABSENT), 2), (Read(7), 3)]),
        (0, 1)
    );
    let unanswered = [
        (Write(7), 1),
        (Write(ABSENT), NEVER),
        (Read(7), 3),
        (Read(ABSENT), 4),
    ];
    assert_eq!(violations(&unanswered), (0, 0));
}
