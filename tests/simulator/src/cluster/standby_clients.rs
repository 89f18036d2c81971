//! Runs the clients that read at standbys: at the stale-reads port without shards, and after `READONLY` in a shard.
//!
//! A *reader* stays with one standby, and sends pipelines of reads. A *prober* writes at the master, and times its reads so that they meet
//! the write on its way to the standby.

mod route;

pub(crate) use route::Keys;

use super::clients::start;
use super::{Cluster, Shared, leak};
use crate::check::expiry::Lifetime;
use crate::machine::random::{self, Random};
use crate::machine::scheduler::delay;
use crate::machine::{self, clock};
use crate::simulation::fail;
use futures_util::future::join_all;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use route::Route;
use std::time::Duration;

/// The reads of a key that expires. Each has another reply for a missing key.
const READS: [&str; 6] = ["GET", "GET", "MGET", "EXISTS", "STRLEN", "PTTL"];

/// Starts a prober, and a reader for each standby, on one new host. Without shards, another reader uses database 1.
pub(crate) fn add(cluster: &'static Cluster, keys: Keys) {
    let (keys, mut random) = (leak(keys), random::sequence("clients of standbys"));
    start(cluster, "standby-client", |env| async move {
        let route = |standby, db| Route::new(&env, cluster, keys, standby, db);
        let standbys = keys.journals[0].cells.get().len().max(2) - 1;
        let mut readers = Vec::from_iter((0..standbys).map(|number| route(Some(number), 0)));
        if !cluster.setup.is_sharded {
            readers.push(route(Some(0), 1));
        }
        let prober = Prober {
            env: env.clone(),
            cluster,
            keys,
            random: Random(random.next()),
            master: route(None, 0),
            standby: [route(Some(0), 0), route(Some(0), 0)],
        };
        let readers = readers
            .into_iter()
            .map(|route| read(env.clone(), cluster, route, Random(random.next())));
        let reading = join_all(readers);
        tokio::join!(biased; reading, prober.run());
    });
}

async fn read(env: Env, cluster: &Cluster, mut route: Route, mut random: Random) {
    loop {
        route.read_list(random.pick(&[1, 1, 2, 8])).await;
        think(&env, cluster, &mut random).await;
    }
}

/// Pauses between two requests, but seldom during a burst.
async fn think(env: &Env, cluster: &Cluster, random: &mut Random) {
    let mut burst_end = cluster.burst_end.subscribe();
    if !cluster.is_in_burst() || random.one_in(8) {
        let pause = Duration::from_millis(random.within(0..=2 * cluster.setup.think_millis));
        let _no_burst = env.timeout(pause, burst_end.changed()).await;
    }
}

struct Prober {
    env: Env,
    cluster: &'static Cluster,
    keys: &'static Keys,
    random: Random,
    master: Route,
    /// Two connections to one standby.
    standby: [Route; 2],
}

impl Prober {
    async fn run(mut self) {
        for number in 0..u64::MAX {
            if self.random.one_in(2) {
                self.read_after_write().await;
            } else {
                let key = self.keys.key(&format!("expiring:{number}"));
                self.extend_deadline(&key).await;
            }
            think(&self.env, self.cluster, &mut self.random).await;
        }
    }

    /// Reads as soon as a write is acknowledged. An earlier read has begun a round that does not cover the write, and may still run (H33).
    async fn read_after_write(&mut self) {
        let (master, [early, late]) = (&mut self.master, &mut self.standby);
        let write_and_read = async {
            master.push().await?;
            late.read_list(1).await
        };
        let _any_end = tokio::join!(biased; early.read_list(1), write_and_read);
    }

    /// Sets `key`, and extends its deadline at the last moment. The standby's clock then passes the old deadline before the extension is
    /// committed (H34).
    async fn extend_deadline(&mut self, key: &str) -> Option<()> {
        let (setup, random) = (&self.cluster.setup, &mut self.random);
        let millis = 4 * setup.commit_time().as_millis() as u64 + random.within(10..=50);
        let mut up_to =
            |longest: Duration| Duration::from_micros(random.within(0..=longest.as_micros() as u64));
        let (margin, stagger) = (
            up_to(setup.latency),
            up_to(setup.commit_time() + Duration::from_millis(1)),
        );
        let [first, second, third] = [(); 3].map(|()| [random.pick(&READS), key]);
        let (master, [early, late]) = (&mut self.master, &mut self.standby);

        let (_, set) = master.call(&["SET", key, "1", "PX", &millis.to_string()]).await?;
        let due = set.start + Duration::from_millis(millis) - margin;
        delay(due.saturating_sub(clock::now())).await;
        let (lifetime, extend) = (Shared::<Lifetime>::default(), ["PEXPIRE", key, "2000"]);
        let read_later = async {
            delay(stagger).await;
            observe(late, &second, &lifetime).await
        };
        let (is_extended, ..) = tokio::join!(
            biased;
            observe(master, &extend, &lifetime),
            observe(early, &first, &lifetime),
            read_later
        );
        if is_extended == Some(true) {
            machine::count("a deadline is extended at the last moment");
        }
        observe(early, &third, &lifetime).await;
        observe(master, &["PEXPIRE", key, "1"], &lifetime).await.map(drop)
    }
}

/// Sends a command about a key that expires, and checks its reply. Returns whether the key exists.
async fn observe(route: &mut Route, command: &[&str], lifetime: &Shared<Lifetime>) -> Option<bool> {
    let (reply, during) = route.call(command).await?;
    let exists = match reply.as_array().and_then(<[Value]>::first).unwrap_or(&reply) {
        Value::Null | Value::Int(-2) => false,
        Value::Int(0) => command[0] == "PTTL",
        _ => true,
    };
    if let Err(message) = lifetime.lock().check(exists, during) {
        fail(&format!("{message}, for {command:?}"));
    }
    Some(exists)
}
