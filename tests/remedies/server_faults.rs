//! Makes a stock server useless in many ways, and compares the verdict with a client's experience. `make server-faults` prints one line for
//! each way.
//!
//! A fault may be prevented, end in a handover, or last. But if the client's writes fail for 5 s, the verdict must not be `well` meanwhile.

use crate::acts::{SmallDisk, large_write, save_by_default, send, start_with, try_send};
use crate::deployment::{Deployment, Mode};
use redoubt_tests::sharded::{CellOptions, ShardCell};
use redoubt_tests::{RawClient, isolated, stock_server};
use std::time::{Duration, Instant};

const WATCH_FOR: Duration = Duration::from_secs(14);
const UNNAMED_MAX: Duration = Duration::from_secs(5);

/// One step of a fault. Each hits the serving cell.
#[derive(Clone, Copy)]
enum Step {
    /// A command that is sent directly to the server. The test does not wait for its reply.
    Server(&'static str),
    /// A command that is sent to the proxy, in the same way.
    Proxy(&'static str),
    FillDisk,
    LargeWrite,
    StopServer,
    /// Lowers the limit of open files below the number that is in use.
    ServerFiles,
    ProxyFiles,
}
use Step::{FillDisk, LargeWrite, Proxy, ProxyFiles, Server, ServerFiles, StopServer};

async fn perform(step: Step, cell: &ShardCell, clients: &mut Vec<RawClient>) {
    let limit_files = |pid: u32| {
        let mut prlimit = std::process::Command::new("prlimit");
        assert!(
            prlimit
                .args([format!("--pid={pid}"), "--nofile=5".to_owned()])
                .status()
                .unwrap()
                .success()
        );
    };
    match step {
        Server(line) | Proxy(line) => {
            let port = if matches!(step, Server(_)) {
                cell.server_port
            } else {
                cell.port
            };
            let mut client = RawClient::connect(port).await;
            client.send_bytes(format!("{line}\r\n").as_bytes()).await;
            let reply = client.read(Duration::from_millis(200)).await.unwrap_or_default();
            assert!(!reply.starts_with(b"-"), "{line}: {}", reply.escape_ascii());
            clients.push(client);
        }
        FillDisk => SmallDisk::of(cell).fill(),
        LargeWrite => drop(try_send(cell.port, &large_write()).await),
        StopServer => cell.server.pause(),
        ServerFiles => limit_files(cell.server.program().pid()),
        ProxyFiles => limit_files(cell.proxy.program().pid()),
    }
}

async fn try_fault(name: &str, mode: Mode, flags: &str, steps: &[Step]) {
    let mut options = CellOptions::default().flags("server", format!("--hz 10 {flags}").trim_end());
    if let Ok(server) = std::env::var("FAULT_SERVER") {
        options = options.server(stock_server(&server));
    }
    let deployment = start_with(mode, options, |cell| {
        save_by_default(cell);
        SmallDisk::mount(cell);
    })
    .await;
    let first = deployment.serving().await;
    let (cell, mut clients) = (&deployment.cells[first], Vec::new());
    send(cell.port, "SET k v").await;
    for step in steps {
        perform(*step, cell, &mut clients).await;
    }
    let began = Instant::now();
    let ((error, failing), named) = tokio::join!(write(cell.port, began), read_verdicts(&deployment, began));
    let longest = failing.map_or(Duration::ZERO, |(from, to)| to - from);
    let lasts = if failing.is_some_and(|(_, to)| to >= WATCH_FOR) {
        " and on"
    } else {
        ""
    };
    let verdict = named
        .first()
        .map_or("well".to_owned(), |(at, kind)| format!("{kind} after {at:.1?}"));
    let worst = named.iter().find(|(_, kind)| kind.starts_with("down"));
    let worst = worst.map_or(String::new(), |(at, kind)| format!("{kind} after {at:.1?}"));
    let journal = deployment
        .nodes
        .client(&deployment.journal)
        .describe(WATCH_FOR)
        .await
        .unwrap();
    let takeovers = journal.writer.epoch.unwrap().get() - 1;
    println!("| {name} | {error:.50} | {longest:.1?}{lasts} | {verdict} | {worst} | {takeovers} takeovers |");
    if let Some((from, to)) = failing.filter(|_| longest >= UNNAMED_MAX) {
        assert!(
            named.iter().any(|(at, _)| (from..to).contains(at)),
            "{name} is not named"
        );
    }
    assert!(takeovers <= 2, "{name} causes a loop of takeovers");
}

/// Writes on new connections. Returns the first error, and the longest time without a success.
async fn write(port: u16, began: Instant) -> (String, Option<(Duration, Duration)>) {
    let (mut first_error, mut failing_since, mut longest) = (None, None, None::<(Duration, Duration)>);
    while began.elapsed() < WATCH_FOR {
        let sent_at = began.elapsed();
        match try_send(port, "SET k v").await {
            Ok(()) => failing_since = None,
            Err(error) => {
                first_error.get_or_insert(error);
                let (from, to) = (
                    *failing_since.get_or_insert(sent_at),
                    began.elapsed() + Duration::from_millis(100),
                );
                longest = longest
                    .into_iter()
                    .chain([(from, to)])
                    .max_by_key(|(from, to)| *to - *from);
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    (first_error.unwrap_or_else(|| "no error".to_owned()), longest)
}

/// Returns the worst problem of each verdict other than `well`, with its time.
async fn read_verdicts(deployment: &Deployment, began: Instant) -> Vec<(Duration, String)> {
    let mut named = Vec::new();
    while began.elapsed() < WATCH_FOR {
        if let Some(worst) = deployment.problems().await.first() {
            named.push((began.elapsed(), format!("{} {}", worst.level, worst.kind)));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    named
}

macro_rules! faults {
    ($($name:ident: $mode:ident $flags:literal $steps:expr;)*) => {$(
        #[tokio::test]
        #[ignore = "it watches the fault for 14 s"]
        async fn $name() {
            let Some(_) = isolated() else { return };
            try_fault(stringify!($name), Mode::$mode, $flags, &$steps).await;
        }
    )*};
}

faults! {
    snapshot_on_a_full_disk: Plain "" [FillDisk, Server("BGSAVE")];
    snapshot_that_must_stop_writes: Plain "" [Proxy("CONFIG SET stop-writes-on-bgsave-error yes"), FillDisk, Server("BGSAVE")];
    aof_on_a_full_disk: Plain "--appendonly yes" [FillDisk, LargeWrite];
    synced_aof_on_a_full_disk: Plain "--appendonly yes --appendfsync always" [FillDisk, LargeWrite];
    aof_rewrite_on_a_full_disk: Plain "" [FillDisk, Server("CONFIG SET appendonly yes"), LargeWrite];
    maxmemory_on_all_cells: Plain "" [Proxy("CONFIG SET maxmemory 1")];
    eviction_without_volatile_keys: Plain "--maxmemory-policy volatile-lru" [Server("CONFIG SET maxmemory 1")];
    min_replicas_to_write: Plain "" [Server("CONFIG SET min-replicas-to-write 2")];
    direct_pause_of_writes: Plain "" [Server("CLIENT PAUSE 600000 WRITE")];
    direct_pause_of_all: Plain "" [Server("CLIENT PAUSE 600000 ALL")];
    pause_of_writes: Plain "" [Proxy("CLIENT PAUSE 600000 WRITE")];
    pause_of_all: Plain "" [Proxy("CLIENT PAUSE 600000 ALL")];
    endless_script: Plain "" [Proxy("EVAL 'while true do end' 0")];
    long_command: Plain "" [Server("DEBUG SLEEP 600")];
    stopped_process: Plain "" [StopServer];
    slow_reload: Plain "--key-load-delay 20000000" [Server("DEBUG RELOAD")];
    direct_failover: Plain "" [Server("FAILOVER")];
    direct_replicaof: Plain "" [Server("REPLICAOF 127.0.0.1 1")];
    maxclients: Plain "" [Server("CONFIG SET maxclients 1")];
    server_without_descriptors: Plain "" [ServerFiles];
    proxy_without_descriptors: Plain "" [ProxyFiles];
    changed_port: Plain "" [Server("CONFIG SET port 1")];
    changed_password: Plain "" [Server("CONFIG SET requirepass other")];
    user_without_commands: Plain "" [Server("ACL SETUSER default -@all")];
    user_without_writes: Plain "" [Server("ACL SETUSER default -@write")];
    tiny_output_limit: Plain "" [Server("CONFIG SET client-output-buffer-limit 'normal 1 0 0'"), Server("CLIENT KILL TYPE normal")];
    tiny_limit_for_replicas: Plain "" [Server("CONFIG SET client-output-buffer-limit 'replica 1 0 0'"), LargeWrite];
    tiny_memory_for_clients: Plain "" [Server("CONFIG SET maxmemory-clients 1")];
    short_replication_timeout: Plain "" [Server("CONFIG SET repl-timeout 1")];
    short_idle_timeout: Plain "" [Proxy("CONFIG SET timeout 1")];
    shard_without_slots: Shard "" [Server("CLUSTER DELSLOTSRANGE 0 16383")];
    shard_in_state_fail: Shard "" [Server("CONFIG SET cluster-require-full-coverage yes"), Server("CLUSTER DELSLOTS 7")];
    shard_with_a_short_node_timeout: Shard "" [Server("CONFIG SET cluster-node-timeout 1 cluster-require-full-coverage yes")];
}
