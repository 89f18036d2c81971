//! Compares replies, and the replication stream that the commands produce.

use super::*;
use crate::Dataset;

/// A time in the year 2100.
const LATE: &str = "4102444800000";

/// Runs `scenario` on a server with one replica, and appends the stream to the transcript. Also checks that applying the stream to the
/// server's first RDB gives the data of its last RDB.
pub(super) fn with_stream(kind: Kind, args: &str, scenario: impl Fn(&Subject) -> Transcript) -> Transcript {
    let server = Subject::start(kind, &format!("--repl-diskless-sync no {args}"));
    let mut replica = server.connect();
    let (_, start, rdb) = replica.full_sync();
    let mut transcript = scenario(&server);
    let end: usize = server.info("master_repl_offset").parse().unwrap();
    let stream = replica.take(end - start);
    let (mut replayed, mut db) = Dataset::from_rdb(&rdb).unwrap();
    replayed.apply_stream(&mut db, &stream).unwrap();
    assert_eq!(
        replayed.difference(&Dataset::from_rdb(&server.save()).unwrap().0),
        None
    );
    // Mask the times that the server has computed from its clock.
    let now = Env::real().wall().ms();
    let is_time = |line: &str| line.parse().is_ok_and(|ms: u64| ms.abs_diff(now) < 1_000_000);
    let stream = String::from_utf8_lossy(&stream);
    transcript.extend(
        stream
            .split("\r\n")
            .map(|line| if is_time(line) { "(time)" } else { line }.to_owned()),
    );
    transcript.push(format!("offsets {start} to {end}"));
    transcript
}

#[test]
fn fixed_commands_agree() {
    let script = format!(
        "PING; ping a; PING a b; ECHO x; NOPE a b; NOPE; GET; CLIENT; CLIENT NOPE; CLIENT ID x; SELECT 16; SELECT x; \
         SET a 1 EX 100; set a 2 px 100000 nx; set b 2 px 100000 nx; SET a 1 EX 0; SET a 1 EX x; SET a 1 NX XX; SET a 1 PX; \
         SET a 9223372036854775807; INCR a; SET a 01; INCR a; pexpire a 100000; PERSIST a; PTTL a; PTTL z; pexpire a -1; \
         SET c 1 PXAT {LATE}; INCR c; APPEND c x; PEXPIRETIME c; RENAME c d; PEXPIRETIME d; RENAME d d; RENAME c d; \
         MGET d z b; MEMORY USAGE z; MEMORY USAGE z SAMPLES 1; MEMORY USAGE z SAMPLES -1; MEMORY USAGE z x; READONLY; READWRITE; \
         SETRANGE r 0 ''; EXISTS r; SETRANGE r 2 ab; SETRANGE r 1 x; SETRANGE r 9 ''; SETRANGE r -1 x; GET r; \
         RPUSH l a b c; LPOP l 0; LPOP l -1; LPOP l x; LPOP l 1 2; LPOP z 1; LINDEX l x; LINDEX z x; LRANGE z x 1; blpop z l 0; \
         BLPOP z 0.01; BLPOP z -1; BLPOP z x; BLPOP d 1; HSET h a 1 b; HSET h a 1 b 2 a 3; HGETALL h; HDEL h a b c; \
         EXEC; DISCARD; MULTI; MULTI; WATCH a; SET a 1; EXEC; MULTI; NOPE; EXEC; MULTI; SAVE; EXEC; MULTI; EXEC x; MULTI; EXEC; \
         MULTI; SET a 1; SELECT 2; SET a 2; LPOP a; BLPOP z 0; PUBLISH c m; EXEC; MULTI; SELECT 3; SET a 1; SET b 1; EXEC; \
         FLUSHDB; FLUSHDB; FLUSHALL x; flushall async; CLIENT SETNAME n; CLIENT GETNAME; RESET; CLIENT GETNAME; \
         CLIENT KILL TYPE marker; CLIENT NO-EVICT on; AUTH a; AUTH a b; AUTH default b; HELLO 4; MODULE LIST; FUNCTION LIST; \
         FUNCTION DUMP; SCRIPT KILL; FUNCTION KILL; ACL SETUSER a on ~* +@all; ACL SETUSER b reset &*; ACL SETUSER a off odd; ACL GETUSER a; ACL GETUSER c; \
         ACL LIST; ACL USERS; CLIENT KILL USER a; CLIENT KILL USER c; AUTH a b; ACL DELUSER a b c; INFO reset redoubt; CONFIG SET a b; CONFIG GET nope; \
         CONFIG SET repl-backlog-size 2mb; CONFIG GET repl-backlog-size; CONFIG GET client-output-buffer-limit; \
         REPLCONF a b; REPLCONF a; REPLICAOF NO ONE; REPLICAOF 127.0.0.1 x; \
         CONFIG SET min-replicas-to-write 2; SET a 1; GET a; MULTI; SET a 1; EXEC; CONFIG SET min-replicas-to-write 1; SET a 1; \
         CONFIG SET requirepass p; RESET; GET a; AUTH q; AUTH p; CONFIG SET requirepass ''; UNSUBSCRIBE; QUIT"
    );
    compare(|kind| with_stream(kind, "", |server| server.connect().run(&script)));
}

#[test]
fn the_rights_of_users_agree() {
    let script = "ACL WHOAMI; ACL SETUSER a on %RW~* ~app:* +@all; ACL GETUSER a; ACL SETUSER b ~* ~app:*; ACL USERS; AUTH keyless secret; \
                  ACL WHOAMI; PING; GET a; SET a 1";
    compare(|kind| {
        Subject::start(kind, "--user keyless on >secret +@all")
            .connect()
            .run(script)
    });
}

#[test]
fn random_commands_agree() {
    const TEMPLATES: &str = "GET k; SET k v; set k v nx; SET k v XX; SET k v PXAT t; INCR k; APPEND k v; STRLEN k; DEL k k; EXISTS k k; \
        RPUSH k v v; rpush k v; LPOP k; LPOP k n; LLEN k; LINDEX k n; LRANGE k n n; HSET k k v; HGET k k; HDEL k k k; RENAME k k; \
        PEXPIREAT k t; PERSIST k; PEXPIRETIME k; DBSIZE; MGET k k; SELECT n; PUBLISH k v; MULTI; EXEC; EXEC; EXEC; DISCARD; WATCH k k; UNWATCH; GET";
    let large = "xy".repeat(40_000);
    let values = [
        "1",
        "-7",
        "4000",
        "-70000",
        "9000000000",
        "v",
        "''",
        &large[..90],
        &large[..5000],
        "2",
        "3",
        &large,
    ];
    for seed in 1..=4_u64 {
        compare(|kind| {
            with_stream(kind, "", |server| {
                let (mut state, mut clients) = (seed, [server.connect(), server.connect()]);
                let mut pick = |count: usize| {
                    state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    (state >> 33) as usize % count
                };
                // Turn active expiry off. A key whose expiry time has passed is then deleted only when a command touches the key.
                let mut transcript = clients[0].run("DEBUG SET-ACTIVE-EXPIRE 0");
                let templates: Vec<&str> = TEMPLATES.split("; ").collect();
                for _ in 0..2500 {
                    let words = templates[pick(templates.len())]
                        .split(' ')
                        .map(|word| match word {
                            "k" => ["a", "b", "c", "d", "e"][pick(5)],
                            "v" => values[pick(values.len())],
                            "n" => ["0", "1", "2", "-1", "-3"][pick(5)],
                            "t" => ["1", LATE][pick(2)],
                            word => word,
                        });
                    let line = words.collect::<Vec<_>>().join(" ");
                    transcript.extend(clients[pick(2)].run(&line));
                }
                transcript
            })
        });
    }
}

#[test]
fn waiting_clients_and_subscribers_agree() {
    compare(|kind| {
        with_stream(kind, "", |server| {
            let [mut main, mut first, mut second] = [(); 3].map(|()| server.connect());
            let wait_for_blocked = |count| wait_until(|| server.info("blocked_clients") == count);
            first.send("BLPOP a b 0");
            first.send("INCR after");
            wait_for_blocked("1");
            second.send("BLPOP b 0");
            wait_for_blocked("2");
            let mut log = main.run("MULTI; RPUSH b 1; RPUSH b 2 3; EXEC");
            log.extend([first.reply(), first.reply(), second.reply()]);

            log.extend(first.run("SUBSCRIBE c; GET a; PING"));
            log.extend(main.run("PUBLISH c m; SET e 1 PX 50"));
            log.push(first.reply());
            wait_until(|| main.call("DBSIZE") == ":2\r\n");

            log.extend(main.run("MULTI; SET p 1 PXAT 1; CLIENT PAUSE 60000 WRITE; EXEC"));
            second.send("INCR after");
            wait_for_blocked("1");
            sleep_ms(150);
            log.extend(main.run("GET after; GET p; DBSIZE; DEBUG SET-ACTIVE-EXPIRE 0; CLIENT UNPAUSE"));
            log.push(second.reply());
            log.extend(main.run("GET p; CLIENT PAUSE 50 WRITE; INCR after; CLIENT KILL TYPE pubsub"));
            log.push(first.reply());
            second.write(b"PING inline\r\n*1\r\n$x\r\n");
            log.extend([second.reply(), second.reply(), second.reply()]);
            log
        })
    });
}

#[test]
fn unblocked_clients_agree() {
    compare(|kind| {
        let server = Subject::start(kind, "");
        let [mut main, mut worker] = [(); 2].map(|()| server.connect());
        let id = worker.call("CLIENT ID")[1..].trim().to_owned();
        let wait_for_blocked = || wait_until(|| server.info("blocked_clients") == "1");
        let mut log = main.run(
            "CLIENT UNBLOCK 0; CLIENT UNBLOCK 0 ERROR; CLIENT UNBLOCK x; CLIENT UNBLOCK 0 x; CLIENT UNBLOCK 0 ERROR x; CLIENT UNBLOCK",
        );
        log.push(main.call(&format!("CLIENT UNBLOCK {id} ERROR")));
        for reason in ["", "timeout", "ERROR"] {
            worker.send("BLPOP a 0");
            worker.send("INCR after");
            wait_for_blocked();
            log.push(main.call(&format!("CLIENT UNBLOCK {id} {reason}")));
            log.extend([worker.reply(), worker.reply()]);
        }
        log.extend(main.run("CLIENT PAUSE 60000 WRITE"));
        worker.send("INCR after");
        wait_for_blocked();
        log.extend([main.call(&format!("CLIENT UNBLOCK {id} ERROR")), worker.reply()]);
        log.extend(main.run("GET after; CLIENT UNPAUSE"));
        log.push(worker.reply());
        log
    });
}

#[test]
fn an_element_is_lost_if_a_half_close_races_its_push() {
    for kind in [Kind::Real, Kind::Model] {
        let server = Subject::start(kind, "");
        let [mut slow, mut producer, mut worker] = [(); 3].map(|()| server.connect());
        worker.send("BLPOP jobs 0");
        wait_until(|| server.info("blocked_clients") == "1");
        // The push and the half-close both arrive while the script runs. A stalled server can't say that it has begun the script.
        slow.send("EVAL SPIN 2 a b 1000 '' x");
        sleep_ms(100);
        producer.send("RPUSH jobs 1");
        worker.socket.shutdown(std::net::Shutdown::Write).unwrap();
        let replies = [producer.reply(), worker.reply(), producer.call("LLEN jobs")];
        assert_eq!(replies, [":1\r\n", "(closed)", ":0\r\n"], "{kind:?}");
    }
}

#[test]
fn the_command_table_agrees_in_what_redoubt_reads() {
    const FLAGS: &str =
        "write readonly admin pubsub noscript blocking movablekeys may_replicate no_auth no_multi allow_busy";
    let table = |kind| {
        let bus_port = redoubt_env::ports::free_port();
        let server = Subject::start(kind, &format!("--cluster-enabled yes --cluster-port {bus_port}"));
        let mut client = server.connect();
        client.send("COMMAND");
        let mut entries = client.frame().unwrap().0.as_array().unwrap().to_vec();
        let mut lines = Vec::new();
        while let Some(Value::Array(fields)) = entries.pop() {
            entries.extend_from_slice(fields[9].as_array().unwrap());
            let has = |flag: &&str| {
                fields[2]
                    .as_array()
                    .unwrap()
                    .iter()
                    .any(|own| own.as_str() == Some(flag))
            };
            let flags: Vec<&str> = FLAGS.split(' ').filter(has).collect();
            let specification = fields[8]
                .as_array()
                .unwrap()
                .first()
                .filter(|_| has(&"movablekeys"));
            let keys = specification.map(|it| ["begin_search", "find_keys"].map(|step| it.field(step)));
            lines.push(format!(
                "{:?} {flags:?} {:?} {keys:?}",
                &fields[..2],
                &fields[3..6]
            ));
        }
        lines
    };
    let (real, mut differing) = (table(Kind::Real), table(Kind::Model));
    differing.retain(|line| !real.contains(line));
    // Only the model has this module's command.
    assert!(
        matches!(&differing[..], [line] if line.contains("slow.rpush")),
        "{differing:?}"
    );
}

#[test]
fn a_stream_must_end_between_transactions() {
    let stream = b"*1\r\n$5\r\nMULTI\r\n*3\r\n$5\r\nRPUSH\r\n$1\r\nl\r\n$1\r\nv\r\n*1\r\n$4\r\nEXEC\r\n";
    let empty = Dataset::from_rdb(redoubt_rdb::empty_rdb()).unwrap().0;
    let mut data = empty.clone();
    for end in 1..stream.len() {
        assert!(data.apply_stream(&mut 3, &stream[..end]).is_err(), "{end}");
    }
    assert_eq!(data, Dataset::default());
    data.apply_stream(&mut 3, stream).unwrap();
    assert_eq!(data.list(3, b"l"), ["v"]);
    let difference = data.difference(&empty).unwrap();
    assert_eq!(
        difference,
        "key l of database 3 is a list of 1 here, and missing there"
    );
}

#[test]
fn resp3_and_invalidations_agree() {
    compare(|kind| {
        let server = Subject::start(kind, "");
        let [mut cache, mut writer] = [(); 2].map(|()| server.connect());
        let mut log = vec![
            cache.call("HELLO 3")[..4].to_owned(),
            cache.call("INFO replication")[..1].to_owned(),
        ];
        log.extend(
            cache.run("CLIENT TRACKING ON; GET a; BLPOP z 0.01; CONFIG GET databases; SUBSCRIBE c; PING"),
        );
        log.extend(writer.run("SET b 1; SET a 1; SET a 2; PUBLISH c m"));
        log.extend([cache.reply(), cache.reply(), cache.call("GET a")]);
        log.extend(writer.run("FLUSHDB; SET a 3"));
        log.push(cache.reply());
        log.extend(cache.run("GET b; RESET; GET b"));
        log
    });
}
