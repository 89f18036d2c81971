//! Tests both ways of comparing two RDB files, with the files of real servers.

use super::super::content::{self, difference};
use super::*;
use redoubt_test_server::commands::{replies, tested_servers};
use redoubt_test_server::{REDIS_SERVER, ServerProcess};
use std::path::PathBuf;

/// For each key: the commands that create it, and a command that changes it. A server skips the types that it lacks.
const TYPES: [(&str, &str, &str); 14] = [
    ("string", "SET string abc", "SETRANGE string 1 x"),
    ("list", "RPUSH list a b c", "LSET list 1 x"),
    ("set", "SADD set a b c", "SADD set x"),
    ("ints", "SADD ints 1 2 3", "SREM ints 2"),
    ("zset", "ZADD zset 1 a 2 b", "ZINCRBY zset 0.5 a"),
    ("hash", "HSET hash f v g w", "HSET hash g x"),
    (
        "stream",
        "XADD stream 1-1 f v;XADD stream 2-1 f v;XGROUP CREATE stream g 0",
        "XDEL stream 1-1",
    ),
    ("hll", "PFADD hll a b c", "PFADD hll x"),
    (
        "fields",
        "HSET fields f v g w;HPEXPIREAT fields 9999999999999 FIELDS 1 f",
        "HINCRBY fields n 1",
    ),
    (
        "vectors",
        "VADD vectors VALUES 2 1 0 a;VADD vectors VALUES 2 0 1 b;VADD vectors VALUES 2 1 1 c",
        "VREM vectors b",
    ),
    ("array", "ARSET array 0 a b c", "ARSET array 1 x"),
    ("ttl", "SET ttl v PXAT 9999999999999", "PERSIST ttl"),
    ("gone", "SELECT 3;SET gone v", "SELECT 3;DEL gone"),
    ("extra", "PING", "SET extra v"),
];
/// A time that no test reaches.
const FAR_MS: u64 = 8_000_000_000_000;
/// The number of keys that expire one after another, and the time between them.
const EXPIRING: u64 = 20;
const STEP_MS: u64 = 15;
const LIBRARY: &str =
    r##"FUNCTION LOAD REPLACE "#!lua name=l\nredis.register_function('f', function() return 1 end)""##;

struct Files {
    config: ScratchConfig,
    dir: tempfile::TempDir,
}

impl Files {
    fn new(program: &str) -> Files {
        let dir = tempfile::tempdir().unwrap();
        let config = ScratchConfig {
            server: program.into(),
            modules: Vec::new(),
            dir: dir.path().to_owned(),
        };
        Files { config, dir }
    }

    /// Runs `commands`, which semicolons separate, and saves the dataset. Returns `None` if the server refuses a command.
    fn save(&self, server: &ServerProcess, commands: &str, name: &str) -> Option<PathBuf> {
        let text = replies(
            server,
            &format!("{}\r\nSAVE\r\nCONFIG GET dir\r\n", commands.replace(';', "\r\n")),
        );
        let (text, path) = (String::from_utf8_lossy(&text), self.dir.path().join(name));
        let dir = text.lines().find(|line| line.starts_with('/')).unwrap();
        std::fs::copy(Path::new(dir).join("dump.rdb"), &path).unwrap();
        (!text.contains("-ERR")).then_some(path)
    }

    /// Returns the findings of the parser and of a scratch server.
    async fn compare(&self, ours: &Path, theirs: &Path) -> [Option<String>; 2] {
        let env = Env::real();
        let read = async |path: &Path| content::read(&env, path.to_owned()).await.unwrap();
        let by_server = difference_by_server(&env, &self.config, ours, theirs).await;
        [
            difference(&read(ours).await, &read(theirs).await),
            by_server.unwrap(),
        ]
    }
}

async fn assert_finds_each_difference(program: &str, server: &ServerProcess) {
    let files = Files::new(program);
    for (key, create, change) in TYPES {
        let Some(ours) = files.save(server, create, "ours") else {
            continue;
        };
        let theirs = files.save(server, change, "theirs").unwrap();
        for found in files.compare(&ours, &theirs).await {
            let found = found.unwrap_or_else(|| panic!("{program}: {change} is missed"));
            assert!(
                found.starts_with(&format!("key \"{key}\"")) && found.matches("key \"").count() == 1,
                "{program}: {found}"
            );
        }
    }
    let ours = files.save(server, LIBRARY, "ours").unwrap();
    let theirs = files
        .save(server, &LIBRARY.replace("return 1", "return 2"), "theirs")
        .unwrap();
    let differs = Some("its function libraries differ".to_owned());
    assert_eq!(files.compare(&ours, &theirs).await, [differs.clone(), differs]);
}

#[tokio::test]
async fn h19_both_comparisons_find_a_difference_in_a_value_of_each_type() {
    assert_finds_each_difference(REDIS_SERVER, &ServerProcess::start(REDIS_SERVER, &[""; 0], None)).await;
}

#[test]
fn catches_unknown_types_that_are_not_compared() {
    planted::assert_catches(
        "h19_both_comparisons_find_a_difference_in_a_value_of_each_type",
        "h19_unknown_types_are_not_compared",
    );
}

#[tokio::test]
async fn h19_both_comparisons_find_a_difference_in_each_servers_newest_types() {
    let newest = ["redis-8.8.0", "valkey-9.1.2"];
    for (program, server) in
        tested_servers().filter(|(program, _)| newest.iter().any(|name| program.contains(name)))
    {
        assert_finds_each_difference(&program, &server).await;
    }
}

#[tokio::test]
async fn both_comparisons_accept_equal_data_of_each_server() {
    for (program, server) in tested_servers() {
        let (files, other) = (
            Files::new(&program),
            ServerProcess::start(&program, &[""; 0], None),
        );
        let data = Vec::from_iter(TYPES.iter().map(|(_, create, _)| *create)).join(";SELECT 0;");
        let tuned = "CONFIG SET hash-max-listpack-entries 0 zset-max-listpack-entries 0 set-max-intset-entries 0 hll-sparse-max-bytes 0 rdbcompression no";
        let keys = String::from_iter((0..EXPIRING).map(|n| format!("PFADD soon:{n} a;HSET soon {n} v;")));
        let times = String::from_iter((0..EXPIRING).map(|n| {
            let at = FAR_MS + n * STEP_MS;
            format!("PEXPIREAT soon:{n} {at};HPEXPIREAT soon {at} FIELDS 1 {n};")
        }));
        // A count changes the bytes of a HyperLogLog.
        let counts = String::from_iter((0..EXPIRING).map(|n| format!("PFCOUNT soon:{n};")));
        files.save(
            &server,
            &format!("CONFIG SET rdbcompression no;{data};{keys}{times}{LIBRARY}"),
            "ours",
        );
        files.save(
            &other,
            &format!("{tuned};{data};{keys}{times}{counts}{LIBRARY}"),
            "theirs",
        );
        let [ours, theirs] = ["ours", "theirs"].map(|name| files.dir.path().join(name));
        assert_eq!(files.compare(&ours, &theirs).await, [None, None], "{program}");

        // Some keys and fields now expire before the comparison, and some between its steps.
        let first = Env::real().wall().ms() - 2 * STEP_MS;
        for path in [&ours, &theirs] {
            shift_times(path, first);
        }
        let found = difference_by_server(&Env::real(), &files.config, &ours, &theirs).await;
        assert_eq!(found.unwrap(), None, "{program}");
    }
}

/// Moves the expiry times from [`FAR_MS`] on to `first` and later, and removes the file's checksum.
#[expect(clippy::disallowed_methods, reason = "a test edits a file")]
fn shift_times(path: &Path, first: u64) {
    let mut rdb = std::fs::read(path).unwrap();
    let checksum = rdb.len() - 8;
    for at in 0..checksum - 8 {
        let time = u64::from_le_bytes(rdb[at..at + 8].try_into().unwrap());
        if (FAR_MS..FAR_MS + EXPIRING * STEP_MS).contains(&time) {
            rdb[at..at + 8].copy_from_slice(&(time - FAR_MS + first).to_le_bytes());
        }
    }
    rdb[checksum..].fill(0);
    std::fs::write(path, rdb).unwrap();
}
