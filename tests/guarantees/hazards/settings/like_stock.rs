//! Sends random changes of users and parameters to a cluster and to one stock server. After each handover, both must behave alike.
//!
//! `SETTINGS_SEEDS=N` runs N seeds instead of one.

use super::{SOON, client, hand_over, two_cells, wait_until_well};
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, REDIS_SERVER, Random, RawClient, Server, connect, env_number, exec, stock_server, try_query,
    words_of,
};
use std::path::Path;

const USERS: [&str; 4] = ["ann", "bob", "cy\"", "dee"];
const PASSWORDS: [&str; 3] = ["one", "two", "three"];
/// Each item has one or more rules, with a comma between two. A rule that a server does not know must be refused by both.
const RULES: &[&str] = &[
    "on",
    "on",
    "on",
    "off",
    ">one",
    ">two",
    "<one",
    "resetpass,>three",
    "nopass",
    "reset",
    "skip-sanitize-payload",
    "~app:*",
    "~app:*,%R~*",
    "~w:*,%W~*",
    "%R~log:*",
    "%W~log:*",
    "~it's",
    "~a)",
    "allkeys",
    "resetkeys",
    "resetkeys",
    "&news",
    "&n\"*",
    "allchannels",
    "resetchannels",
    "+@all",
    "+@read",
    "+@write,-@dangerous,+info",
    "+@pubsub",
    "-@string",
    "-@all",
    "+get",
    "-get",
    "+config|get",
    "-config",
    "+select|1",
    "-select",
    "(~log:* +get)",
    "(~b %R~* %W~* +set)",
    "(\"~it's\" +@string &news +publish)",
    "clearselectors",
    "db=1",
    "resetdbs",
    "alldbs",
];
const PARAMETERS: [(&str, &[&str]); 9] = [
    (
        "notify-keyspace-events",
        &["EAn", "KEA", "EAnoc", "Eg$lshzxetdn", "En", "E$m", ""],
    ),
    ("acl-pubsub-default", &["allchannels", "resetchannels"]),
    ("maxmemory-clients", &["10%", "100mb", "0"]),
    ("maxmemory-policy", &["allkeys-lru", "noeviction", "none"]),
    (
        "client-output-buffer-limit",
        &["normal 1gb 0 0", "pubsub 64mb 16mb 90"],
    ),
    ("save", &["", "3600 1 7200 5"]),
    ("latency-tracking-info-percentiles", &["", "50 99.999"]),
    ("lua-time-limit", &["7000"]),
    ("busy-reply-threshold", &["6000"]),
];
const ACTIONS: &str = "GET app:1|SET app:1 v|GET w:1|SET w:1 v|GET log:1|SET log:1 v|GET other|SET other v|GET it's|GET a)|HGET b f|KEYS *|\
                       INFO|CONFIG GET hz|CONFIG RESETSTAT|SELECT 1|SELECT 2|PUBLISH news m|PUBLISH n\"1 m|PUBLISH other m|SORT b BY w:*";
/// The commands of the first round. Each makes a listing that is no valid or complete definition.
const KNOWN_TRAPS: [&[&str]; 4] = [
    &["ACL", "SETUSER", "ann", "on", ">one", "%R~*", "~app:*", "+@read"],
    &["ACL", "SETUSER", "ann", "%W~*"],
    &["ACL", "SETUSER", "bob", "(\"~it's\" +get)"],
    &["CONFIG", "SET", "notify-keyspace-events", "EAn"],
];

fn random_command(random: &mut Random) -> Vec<&'static str> {
    match random.below(10) {
        0 => vec!["ACL", "DELUSER", random.pick(&USERS)],
        1..=3 => {
            let (name, values) = PARAMETERS[random.index(PARAMETERS.len()) * usize::from(random.percent(70))];
            vec!["CONFIG", "SET", name, random.pick(values)]
        }
        _ => {
            let mut command = vec!["ACL", "SETUSER", random.pick(&USERS)];
            for _ in 0..=random.below(4) {
                command.extend(random.pick(RULES).split(','));
            }
            command
        }
    }
}

async fn reply(conn: &mut MultiplexedConnection, command: &[&str]) -> String {
    format!(
        "{command:?}: {:?}",
        try_query::<redis::Value>(conn, command).await
    )
}

/// Returns one line for each observation of the server at `port`.
async fn behaviour(port: u16) -> Vec<String> {
    let (mut conn, mut seen) = (connect(port).await, Vec::new());
    for user in USERS {
        for action in ACTIONS.split('|') {
            seen.push(
                reply(
                    &mut conn,
                    &[&["ACL", "DRYRUN", user], &words_of(action)[..]].concat(),
                )
                .await,
            );
        }
        for password in PASSWORDS {
            seen.push(reply(&mut connect(port).await, &["AUTH", user, password]).await);
        }
    }
    for (name, _) in PARAMETERS {
        seen.push(reply(&mut conn, &["CONFIG", "GET", name]).await);
    }
    let mut listener = RawClient::connect(port).await;
    listener.send(&[b"PSUBSCRIBE", b"__key*"]).await;
    listener
        .expect("*3\r\n$10\r\npsubscribe\r\n$6\r\n__key*\r\n:1\r\n", SOON)
        .await;
    for line in [
        "RPUSH k v",
        "SET k v",
        "GET missing",
        "DEL k",
        "PUBLISH __key the-end",
    ] {
        exec(&mut conn, words_of(line)).await;
    }
    let mut events = Vec::new();
    while !events.ends_with(b"the-end\r\n") {
        events.extend(listener.read(SOON).await.expect("an event"));
    }
    seen.push(events.escape_ascii().to_string());
    seen
}

async fn behaves_like_stock(program: &Path) {
    // The proxy lifts the limit for replicas, and a cluster's servers have the default snapshots.
    let unlimited = words_of("--client-output-buffer-limit replica 0 0 0 --save 3600 1 300 100 60 10000");
    for seed in 0..env_number("SETTINGS_SEEDS").unwrap_or(1) {
        let (cluster, stock) = tokio::join!(
            DevCluster::start(two_cells().no_sync_delay().server(program)),
            Server::start_program(program, &unlimited)
        );
        let (mut random, mut direct) = (Random::new(seed, 0), stock.connect().await);
        for round in 0..3 {
            let mut commands = Vec::from_iter((0..40).map(|_| random_command(&mut random)));
            if round == 0 {
                commands = KNOWN_TRAPS.map(Vec::from).into();
            }
            let mut admin = client(&cluster).await;
            for command in commands {
                assert_eq!(
                    reply(&mut admin, &command).await,
                    reply(&mut direct, &command).await,
                    "seed {seed}"
                );
            }
            hand_over(&cluster).await;
            client(&cluster).await;
            for (own, expected) in behaviour(cluster.port("proxy-1"))
                .await
                .iter()
                .zip(behaviour(stock.port).await)
            {
                assert_eq!(*own, expected, "seed {seed}, round {round}");
            }
        }
        wait_until_well(&cluster).await;
    }
}

#[tokio::test]
async fn h32_redis_7_0_behaves_like_stock_after_each_handover() {
    behaves_like_stock(&redoubt_tests::on_path(REDIS_SERVER)).await;
}

#[tokio::test]
async fn h32_the_newest_redis_behaves_like_stock_after_each_handover() {
    behaves_like_stock(&stock_server("redis-8.8.0")).await;
}

#[tokio::test]
async fn h32_the_newest_valkey_behaves_like_stock_after_each_handover() {
    behaves_like_stock(&stock_server("valkey-9.1.2")).await;
}
