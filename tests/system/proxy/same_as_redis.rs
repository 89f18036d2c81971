//! A client can't distinguish the proxy from its server. The tests send the same random sequence of commands (a *program*) to a plain
//! redis-server and through the proxy. The replies must have the same bytes.

use crate::failover::kept::keeping_cells;
use crate::failover::planned::cells::hand_over;
use crate::proxy::compare::drive::Comparison;
use crate::proxy::compare::generate::{Generator, SentCommand, Step};
use crate::proxy::compare::table::Coverage;
use crate::proxy::compare::values::{LIBRARIES, SCRIPTS};
use crate::proxy::compare::{busy, grammar, rules};
use crate::support::LONG_LEASE;
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, Server, assert_catches, differences_ignoring_times, env_number, env_seed, exec,
    query, words_of,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The number of commands in the normal suite. `make compare` sets its own number.
const COMMANDS: u64 = 25_000;

/// The number of commands between two comparisons of the servers' data.
const COMPARE_DATA_EVERY: usize = 1000;

/// Prepares the scripts, libraries and payloads that later commands refer to, on both servers.
fn prepare_servers(generator: &mut Generator, both: &mut Comparison) {
    let words = |words: &[&str]| words.iter().map(|w| w.as_bytes().to_vec()).collect::<Vec<_>>();
    for script in SCRIPTS.iter().filter(|s| !s.contains("set_repl")) {
        let digest = both.call_both(&words(&["SCRIPT", "LOAD", script]));
        if !digest.is_error() {
            generator.learned.digests.push(digest.bytes().to_vec());
        }
    }
    for library in LIBRARIES.iter().filter(|l| !l.contains("set_repl")) {
        both.call_both(&words(&["FUNCTION", "LOAD", library]));
        let dump = both.call_both(&words(&["FUNCTION", "DUMP"]));
        generator.learned.libraries.push(dump.bytes().to_vec());
        // Keep one library per dump, because several libraries would appear in hash table order, which differs between servers.
        both.call_both(&words(&["FUNCTION", "FLUSH"]));
    }
    for (key, make) in [
        ("s", vec!["SET", "s", "v"]),
        ("l", vec!["RPUSH", "l", "a", "1"]),
        ("e", vec!["SADD", "e", "1", "2"]),
        ("h", vec!["HSET", "h", "f0", "1"]),
        ("z", vec!["ZADD", "z", "1", "a", "2.5", "b"]),
        ("x", vec!["XADD", "x", "1-1", "f0", "a"]),
    ] {
        both.call_both(&words(&make));
        let payload = both.call_both(&words(&["DUMP", key])).bytes().to_vec();
        let mut damaged = payload.clone();
        damaged[2] ^= 1;
        generator.learned.payloads.extend([payload, damaged]);
    }
}

#[tokio::test]
async fn a_random_program_is_answered_as_by_a_plain_server() {
    compare_random_program("--timeout 0").await;
}

#[tokio::test]
async fn with_limits_for_clients_a_program_is_answered_as_by_a_plain_server() {
    compare_random_program(
        "--timeout 600 --maxmemory-clients 512mb --client-output-buffer-limit normal 256mb 64mb 60",
    )
    .await;
}

async fn compare_random_program(server_flags: &str) {
    let seed = env_seed("COMPARE_SEED");
    let wanted = env_number("COMPARE_COMMANDS").unwrap_or(COMMANDS);
    println!("COMPARE_COMMANDS={wanted}");
    let plain = Server::start(&words_of(server_flags)).await;
    let options = Options::default().replicas(0).flags("proxy", LONG_LEASE);
    let mut cluster = DevCluster::start(options.flags("master", server_flags)).await;
    let mut plain_conn = plain.connect().await;
    let docs: redis::Value = query(&mut plain_conn, ("COMMAND", "DOCS")).await;
    let info: redis::Value = query(&mut plain_conn, ("COMMAND", "INFO")).await;
    let commands = grammar::read(&docs, &info);
    let all: Vec<String> = commands.iter().map(|c| c.name.clone()).collect();
    let mut generator = Generator::new(seed, commands);
    let mut both = Comparison::open(plain.port, cluster.port("proxy-1"), cluster.port("master-1"));
    prepare_servers(&mut generator, &mut both);

    let mut master = cluster.connect("master-1").await;
    // A key written with a past expiry time (`SET k v EXAT 5`) counts in DBSIZE until active expiry or an access removes it. Turn active
    // expiry off, because it runs at different moments on the two servers. An access happens at the same point of the program on both.
    for server in [&mut plain_conn, &mut master] {
        exec(server, ("DEBUG", "SET-ACTIVE-EXPIRE", 0)).await;
    }
    let (mut covered, begun) = (Coverage::default(), Instant::now());
    let (mut progress_printed, mut recent_commands) = (0, Vec::new());
    while covered.total() < wanted {
        let blocked = both.blocked();
        let step = match blocked.first() {
            // Unblock a client that has waited for a while.
            Some(c) if blocked.len() > 2 || generator.rng.percent(3) => Step::unblock(*c, both.states()[0]),
            _ if !both.states()[0].in_multi && generator.rng.index(200) == 0 => generator.kill(),
            _ => generator.step(&both.states(), |c| both.may_send(c)),
        };
        let connection = step.connection;
        // Skip this `SWAPDB`. If it makes several keys ready at once, hash table order decides which key serves a blocked client.
        let swaps = step.commands.iter().any(|sent| sent.name == "swapdb");
        if swaps && (!blocked.is_empty() || both.states()[connection].in_multi) {
            continue;
        }
        // A mend may add an event or an invalidation. So the first half has the mended forms, and the second half has those pushes.
        let skipped: &[&str] = match covered.total() < wanted / 2 {
            true => &["tracking", "kea"],
            false => &["store", "bylex", "zremrangebylex", "fail"],
        };
        let mut args = step.commands.iter().flat_map(|sent| &sent.args);
        if args.any(|arg| {
            skipped
                .iter()
                .any(|word| arg.eq_ignore_ascii_case(word.as_bytes()))
        }) {
            continue;
        }
        recent_commands.extend(
            step.commands
                .iter()
                .map(|sent| format!("{connection}: {}", sent.show())),
        );
        if let Err(difference) = both.run(step, &mut covered) {
            let steps = recent_commands.join("\n");
            panic!(
                "COMPARE_SEED={seed}: after {} replies, connection {connection}: {difference}\nCommands before:\n{steps}",
                covered.total()
            );
        }
        // Compare the data too, because a difference may not show in any reply for a long time.
        if recent_commands.len() > COMPARE_DATA_EVERY || covered.total() >= wanted {
            let differences = differences_ignoring_times(&mut plain_conn, &mut master)
                .await
                .unwrap();
            let steps = recent_commands.join("\n");
            assert!(
                differences.is_empty(),
                "COMPARE_SEED={seed}: after {} replies the servers hold different data: {differences:#?}\nCommands before:\n{steps}",
                covered.total()
            );
            recent_commands.clear();
        }
        if covered.total() / 100_000 > progress_printed {
            progress_printed = covered.total() / 100_000;
            eprintln!("{} replies compared in {:.0?}", covered.total(), begun.elapsed());
        }
    }
    let took = begun.elapsed();
    let left_out: Vec<String> = all
        .iter()
        .filter(|n| rules::reason_to_skip(n).is_some())
        .cloned()
        .collect();
    covered.print(&left_out);
    let names = generator.names();
    let missing = covered.missing(names.keys());
    println!("not drawn this time: {missing:?}");
    assert!(
        missing.is_empty() || wanted < 500_000,
        "a long program draws them all"
    );
    // Check that the program was not stuck. A stuck program would repeat the same command many times.
    let (name, most) = covered.most_frequent();
    assert!(
        most < covered.total() / 10,
        "{most} of {} are {name}",
        covered.total()
    );
    println!(
        "{} replies compared in {took:.1?}, 0 differences (COMPARE_SEED={seed})",
        covered.total()
    );
    drop(both);
    cluster.down().await;
}

/// The users of the program with logins, each with its ACL rules.
const USERS: [&str; 3] = [
    "all on >pw ~* &* +@all",
    "some on >pw ~s:* ~l:* ~h:* ~z:* +@all",
    "reader on >pw ~* +@read +@connection +@transaction +info",
];
/// Commands that change a client's login, database or RESP version, or fail to do so.
const LOGINS: [&str; 12] = [
    "AUTH all pw",
    "AUTH some pw",
    "AUTH reader pw",
    "AUTH all wrong",
    "HELLO 3 AUTH some pw",
    "HELLO 2 AUTH all pw",
    "HELLO 2",
    "HELLO 3",
    "SELECT 0",
    "SELECT 1",
    "SELECT 16",
    "ACL WHOAMI",
];
/// Changes to the users while their clients are connected.
const USER_CHANGES: [&str; 8] = [
    "some -@string",
    "some +@string",
    "some off",
    "some on",
    "reader -info",
    "reader +info",
    "all resetpass >other",
    "all >pw",
];

#[tokio::test]
async fn clients_with_users_and_databases_are_answered_as_by_a_plain_server() {
    let seed = env_seed("COMPARE_SEED");
    let wanted = env_number("COMPARE_COMMANDS").unwrap_or(COMMANDS) / 8;
    let plain = Server::start(&[]).await;
    let mut cluster = DevCluster::start(Options::default().replicas(0).flags("proxy", LONG_LEASE)).await;
    let mut servers = [plain.connect().await, cluster.connect("master-1").await];
    for server in &mut servers {
        exec(server, ("DEBUG", "SET-ACTIVE-EXPIRE", 0)).await;
        for user in USERS {
            exec(server, ("ACL", "SETUSER", words_of(user))).await;
        }
    }
    let docs: redis::Value = query(&mut servers[0], ("COMMAND", "DOCS")).await;
    let info: redis::Value = query(&mut servers[0], ("COMMAND", "INFO")).await;
    // Send only commands on data, because most other commands keep a client on its dedicated connection.
    let mut commands = grammar::read(&docs, &info);
    let others = [
        "cluster",
        "connection",
        "pubsub",
        "scripting",
        "server",
        "transactions",
    ];
    commands.retain(|c| {
        !c.blocking
            && !others.contains(&c.category.as_str())
            && !c.name.starts_with("wait")
            && c.name != "migrate"
    });
    let mut generator = Generator::new(seed, commands);
    let mut both = Comparison::open_sharing(plain.port, cluster.port("proxy-1"), cluster.port("master-1"));
    prepare_servers(&mut generator, &mut both);
    let (mut covered, mut groups_max) = (Coverage::default(), 0);
    // A short program goes on until the test has seen a user's shared connection.
    while covered.total() < wanted || (groups_max == 0 && covered.total() < COMMANDS) {
        let mut step = generator.step(&both.states(), |_| true);
        if step.commands.iter().any(|sent| sent.silent) {
            continue;
        }
        step.commands.iter_mut().for_each(|sent| sent.inline = false);
        if generator.rng.percent(20) {
            let words = words_of(generator.rng.pick(&LOGINS));
            step.commands.insert(0, SentCommand::from_words(&words));
        }
        if generator.rng.percent(3) {
            let change = generator.rng.pick(&USER_CHANGES);
            for server in &mut servers {
                exec(server, ("ACL", "SETUSER", words_of(change))).await;
            }
            let list: String = query(&mut servers[1], ("CLIENT", "LIST")).await;
            let is_group = |line: &&str| line.contains("redoubt-shared") && !line.contains("user=default");
            groups_max = groups_max.max(list.lines().filter(is_group).count());
        }
        if let Err(difference) = both.run(step, &mut covered) {
            panic!(
                "COMPARE_SEED={seed}: after {} replies: {difference}",
                covered.total()
            );
        }
    }
    let [plain_conn, master] = &mut servers;
    let differences = differences_ignoring_times(plain_conn, master).await.unwrap();
    assert!(differences.is_empty(), "COMPARE_SEED={seed}: {differences:#?}");
    assert!(
        groups_max > 0,
        "COMPARE_SEED={seed}: no user had a shared connection"
    );
    println!(
        "{} replies compared with up to {groups_max} groups, 0 differences (COMPARE_SEED={seed})",
        covered.total()
    );
    drop(both);
    cluster.down().await;
}

/// Whether the manual says that a handover may close this command's client or change its reply. The other tests compare these commands.
fn differs_after_a_handover(command: &grammar::Command) -> bool {
    let (category, name) = (command.category.as_str(), command.name.split('|').next().unwrap());
    let names = [
        "dump",
        "evalsha",
        "evalsha_ro",
        "migrate",
        "object",
        "script",
        "wait",
        "waitaof",
        "watch",
        "xautoclaim",
        "xclaim",
        "xinfo",
        "xpending",
        "xread",
        "xreadgroup",
    ];
    ["cluster", "connection", "pubsub", "server"].contains(&category) || names.contains(&name)
}

/// Whether the command has a script that the next master may refuse to load. Another error, such as `NOPERM`, may hide that from the proxy.
fn has_bad_script(sent: &SentCommand) -> bool {
    let mut good = SCRIPTS
        .iter()
        .filter(|it| !it.contains("set_repl") && !it.contains("syntax error"));
    sent.name.starts_with("eval")
        && sent
            .args
            .get(1)
            .is_some_and(|body| !good.any(|it| it.as_bytes() == body))
}

/// Compares replies at the proxy's `port` until `is_over`, and returns their number. Drops `started` after the first replies.
fn compare_kept_clients(
    mut generator: Generator,
    [plain, port]: [u16; 2],
    started: tokio::sync::oneshot::Sender<()>,
    is_over: &AtomicBool,
) -> Result<u64, String> {
    let (mut both, mut covered) = (Comparison::open_sharing(plain, port, port), Coverage::default());
    both.call_both(&[b"FLUSHALL".to_vec()]);
    both.call_both(&[b"FUNCTION".to_vec(), b"FLUSH".to_vec()]);
    prepare_servers(&mut generator, &mut both);
    let mut started = Some(started);
    while !is_over.load(Ordering::Relaxed) {
        started.take_if(|_| covered.total() > 0);
        // These connections block only with a timeout.
        let mut step = generator.step(&both.states(), |connection| connection < 4);
        if step
            .commands
            .iter()
            .any(|sent| sent.silent || has_bad_script(sent))
        {
            continue;
        }
        if generator.rng.percent(10) && !both.states()[step.connection].in_multi {
            let words = words_of(generator.rng.pick(&LOGINS));
            step.commands.insert(0, SentCommand::from_words(&words));
        }
        let shown = Vec::from_iter(step.commands.iter().map(SentCommand::show)).join("\n");
        both.run(step, &mut covered)
            .map_err(|difference| format!("{difference}, in:\n{shown}"))?;
    }
    Ok(covered.total())
}

#[tokio::test]
async fn during_handovers_kept_clients_are_answered_as_by_a_plain_server() {
    let seed = env_seed("COMPARE_SEED");
    let handovers = (env_number("COMPARE_COMMANDS").unwrap_or(COMMANDS) / 25_000).max(1);
    let (plain, mut cluster) = (Server::start(&[]).await, DevCluster::start(keeping_cells()).await);
    let (mut plain_conn, mut front) = (plain.connect().await, cluster.connect("front-1").await);
    // A client that has sent scripts is closed if its user may not load them again.
    for user in USERS {
        exec(&mut plain_conn, ("ACL", "SETUSER", words_of(user), "+script")).await;
        exec(&mut front, ("ACL", "SETUSER", words_of(user), "+script")).await;
    }
    let docs: redis::Value = query(&mut plain_conn, ("COMMAND", "DOCS")).await;
    let info: redis::Value = query(&mut plain_conn, ("COMMAND", "INFO")).await;
    let mut commands = grammar::read(&docs, &info);
    commands.retain(|command| !differs_after_a_handover(command));
    for (round, proxy) in (0..).zip(["front-1", "proxy-1", "proxy-2"]) {
        let (generator, ports) = (
            Generator::new(seed.wrapping_add(round), commands.clone()),
            [plain.port, cluster.port(proxy)],
        );
        let is_over = Arc::new(AtomicBool::new(false));
        let (told, (started, start)) = (Arc::clone(&is_over), tokio::sync::oneshot::channel());
        let comparing =
            tokio::task::spawn_blocking(move || compare_kept_clients(generator, ports, started, &told));
        start.await.unwrap_err();
        let mut seconds = tokio::time::interval_at(
            (Instant::now() + Duration::from_millis(500)).into(),
            Duration::from_secs(1),
        );
        for _ in (0..handovers).take_while(|_| !comparing.is_finished()) {
            seconds.tick().await;
            hand_over(&cluster).await;
        }
        seconds.tick().await;
        is_over.store(true, Ordering::Relaxed);
        let replies = comparing
            .await
            .unwrap()
            .unwrap_or_else(|difference| panic!("COMPARE_SEED={seed}, at {proxy}: {difference}"));
        let differences = differences_ignoring_times(&mut plain_conn, &mut front)
            .await
            .unwrap();
        assert!(
            differences.is_empty() && replies > 0,
            "COMPARE_SEED={seed}: {differences:#?}"
        );
        println!(
            "{replies} replies compared at {proxy} during {handovers} handovers, 0 differences (COMPARE_SEED={seed})"
        );
    }
    cluster.down().await;
}

#[tokio::test]
async fn while_a_script_runs_every_command_is_answered_as_by_a_plain_server() {
    let plain = Server::start(&[]).await;
    let info: redis::Value = query(&mut plain.connect().await, ("COMMAND", "INFO")).await;
    for shared in [true, false] {
        let options = Options::default()
            .replicas(0)
            .arg("proxy", format!("--shared-upstream={shared}"));
        let mut cluster = DevCluster::start(options).await;
        let through = (cluster.port("proxy-1"), cluster.port("master-1"));
        let count = busy::compare(&busy::commands_with_arity(&info), plain.port, through).await;
        println!("{count} commands compared while a script ran, 0 differences");
        assert!(count > 150, "{count}");
        cluster.down().await;
    }
}

/// Tests the data comparison itself. It must ignore an expired key that the server still stores, and it must detect a different value.
#[tokio::test]
async fn the_comparison_ignores_expired_keys_and_detects_different_values() {
    let (one, other) = (Server::start(&[]).await, Server::start(&[]).await);
    let (mut one, mut other) = (one.connect().await, other.connect().await);
    let set = async |conn: &mut MultiplexedConnection, words: &[&str]| {
        query::<()>(conn, (words[0], &words[1..])).await;
    };
    set(&mut one, &["DEBUG", "SET-ACTIVE-EXPIRE", "0"]).await;
    set(&mut one, &["SET", "over", "v", "EXAT", "1"]).await;
    let differences = differences_ignoring_times(&mut one, &mut other).await.unwrap();
    assert!(differences.is_empty(), "{differences:?}");
    set(&mut one, &["RPUSH", "list", "a", "b"]).await;
    set(&mut other, &["RPUSH", "list", "b", "a"]).await;
    let differences = differences_ignoring_times(&mut one, &mut other).await.unwrap();
    assert_eq!(differences.len(), 1, "{differences:?}");
}

#[test]
fn catches_a_refusal_without_a_reply() {
    assert_catches(
        "a_random_program_is_answered_as_by_a_plain_server",
        "refused_without_a_reply",
    );
}
