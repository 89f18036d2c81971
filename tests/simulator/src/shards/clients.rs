//! Runs cluster clients, which follow `MOVED`, and one subscriber for each shard.

use super::slot::sets_flag;
use super::{FLAGGED_LIST, ShardedDataset, UsedSlot};
use crate::check::durable;
use crate::check::history::{LISTS_PER_DB, List, Outcome, Token};
use crate::cluster::clients::{CHANNEL, connect, start};
use crate::cluster::programs::BUSY_AFTER_MILLIS;
use crate::cluster::standby_clients::{self, Keys};
use crate::cluster::{Cell, PROXY_PORT};
use crate::machine::random::{self, Random};
use crate::machine::{self, clock};
use crate::simulation::{ANSWERED, fail};
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use redoubt_server_model::SPIN_SCRIPT;
use std::time::Duration;

/// A time in the year 2100.
const LATE: &str = "4102444800000";

/// Starts two clients for each slot. One of them may still use the old owner when the other has found the new one. Other clients read
/// each slot at standbys. A pair of regions has only one client for each slot in each region.
pub(super) fn add(dataset: &'static ShardedDataset) {
    let has_regions = dataset.cluster.setup.regions.is_some();
    for slot in dataset
        .slots
        .iter()
        .flat_map(|slot| vec![slot; if has_regions { 1 } else { 2 }])
    {
        let random = random::sequence(("client", slot.number));
        start(dataset.cluster, "client", |env| {
            Client {
                env,
                dataset,
                slot,
                random,
                connection: None,
                redirected_to: None,
            }
            .run()
        });
    }
    if has_regions {
        return;
    }
    for slot in &dataset.slots {
        let keys = Keys {
            journals: dataset.shards.clone(),
            history: &slot.history,
            prefix: slot.key(""),
        };
        standby_clients::add(dataset.cluster, keys);
    }
    for slot in dataset
        .slots
        .iter()
        .filter(|_| dataset.cluster.setup.extras.has_register)
    {
        start(dataset.cluster, "cache", |env| async move {
            let mut random = random::sequence(("cache", slot.number));
            loop {
                let cells = random.pick(&dataset.shards).cells.get();
                let cell = random.pick(&cells);
                cache(&env, dataset, slot, cell).await;
                env.sleep(random.millis(16..=255)).await;
            }
        });
    }
    for shard in 0..dataset.shards.len() {
        start(dataset.cluster, "reader", |env| async move {
            loop {
                listen(&env, dataset, shard).await;
                env.sleep(Duration::from_millis(200)).await;
            }
        });
    }
}

async fn listen(env: &Env, dataset: &ShardedDataset, shard: usize) -> Option<()> {
    let mut connection = connect(env, dataset.shards[shard].cells.get()[0]).await?;
    connection.send(&[&["SUBSCRIBE", CHANNEL]]).await.ok()?;
    loop {
        let push = env
            .timeout(Duration::from_secs(5), connection.reply())
            .await
            .ok()?
            .ok()?;
        if let [_, _, Value::Bulk(message)] = push.as_array()? {
            let (token, mut received) = (Token::parse(message), dataset.received.lock());
            durable::check(token, "a message");
            let shards = received.entry(token).or_default();
            if shards.contains(&shard) {
                fail(&format!("a message arrives twice: {token}"));
            } else if !shards.is_empty() {
                machine::count("a message reaches another shard");
            }
            shards.push(shard);
        }
    }
}

/// Caches the last token of a list (S13). Each later reply without an invalidation before it counts as a read of that token.
async fn cache(env: &Env, dataset: &ShardedDataset, slot: &UsedSlot, cell: &Cell) -> Option<()> {
    let (mut connection, list, mut cached) = (connect(env, cell).await?, List(0, 1), None);
    let (key, patience) = (slot.key(&list.key()), Duration::from_secs(4));
    for command in [&["HELLO", "3"][..], &["CLIENT", "TRACKING", "ON"]] {
        env.timeout(patience, connection.call(command))
            .await
            .ok()?
            .ok()?
            .reject_error(|_| ())
            .ok()?;
    }
    loop {
        let (began, was_cached) = (clock::now(), cached.is_some());
        let command: &[&str] = if was_cached {
            &["DBSIZE"]
        } else {
            &["LINDEX", &key, "-1"]
        };
        let mut reply = env.timeout(patience, connection.call(command)).await.ok()?.ok()?;
        while reply.as_array().is_some() {
            machine::count("a cache gets an invalidation");
            cached = None;
            reply = env.timeout(patience, connection.reply()).await.ok()?.ok()?;
        }
        let reply = reply.reject_error(|_| ()).ok()?;
        cached = cached.or((!was_cached).then_some(reply));
        if let Some(last) = &cached {
            slot.history
                .lock()
                .note_read(list, last.as_bytes(), began..clock::now());
            env.sleep(if dataset.cluster.is_in_burst() {
                Duration::from_millis(1)
            } else {
                Duration::from_millis(100)
            })
            .await;
        }
    }
}

/// A client that uses one slot. Its methods return `None` when it must connect again.
struct Client {
    env: Env,
    dataset: &'static ShardedDataset,
    slot: &'static UsedSlot,
    random: Random,
    connection: Option<Connection>,
    redirected_to: Option<&'static Cell>,
}

impl Client {
    async fn run(mut self) {
        let cluster = self.dataset.cluster;
        loop {
            // During a takeover, two cells may name each other.
            if self.redirected_to.is_none() || self.random.one_in(4) {
                self.env.sleep(self.random.millis(16..=255)).await;
            }
            let cells = self.cells();
            let cell = self.redirected_to.take().unwrap_or(self.random.pick(&cells));
            self.connection = connect(&self.env, cell).await;
            while self.connection.is_some() && self.request().await.is_some() {
                machine::count(ANSWERED);
                if !cluster.is_in_burst() || self.random.one_in(8) {
                    let pause = Duration::from_millis(self.random.within(0..=2 * cluster.setup.think_millis));
                    let _no_burst = self
                        .env
                        .timeout(pause, cluster.burst_end.subscribe().changed())
                        .await;
                }
            }
        }
    }

    fn cells(&self) -> Vec<&'static Cell> {
        self.dataset
            .shards
            .iter()
            .flat_map(|shard| shard.cells.get())
            .collect()
    }

    async fn request(&mut self) -> Option<()> {
        let (slot, setup, began) = (self.slot, &self.dataset.cluster.setup, clock::now());
        let lists = [List(0, 1), List(0, 2)];
        let [one, other] = lists.map(|list| slot.key(&list.key()));
        match self.random.below(400) {
            0..120 => {
                let list = List(0, self.random.below(LISTS_PER_DB));
                let last = self
                    .call(None, &[&["LINDEX", &slot.key(&list.key()), "-1"]])
                    .await?;
                if let Some(last) = last.as_bytes() {
                    durable::check(Token::parse(last), "a read");
                }
                slot.history
                    .lock()
                    .note_read(list, last.as_bytes(), began..clock::now());
            }
            120..160 => {
                // A shard gets few writes. It fills enough editlogs for a merge only if all values are large.
                let len = self.random.scaled(1..=setup.value_bytes_max);
                let value = "f".repeat(if setup.merge_bytes > 0 {
                    setup.value_bytes_max
                } else {
                    len
                } as usize);
                let millis = self.random.scaled(1..=20_000).to_string();
                self.call(None, &[&["SET", &slot.key("value"), &value, "PX", &millis]])
                    .await?;
            }
            160..300 => self.change_flag().await?,
            300 if setup.has_scripts => {
                let token = slot.history.lock().begin_write(&lists, began);
                let (text, millis) = (
                    token.to_string(),
                    self.random.scaled(1..=4 * BUSY_AFTER_MILLIS).to_string(),
                );
                let script = ["EVAL", SPIN_SCRIPT, "2", &one, &other, &millis, &text, &text];
                let positions = self.call(Some(token), &[&script]).await?;
                self.acknowledge(token, positions.as_array().unwrap_or_default());
            }
            choice => {
                let token = slot.history.lock().begin_write(&lists[..1], began);
                let (text, millis) = (token.to_string(), self.random.scaled(1..=2000).to_string());
                // A write that comes after its slot has moved ends the session, so it needs an earlier fault.
                // A late write may end the session, which a seed with lasting faults would take for a flapping writer.
                let cluster = self.dataset.cluster;
                let push: &[&str] =
                    match choice < 320 && cluster.is_disturbed.get() && cluster.setup.lasting.is_none() {
                        true => &["SLOW.RPUSH", &one, &text, &millis],
                        false => &["RPUSH", &one, &text],
                    };
                let position = self.call(Some(token), &[push]).await?;
                self.acknowledge(token, &[position]);
            }
        }
        Some(())
    }

    /// Checks the flag and the slot's clock, and then sets or deletes the flag.
    async fn change_flag(&mut self) -> Option<()> {
        let (slot, began) = (self.slot, clock::now());
        let token = slot.history.lock().begin_write(&[FLAGGED_LIST], began);
        let ([list, flag, clock], text) = (
            [&FLAGGED_LIST.key(), "flag", "clock"].map(|name| slot.key(name)),
            token.to_string(),
        );
        let (set, keep_deleted): (&[&str], &[&str]) = (&["RPUSH", &flag, &text], &["EXISTS", &flag]);
        let commands: [&[&str]; 10] = [
            &["MULTI"],
            &["RPUSH", &list, &text],
            &["LINDEX", &list, "-2"],
            &["LINDEX", &flag, "0"],
            &["DEL", &flag],
            if sets_flag(text.as_bytes()) {
                set
            } else {
                keep_deleted
            },
            &["PUBLISH", CHANNEL, &text],
            &["SET", &clock, &text, "PXAT", LATE],
            &["PTTL", &clock],
            &["EXEC"],
        ];
        let replies = self.call(Some(token), &commands).await?;
        let Some([position, last_token, flag, .., Value::Int(ttl)]) = replies.as_array() else {
            fail(&format!("a reply is wrong: EXEC returns {replies:?}"));
        };
        self.acknowledge(token, std::slice::from_ref(position));
        slot.check_flag(last_token.as_bytes(), flag.as_bytes());
        // Other faults may turn a clock back without a move.
        if !self.dataset.cluster.is_disturbed.get() {
            slot.check_ttl(*ttl, began);
        }
        Some(())
    }

    fn acknowledge(&self, token: Token, positions: &[Value]) {
        durable::check(token, "an acknowledgement");
        let positions = positions
            .iter()
            .map(|it| it.as_int().unwrap_or(0) as usize)
            .collect();
        self.slot.history.lock().end_write(
            token,
            Outcome::Acknowledged {
                at: clock::now(),
                positions,
            },
        );
    }

    /// Sends the commands, which may write a token. Returns the last reply, unless it is an error.
    async fn call(&mut self, token: Option<Token>, commands: &[&[&str]]) -> Option<Value> {
        let (connection, mut replies) = (self.connection.as_mut()?, Vec::new());
        // `ASKING` must not open a slot that is moving (S6).
        let asking: &[&[&str]] = if self.random.one_in(3) {
            &[&["ASKING"]]
        } else {
            &[]
        };
        let commands = &[asking, commands].concat();
        let exchange = async {
            connection.send(commands).await.ok()?;
            for _ in commands {
                replies.push(connection.reply().await.ok()?);
            }
            Some(())
        };
        self.env
            .timeout(self.random.millis(512..=8191), exchange)
            .await
            .ok()??;
        if replies.last()?.as_error().is_none() {
            return replies.pop();
        }
        let error = replies.iter().find_map(Value::as_error)?;
        if let Some(token) = token {
            self.slot
                .history
                .lock()
                .end_write(token, Outcome::Refused(error.to_owned()));
        }
        if error.starts_with("MOVED") {
            let is_named =
                |cell: &&Cell| error == format!("MOVED {} {}:{PROXY_PORT}", self.slot.number, cell.host.ip());
            let cell = self.cells().into_iter().find(is_named);
            let mut everywhere = self
                .dataset
                .cluster
                .journals
                .get()
                .into_iter()
                .flat_map(|it| it.cells.get());
            // The history needs to know each request's region, so a client stays in its own.
            if cell.is_none()
                && everywhere.any(|cell| cell.is_named_by(error))
                && self.dataset.cluster.setup.regions.is_some()
            {
                return None;
            }
            self.redirected_to = cell.or_else(|| fail(&format!("a client is sent to no cell: {error}")));
            machine::count("a client follows MOVED");
        }
        None
    }
}
