//! Compares both sides of `PSYNC`, changes of role, and restarts.

use super::*;
use crate::Dataset;
use std::net::TcpListener;

const FIELDS: &str = "role master_link_status master_sync_in_progress slave_repl_offset master_replid master_replid2 master_repl_offset \
    second_repl_offset repl_backlog_active repl_backlog_first_byte_offset repl_backlog_histlen sync_full sync_partial_ok \
    sync_partial_err unexpected_error_replies";
const X: &str = "1111111111111111111111111111111111111111";
const Y: &str = "2222222222222222222222222222222222222222";

/// A transcript in which each replid is replaced by the order of its first appearance.
#[derive(Default)]
struct Log {
    lines: Transcript,
    replids: Vec<String>,
}

impl Log {
    fn state(&mut self, step: &str, server: &Subject) {
        for field in FIELDS.split(' ') {
            let mut value = server.info(field);
            if value.len() == 40 && value != "0".repeat(40) {
                self.replids.push(value.clone());
                value = format!("replid {:?}", self.replids.iter().position(|id| *id == value));
            }
            self.lines.push(format!("{step}: {field} {value}"));
        }
    }

    fn run(&mut self, server: &Subject, script: &str) {
        self.lines.extend(server.connect().run(script));
    }

    /// Waits until the replica has its master's stream, and checks that both have the same data.
    fn synced(&mut self, step: &str, master: &Subject, replica: &Subject) {
        let is_equal = |field| master.info(field) == replica.info(field);
        wait_until(|| {
            replica.info("master_link_status") == "up"
                && is_equal("master_replid")
                && is_equal("master_repl_offset")
        });
        let [ours, theirs] = [master, replica].map(|server| Dataset::from_rdb(&server.save()).unwrap().0);
        assert_eq!(ours.difference(&theirs), None, "{step}");
        self.state(step, master);
        self.state(step, replica);
    }
}

fn follow(replica: &Subject, port: u16) {
    assert_eq!(
        replica.connect().call(&format!("REPLICAOF 127.0.0.1 {port}")),
        "+OK\r\n"
    );
}

/// Syncs two servers, swaps their roles, and lets them diverge.
fn swap_roles(first: Kind, second: Kind, args: &str) -> Transcript {
    let (a, b, mut log) = (
        Subject::start(first, args),
        Subject::start(second, args),
        Log::default(),
    );
    let long = "long".repeat(3000);
    log.run(
        &a,
        &format!(
            "SET s {long}; SET n -300 PXAT 4102444800000; RPUSH l 1 -5000 x {long}; SELECT 5; HSET h f 70000"
        ),
    );
    log.state("alone", &a);
    follow(&b, a.port);
    log.synced("full sync", &a, &b);
    log.run(&a, "SELECT 5; INCR c");
    log.synced("stream", &a, &b);
    log.run(&a, "SELECT 5; CLIENT KILL TYPE replica; INCR c");
    log.synced("partial sync", &a, &b);
    log.run(
        &b,
        "SET a 1; MULTI; SET a 1; EXEC; GET n; REPLICAOF NO ONE; INCR c",
    );
    log.state("promoted", &b);

    let mut blocked = a.connect();
    blocked.send("BLPOP none 0");
    wait_until(|| a.info("blocked_clients") == "1");
    follow(&a, b.port);
    log.lines.extend([blocked.reply(), blocked.reply()]);
    log.synced("demoted", &b, &a);

    log.run(&a, "REPLICAOF NO ONE; INCR c");
    log.run(&b, "SET lost 1");
    follow(&b, a.port);
    log.synced("diverged", &a, &b);
    log.lines
}

fn compare_pairs(args: &str) {
    std::thread::scope(|scope| {
        let pairs = [
            (Kind::Real, Kind::Model),
            (Kind::Model, Kind::Real),
            (Kind::Model, Kind::Model),
        ];
        let mixed = pairs.map(|(first, second)| scope.spawn(move || swap_roles(first, second, args)));
        let real = swap_roles(Kind::Real, Kind::Real, args);
        mixed
            .into_iter()
            .for_each(|run| assert_same(&real, &run.join().unwrap()));
    });
}

#[test]
fn models_and_real_servers_sync_with_end_marks() {
    compare_pairs("");
}

#[test]
fn models_and_real_servers_sync_with_lengths() {
    compare_pairs("--repl-diskless-sync no");
}

/// Acts as a master until the replica sends `PSYNC`.
fn accept_replica(listener: &TcpListener, replica: &Subject, log: &mut Log) -> Connection {
    let mut link = Connection::over(listener.accept().unwrap().0);
    loop {
        let request = link.reply();
        if request.contains("listening-port") {
            assert!(request.contains(&replica.port.to_string()));
        } else {
            log.lines.push(request.clone());
        }
        if request.contains("PSYNC") {
            return link;
        }
        link.write(b"+OK\r\n");
    }
}

#[test]
fn a_replica_agrees_on_a_broken_stream() {
    compare(|kind| {
        let (listener, mut log) = (TcpListener::bind("127.0.0.1:0").unwrap(), Log::default());
        let port = listener.local_addr().unwrap().port();
        let replica = Subject::start(kind, &format!("--replicaof 127.0.0.1 {port} --masterauth secret"));
        let mut link = accept_replica(&listener, &replica, &mut log);
        log.run(&replica, "PSYNC ? -1");
        link.write(format!("\n+FULLRESYNC {X} 100\r\n\n$18\r\n").as_bytes());
        link.write(redoubt_rdb::empty_rdb());
        for line in [
            "SELECT 2",
            "SET old 1 PXAT 5",
            "INCR old",
            "LPOP old",
            "REPLCONF GETACK *",
            "MULTI",
            "SELECT 3",
            "INCR n",
        ] {
            link.send(line);
        }
        wait_until(|| replica.info("slave_read_repl_offset") == "311");
        log.state("inside a transaction", &replica);
        log.run(&replica, "SELECT 2; GET old; PTTL old; DBSIZE");

        drop(link);
        let mut link = accept_replica(&listener, &replica, &mut log);
        log.state("cut", &replica);
        link.write(format!("+CONTINUE {Y}\r\n").as_bytes());
        link.send("INCR n");
        wait_until(|| replica.connect().run("SELECT 2; GET n")[1].contains("$1"));
        log.state("continued", &replica);
        let offset = replica.info("master_repl_offset");
        wait_until(|| link.reply().ends_with(&format!("ACK\r\n$3\r\n{offset}\r\n")));

        drop(link);
        let mut link = accept_replica(&listener, &replica, &mut log);
        link.write(format!("+FULLRESYNC {X} 900\r\n$18\r\nREDIS").as_bytes());
        wait_until(|| replica.info("master_sync_in_progress") == "1");
        drop(link);
        let _link = accept_replica(&listener, &replica, &mut log);
        log.state("cut inside an RDB", &replica);
        log.run(
            &replica,
            "DEBUG SET-ACTIVE-EXPIRE 0; CLIENT UNPAUSE; CLIENT PAUSE 60000 WRITE; REPLICAOF NO ONE; SELECT 2; GET old; DBSIZE; \
             CLIENT UNPAUSE; GET old",
        );
        log.state("promoted", &replica);
        log.lines
    });
}

#[test]
fn a_replica_hides_expired_keys_and_counts_its_input() {
    compare(|kind| {
        let (listener, mut log) = (TcpListener::bind("127.0.0.1:0").unwrap(), Log::default());
        let port = listener.local_addr().unwrap().port();
        let replica = Subject::start(kind, &format!("--replicaof 127.0.0.1 {port}"));
        // The second full sync goes back to the same offset. Only the count of the input shows it.
        for _ in 0..2 {
            let (mut link, mut offset) = (accept_replica(&listener, &replica, &mut log), 100);
            link.write(format!("+FULLRESYNC {X} {offset}\r\n$18\r\n").as_bytes());
            link.write(redoubt_rdb::empty_rdb());
            for line in [
                "SET k 1 PXAT 5",
                "PEXPIREAT k 4102444800000",
                "PEXPIREAT k 5",
                "PERSIST k",
                "DEL k",
            ] {
                let mut bytes = BytesMut::new();
                encode_command(&Vec::from_iter(line.split(' ').map(str::as_bytes)), &mut bytes);
                link.write(&bytes);
                offset += bytes.len();
                wait_until(|| replica.info("slave_repl_offset") == offset.to_string());
                log.run(&replica, "MULTI; GET k; MGET k; EXISTS k; DBSIZE; EXEC");
                let usage = replica.connect().call("MEMORY USAGE k SAMPLES 1");
                assert_eq!(usage.starts_with(':'), line != "DEL k", "{usage}");
                let fields = ["total_net_repl_input_bytes", "slave_read_repl_offset"];
                log.lines.extend(fields.map(|field| replica.info(field)));
            }
        }
        log.lines
    });
}

#[test]
fn a_restart_from_an_rdb_agrees() {
    let saved = |kind| {
        let server = Subject::start(kind, "");
        let mut replica = server.connect();
        replica.full_sync();
        server.connect().run("SELECT 4; RPUSH l a b");
        server.save()
    };
    let (real_rdb, model_rdb) = (saved(Kind::Real), saved(Kind::Model));
    assert_eq!(Dataset::from_rdb(&real_rdb), Dataset::from_rdb(&model_rdb));
    compare(|kind| {
        let (silent_master, mut log) = (TcpListener::bind("127.0.0.1:0").unwrap(), Log::default());
        let as_replica = format!(
            "--replicaof 127.0.0.1 {}",
            silent_master.local_addr().unwrap().port()
        );
        for rdb in [&real_rdb[..], &model_rdb, redoubt_rdb::empty_rdb()] {
            for args in ["", &as_replica] {
                let server = Subject::with_rdb(kind, args, Some(rdb));
                log.state("restarted", &server);
                log.run(&server, "SELECT 4; LRANGE l 0 -1");
            }
        }
        log.lines
    });
}

#[test]
fn the_limits_of_a_partial_sync_agree() {
    compare(|kind| {
        let server = Subject::start(kind, "--repl-backlog-size 16kb");
        let mut first = server.connect();
        let (replid, ..) = first.full_sync();
        server.connect().run("SET a 1; CLIENT KILL TYPE replica");
        let answer = |next_byte: usize| {
            let mut link = server.connect();
            link.send(&format!("PSYNC {replid} {next_byte}"));
            link.line().replace(&replid, "(replid)")
        };
        let mut log = Vec::from([0, 1, 50, 51, 52].map(answer));
        server
            .connect()
            .run(&vec![format!("SET a {}", "v".repeat(1000)); 100].join(";"));
        wait_until(|| server.info("repl_backlog_first_byte_offset") != "1");
        log.extend([51, 100_000].map(answer));
        log
    });
}

#[test]
fn pings_timeouts_and_requests_for_only_the_rdb_agree() {
    compare(|kind| {
        // The timeout counts whole seconds of the clock. With a timeout of 1, it can end before the first PING.
        let server = Subject::start(kind, "--repl-ping-replica-period 1 --repl-timeout 2");
        let mut reader = server.connect();
        let mut log = reader.run("REPLCONF capa eof; REPLCONF rdb-only 1");
        reader.send("PSYNC ? -1");
        log.extend([reader.line()[..11].to_owned(), reader.line()[..5].to_owned()]);
        while reader.fill() {}
        assert!(Dataset::from_rdb(&reader.input[..reader.input.len() - 40]).is_ok());

        let mut silent = server.connect();
        silent.full_sync();
        log.push(silent.reply());
        while silent.fill() {}
        log
    });
}

#[test]
fn a_loading_replica_refuses_the_same_commands() {
    const COMMANDS: &str = "PING; ECHO a; GET a; SELECT 1; WATCH a; MULTI; EXEC; ROLE; CONFIG GET dir; CLIENT ID; ACL USERS; MODULE LIST; \
        FUNCTION DUMP; EVAL_RO a 0; PUBLISH c m; PSYNC ? -1; REPLICAOF NO ONE; SAVE; RESET";
    compare(|kind| {
        let master = Subject::start(Kind::Real, "--rdbcompression no");
        let sets = (0..100).map(|key| format!("SET {key} {}", "v".repeat(1100)));
        master.connect().run(&Vec::from_iter(sets).join(";"));
        let replica = Subject::start(
            kind,
            "--key-load-delay 15000 --loading-process-events-interval-bytes 1024",
        );
        follow(&replica, master.port);
        wait_until(|| replica.info("loading") == "1");
        let (mut log, mut client) = (Log::default(), replica.connect());
        let is_refused = |line: &str| format!("{line}: {}", client.call(line).starts_with("-LOADING"));
        log.lines.extend(COMMANDS.split(';').map(is_refused));
        log.lines.extend(
            ["loading", "master_link_status", "master_sync_in_progress"].map(|field| replica.info(field)),
        );
        log.synced("loaded", &master, &replica);
        log.lines
    });
}
