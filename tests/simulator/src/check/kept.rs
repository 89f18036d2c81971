//! Checks that clients keep their connections while the master changes.
//!
//! [Steady clients](crate::cluster::steady) run at every cell and at a front, through one event:
//!
//! | event | may close |
//! |---|---|
//! | a handover | no client |
//! | the serving proxy stops | that proxy's clients |
//! | the serving server dies | subscribers, and the clients with a write in flight |
//! | the serving proxy dies | all these kinds |
//!
//! Subscribers may also be closed if no standby takes over in time.
//!
//! A client that the server has killed must stay closed. A client whose password has changed must not outlast its master. [`giving_up`] has
//! the clients that close and retry. [`silence`] then takes the serving cell away from the front.

mod giving_up;
mod silence;

use super::planned::{hand_over, serving_cell, stop, wait_until};
use super::{SETTLE_BOUND, eventually, facts, in_time};
use crate::cluster::news::News;
use crate::cluster::service::Service;
use crate::cluster::steady::{DB, Habit, PASSWORD, SCANNED_KEYS, SteadyClient, USER};
use crate::cluster::users::call;
use crate::cluster::{Cluster, Journal, Shared, front};
use crate::faults::CLOCK_JUMPS;
use crate::machine::random::{self, Random};
use crate::machine::{self, clock, network};
use crate::simulation::fail;
use futures_util::future::join_all;
use redoubt_resp_client::Connection;
use std::time::Duration;

pub(crate) const AT_HANDOVERS: &str = "a handover keeps its clients";
pub(crate) const AT_STOPS: &str = "a stop keeps the other proxies' clients";
pub(crate) const AT_CRASHES: &str = "a crash keeps the clients without a write";

/// The clients go on for this long at the new master.
const AFTER_EVENT: Duration = Duration::from_millis(300);
/// The delay between a distant front and the standbys. Its subscriber comes too late for the next master.
const DISTANCE: Duration = Duration::from_millis(400);
/// A longer takeover closes the subscribers.
const TAKEOVER_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Handover,
    ProxyStop,
    ServerCrash,
    ProxyCrash,
}

/// Sends a command on a new connection, until the cluster accepts it.
async fn administer(cluster: &Cluster, proxy: &Service, line: &str) {
    let attempt = async || {
        let mut admin = front::connect(&cluster.env, proxy).await?;
        call(&cluster.env, &mut admin, line).await?.ok()
    };
    let failure = || format!("the service does not come back: {line} fails at {}", proxy.name);
    eventually(&cluster.env, SETTLE_BOUND, || async {
        attempt().await.ok_or_else(failure)
    })
    .await;
}

/// Returns a connection at each proxy, with a login as a new user.
async fn log_in_everywhere(cluster: &Cluster, proxies: &[&Service], user: &str) -> Vec<Connection> {
    administer(
        cluster,
        proxies[0],
        &format!("ACL SETUSER {user} reset on >old ~* &* +@all"),
    )
    .await;
    let log_in = async |proxy: &Service| {
        let mut connection = front::connect(&cluster.env, proxy).await?;
        call(&cluster.env, &mut connection, &format!("AUTH {user} old"))
            .await?
            .ok()?;
        Some(connection)
    };
    let failure = || format!("the service does not come back: {user} can't log in");
    let attempts = proxies.iter().map(|proxy| {
        eventually(&cluster.env, SETTLE_BOUND, || async {
            log_in(proxy).await.ok_or_else(failure)
        })
    });
    join_all(attempts).await
}

async fn assert_closed(cluster: &Cluster, connections: Vec<Connection>, failure: &str) {
    for mut connection in connections {
        if let Ok(reply) = in_time(&cluster.env, failure, connection.call(&["PING"])).await {
            fail(&format!("{failure}: PING returns {reply:?}"));
        }
    }
}

/// Causes one event, and checks its clients. Call it last, when the cluster is well.
pub(crate) async fn check(cluster: &'static Cluster) {
    let (setup, mut random) = (&cluster.setup, random::sequence("kept clients"));
    let journal = cluster.journal(0);
    let is_plain = !setup.is_sharded && setup.regions.is_none() && journal.instance.get().is_none();
    // After a clock's jump, a new master may wait for longer than the release deadline.
    let is_well = cluster.lasting_faults.get() == 0 && !machine::counts().contains_key(CLOCK_JUMPS);
    if is_plain && journal.standbys() > 0 && is_well {
        let event = random.pick(&[
            Event::Handover,
            Event::Handover,
            Event::ProxyStop,
            Event::ServerCrash,
            Event::ProxyCrash,
        ]);
        in_time(
            &cluster.env,
            "a kept client waits for ever",
            check_event(cluster, journal, event, random),
        )
        .await;
        machine::count(match event {
            Event::Handover => AT_HANDOVERS,
            Event::ProxyStop => AT_STOPS,
            Event::ServerCrash | Event::ProxyCrash => AT_CRASHES,
        });
    }
}

async fn check_event(cluster: &'static Cluster, journal: &'static Journal, event: Event, mut random: Random) {
    let env = &cluster.env;
    let mut proxies = vec![front::add(cluster, journal)];
    proxies.extend(journal.cells.get().iter().map(|cell| cell.proxy));
    let revoked = log_in_everywhere(cluster, &proxies, "revoked").await;
    let killed = log_in_everywhere(cluster, &proxies, "killed").await;
    let keys = (0..SCANNED_KEYS).map(|number| format!("SET scanned:{number} x"));
    let mut admin = log_in_everywhere(cluster, &proxies[..1], "loader")
        .await
        .remove(0);
    for line in [format!("SELECT {DB}")].into_iter().chain(keys) {
        if !matches!(call(env, &mut admin, &line).await, Some(Ok(_))) {
            return;
        }
    }
    for line in [
        format!("ACL SETUSER {USER} reset on >{PASSWORD} ~* &* +@all"),
        "ACL SETUSER revoked resetpass >new".to_owned(),
        "CLIENT KILL USER killed".to_owned(),
    ] {
        administer(cluster, proxies[0], &line).await;
    }
    // A command that races with the kill could still get its reply.
    env.sleep(4 * cluster.setup.commit_time()).await;
    assert_closed(cluster, killed, "a killed client is kept").await;

    let (serving, grant) = (
        serving_cell(journal).expect("a cell has served"),
        facts::newest_grant(journal.id),
    );
    let (started, is_over) = (Shared::new(0), Shared::new(false));
    let places = Vec::from_iter(
        proxies
            .iter()
            .flat_map(|proxy| Habit::ALL.map(|habit| (*proxy, habit))),
    );
    let may_close = |proxy: &Service, is_in_doubt: bool| match event {
        // A cell with a Sentinel port does not keep the clients that have found it as the master.
        _ if proxy.name == serving.proxy.name && cluster.setup.extras.has_sentinel => true,
        Event::ProxyStop | Event::ProxyCrash if proxy.name == serving.proxy.name => true,
        Event::ServerCrash | Event::ProxyCrash => is_in_doubt,
        Event::Handover | Event::ProxyStop => false,
    };
    let not_kept = |kind: &str, proxy: &Service| {
        fail(&format!(
            "a client is not kept: {kind} at {}, after {event:?} of {}",
            proxy.name, serving.name
        ))
    };
    let clients = places.iter().map(|&(proxy, habit)| {
        let (seed, started, is_over) = (random.next(), &started, &is_over);
        async move {
            let name = format!("{}-{habit:?}", proxy.name);
            let connection = front::connect(env, proxy)
                .await
                .expect("the proxies of a cluster that is well run");
            let client = SteadyClient::greet(cluster, connection, (habit, name), Random(seed)).await;
            let mut client = client.unwrap_or_else(|| fail("a cluster that is well refuses a client"));
            *started.lock() += 1;
            let is_kept = client.run(|| is_over.get()).await.is_some();
            if !is_kept && !may_close(proxy, client.is_in_doubt()) {
                not_kept(&format!("{habit:?}"), proxy);
            }
        }
    });
    let clients = join_all(Vec::from_iter(clients));
    let distant = random.one_in(2).then(|| front::add(cluster, journal));
    let standbys = journal
        .cells
        .get()
        .into_iter()
        .filter(|cell| cell.name != serving.name);
    for (front, standby) in standbys.filter_map(|cell| distant.zip(Some(cell))) {
        network::change_link(front.host, standby.host, |link| link.extra_delay += DISTANCE);
    }
    let lacks_timely_standby = || {
        let new_grant = facts::newest_grant(journal.id).filter(|it| Some(it) != grant.as_ref());
        new_grant.is_some_and(|(at, cell)| cell == serving.name || clock::now() >= at + TAKEOVER_MAX)
    };
    let news = News::new("kept");
    let subscribers = join_all(proxies.iter().copied().chain(distant).map(async |proxy| {
        administer(cluster, proxy, "PING").await;
        let connection = front::connect(env, proxy).await.expect("the proxy has answered");
        let listened = news
            .listen(env, connection, || *started.lock() += 1, || is_over.get())
            .await;
        let is_distant = distant.is_some_and(|it| it.name == proxy.name);
        if listened.is_none() && !may_close(proxy, true) && !is_distant && !lacks_timely_standby() {
            not_kept("a subscriber", proxy);
        }
    }));
    let publisher = async {
        while !is_over.get() {
            let mut connection = front::connect(env, proxies[0]).await.expect("the front runs");
            while !is_over.get() && news.publish(&mut connection).await.is_some() {
                env.sleep(Duration::from_millis(5)).await;
            }
        }
    };
    let impatient = join_all(
        proxies
            .iter()
            .map(|proxy| giving_up::check(cluster, journal, proxy, &is_over)),
    );
    let strike = async {
        let count = places.len() + proxies.len() + usize::from(distant.is_some());
        wait_until(cluster, || started.get() == count).await;
        env.sleep(random.millis(1..=511)).await;
        tracing::info!("KEPT: {event:?} of {} at {:?}", serving.name, clock::now());
        match event {
            Event::Handover => hand_over(cluster, journal).await,
            Event::ProxyStop => stop(cluster, serving).await,
            Event::ServerCrash => serving.server.kill(),
            Event::ProxyCrash => serving.proxy.kill(),
        }
        wait_until(cluster, || facts::newest_grant(journal.id) != grant).await;
        administer(cluster, proxies[0], "PING").await;
        env.sleep(AFTER_EVENT).await;
        is_over.set(true);
    };
    tokio::join!(biased; clients, subscribers, publisher, impatient, strike);
    assert_closed(cluster, revoked, "a revoked login survives its master").await;
    if cluster.setup.extras.has_front {
        silence::check(cluster, journal, proxies[0], random.one_in(2)).await;
    }
}
