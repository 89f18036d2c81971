//! Adopts servers with random configurations, hands over, compacts and restores. The adoption must name a parameter before it changes
//! anything, or else the new master and the restored server must equal a stock server with the same file.
//!
//! CI runs one round for each server, which takes about 15 s. `make configurations` goes on until each parameter has had its turn.

mod values;

use super::super::{Journal, SOON};
use super::parameters;
use redis::Value;
use redoubt_resp::configuration::{Class, Lines, Parameter, class_of};
use redoubt_test_server::ServerProcess;
use redoubt_tests::{
    REDIS_SERVER, Random, config_set, env_number, env_seed, eventually, stock_server, try_connect_as,
    try_query, words_of,
};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use values::{PASSWORD, Values};

/// The parameters and directives in one round.
const AT_ONCE: usize = 5;
/// A round waits most of the time.
const ROUNDS_AT_ONCE: usize = 2;
/// `KEY` differs between the three times at which a round writes.
const WRITES: &str = "SET KEY:string 1 PXAT 4000000000000|APPEND KEY:string abc|RPUSH KEY:list a b c d e|SADD KEY:set 1 2 3|\
                      HSET KEY:hash f 1 g 2|ZADD KEY:zset 1 a 2 b|XADD KEY:stream 1-1 f 1|XADD KEY:stream MAXLEN ~ 1 1-2 f 2|\
                      XADD KEY:stream MAXLEN ~ 1 1-3 f 3|PFADD KEY:count a b c|SETBIT KEY:bits 900 1";
const READS: &str = "GET KEY:string|PEXPIRETIME KEY:string|LRANGE KEY:list 0 -1|SORT_RO KEY:set|HMGET KEY:hash f g|\
                     ZRANGE KEY:zset 0 -1 WITHSCORES|XRANGE KEY:stream - +|PFCOUNT KEY:count|BITCOUNT KEY:bits";
const OUTPUT_LIMITS: &str = "client-output-buffer-limit";
const TIMES: [&str; 3] = ["direct", "adopted", "handed-over"];

#[tokio::test(flavor = "multi_thread")]
async fn redis_7_0_keeps_its_configuration_or_the_adoption_names_it() {
    run(Path::new(REDIS_SERVER), 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_redis_keeps_its_configuration_or_the_adoption_names_it() {
    run(&stock_server("redis-8.8.0"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_valkey_keeps_its_configuration_or_the_adoption_names_it() {
    run(&stock_server("valkey-9.1.2"), 2).await;
}

/// A running server can't switch the first parameter on. It refuses the third until it has the second.
#[tokio::test(flavor = "multi_thread")]
async fn parameters_that_need_a_start_or_an_order_survive_a_handover_and_a_restore() {
    let file = "key-memory-histograms yes\narray-sparse-kmin 2\narray-sparse-kmax 3\n";
    let named = round(stock_server("redis-8.8.0"), file.to_owned()).await;
    assert_eq!(named, Ok(Vec::new()));
}

async fn run(program: &Path, participant: u64) {
    let mut random = Random::new(env_seed("REDOUBT_TEST_SEED"), participant);
    let values = Values::of(program).await;
    let (mut waiting, mut failed) = (values.names(), Vec::new());
    // This variable repeats a round, as in `CONFIGURATION='hz 1;timeout 1'`.
    let given = std::env::var("CONFIGURATION").ok();
    let (mut rounds_left, mut running) = (env_number("CONFIGURATION_ROUNDS").unwrap_or(1), VecDeque::new());
    loop {
        while rounds_left > 0 && !waiting.is_empty() && running.len() < ROUNDS_AT_ONCE {
            rounds_left -= 1;
            let count = waiting.len().min(AT_ONCE);
            let names = Vec::from_iter((0..count).map(|_| waiting.swap_remove(random.index(waiting.len()))));
            let file = match &given {
                Some(lines) => lines.replace(';', "\n") + "\n",
                None => values.draw_file(&names, &mut random).await,
            };
            let label = format!("{}: {}", program.display(), file.trim_end().replace('\n', ";"));
            // A failed round must not hide the findings of later rounds.
            running.push_back((names, label, tokio::spawn(round(program.to_owned(), file))));
        }
        let Some((names, label, round)) = running.pop_front() else {
            break;
        };
        match round.await {
            Ok(Ok(named)) => println!("{label}: equal, except the named {named:?}"),
            Ok(Err(refused)) => {
                println!("{label}: refused for {refused}");
                waiting.extend(names.into_iter().filter(|name| *name != refused));
            }
            Err(_) => {
                println!("{label}: FAILED");
                failed.push(label);
            }
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Returns the parameters that the adoption has named, and whose values differ. The error is the parameter for which it has refused.
async fn round(program: std::path::PathBuf, file: String) -> Result<Vec<String>, String> {
    let names = Vec::from_iter(file.lines().map(|line| Lines::split(line).0));
    let password = if file.contains("requirepass") {
        PASSWORD
    } else {
        ""
    };
    let secrets = tempfile::tempdir().unwrap();
    let secret = secrets.path().join("password");
    std::fs::write(&secret, PASSWORD).unwrap();
    let with_password = |text: String| if password.is_empty() { String::new() } else { text };
    let login = |flag: &str| with_password(format!(" --{flag} {}", secret.display()));
    let scratch = format!("--redis-server {}", program.display());
    let lines = Lines::parse(&file).unwrap();
    let modules = String::from_iter(
        lines
            .module_paths()
            .iter()
            .map(|path| format!(" --redis-module {path}")),
    );
    let logins = login("replica-password-file") + &login("listen-password-file");
    let journal = Journal::start_with(&format!("{scratch}{modules}{logins}")).await;
    let start = |lines: &str| ServerProcess::spawn(&program, &journal.arguments(lines), None);
    let secured = |lines: &str| {
        format!(
            "{lines}{}",
            with_password(format!("requirepass {PASSWORD}\nmasterauth {PASSWORD}\n"))
        )
    };
    let (stock, old) = (
        start(&file),
        start(&format!(
            "repl-diskless-sync-delay 0\n{file}{}",
            with_password(format!("masterauth {PASSWORD}"))
        )),
    );
    let mut standby = start(&journal.cell_lines(&secured("")));
    let flags = login("upstream-password-file");
    let flags = Vec::from_iter(flags.split_whitespace());
    let (_a, port_a) = journal.proxy_of(&old, "a", &flags);
    let (_b, port_b) = journal.proxy_of(&standby, "b", &[&flags[..], &["--wait-for-adoption"]].concat());
    let wanted = parameters(stock.port, password).await;
    // Neither server has a replica yet.
    let set_min_replicas = async |port, count: &str| {
        parameters(port, password).await;
        config_set(
            &mut try_connect_as(port, "", password).await.unwrap(),
            "min-replicas-to-write",
            count,
        )
        .await;
    };
    set_min_replicas(stock.port, "0").await;
    set_min_replicas(old.port, "0").await;
    let last_db = lines.databases() - 1;
    let write = async |port, time: &str| {
        let commands = format!("SELECT {last_db}|{}", WRITES.replace("KEY", time));
        assert_eq!(
            replies(port, password, &commands).await,
            replies(stock.port, password, &commands).await,
            "{time}"
        );
    };
    write(old.port, TIMES[0]).await;
    set_min_replicas(old.port, &wanted["min-replicas-to-write"]).await;
    let before = parameters(old.port, password).await;
    journal.wait_for_report("b", "").await;

    let adopt = format!(
        "{} --server-config {}{}",
        journal.adopt_command(&old),
        journal.file(&file),
        login("password-file")
    );
    let (code, mut said) = journal.run(&adopt).await;
    if code != 0 {
        assert_eq!(parameters(old.port, password).await, before);
        if !said.contains("could not follow") {
            let refused = names.iter().find(|name| match name.as_str() {
                "replicaof" | "slaveof" => said.contains("it is a replica"),
                name => said.contains("nothing was adopted") && is_named(&said, name),
            });
            return Err(refused
                .unwrap_or_else(|| panic!("no parameter is named: {said}"))
                .clone());
        }
        assert!(!lines.is_empty(), "{said}");
        standby.respawn(&journal.arguments(&journal.cell_lines(&secured(&lines.to_string()))));
        said = journal.wait_for(&adopt, 0, &[]).await;
    }
    write(port_a, TIMES[1]).await;
    journal.wait_for("failover --to b", 0, &[]).await;
    write(port_b, TIMES[2]).await;
    let (code, text) = journal.run("compact").await;
    assert_eq!(code, 0, "{text}");
    let restored = start(&secured(&lines.to_string()));
    parameters(restored.port, password).await;
    let url = format!(
        "redis://{}127.0.0.1:{}",
        with_password(format!(":{PASSWORD}@")),
        restored.port
    );
    let (code, text) = journal
        .run(&format!(
            "restore --latest --with-settings --into {url} {scratch}{modules}"
        ))
        .await;
    assert_eq!(code, 0, "{text}");

    let reads = TIMES.map(|time| READS.replace("KEY", time)).join("|");
    let reads = format!(
        "SELECT {last_db}|{reads}|DBSIZE|ACL USERS|ACL DRYRUN app SET a b|KEYS none|FLUSHDB now|FLUSHDB_x7 now|BF.EXISTS a b"
    );
    let mut differing = BTreeMap::new();
    for port in [port_b, restored.port] {
        assert_eq!(
            replies(port, password, &reads).await,
            replies(stock.port, password, &reads).await
        );
        let found = parameters(port, password).await;
        // The adoption always names this parameter, because the proxy lifts the limit of replicas.
        assert_eq!(client_limits(&found), client_limits(&wanted));
        for (name, value) in wanted.iter().filter(|(name, _)| *name != OUTPUT_LIMITS) {
            // An older name has no default, and shows the value of a parameter that is compared.
            let has_own_value = Parameter::listed(name).is_some_and(|it| it.default_value(false).is_some());
            let is_compared =
                has_own_value || class_of(name) == Class::MustMatch || Parameter::listed(name).is_none();
            if is_compared && class_of(name) != Class::Local && found.get(name) != Some(value) {
                differing.insert(name.clone(), (value, found.get(name).cloned()));
            }
        }
    }
    let named = Vec::from_iter(differing.keys().filter(|name| is_named(&said, name)).cloned());
    differing.retain(|name, _| !named.contains(name));
    assert!(
        differing.is_empty(),
        "{differing:?} differ, and the adoption said: {said}"
    );
    Ok(Vec::from_iter(
        named.into_iter().filter(|name| names.contains(name)),
    ))
}

/// Returns the output limits without that of replicas.
fn client_limits(parameters: &BTreeMap<String, String>) -> Vec<String> {
    let words = words_of(&parameters[OUTPUT_LIMITS]);
    let classes = words.chunks(4).filter(|class| class[0] != "slave");
    classes.map(|class| class.join(" ")).collect()
}

fn is_named(text: &str, name: &str) -> bool {
    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c));
    words.any(|word| word == name)
}

/// Returns the replies to `commands`, which a `|` separates.
async fn replies(port: u16, password: &str, commands: &str) -> Vec<Result<Value, String>> {
    let connect = || async {
        let mut conn = try_connect_as(port, "", password).await?;
        match try_query::<String>(&mut conn, "PING").await {
            // A replica without its master may refuse every command.
            Err(error) if error.code() != Some("MASTERDOWN") => Err(error),
            _ => Ok(conn),
        }
    };
    let (mut conn, mut replies) = (eventually("the server serves", SOON, connect).await, Vec::new());
    for command in commands.split('|') {
        let reply = try_query(&mut conn, words_of(command)).await;
        replies.push(reply.map_err(|error| error.to_string()));
    }
    replies
}
