use super::*;
use redoubt_env::files::write_private;
use redoubt_test_server::commands::{replies, tested_servers};
use redoubt_test_server::{REDIS_SERVER, ServerProcess};
use std::sync::Mutex;

/// The commands after which Redis 8.8 saves a stream that it can't load.
const BAD_STREAM: &str = "XADD KEY 1-0 a b;XADD KEY 2-0 a b;XDEL KEY 2-0;XTRIM KEY MINID 2-0";

/// Returns a checker's output. `error` follows the line that announces an error.
fn report(before: &str, error: &str) -> String {
    format!(
        "[offset 0] Checking RDB file dump.rdb\n{before}--- RDB ERROR DETECTED ---\n{error}[info] 0 expires\n"
    )
}

#[test]
fn only_an_error_in_a_value_names_a_key() {
    let value = "[offset 828] Internal error in RDB reading offset 0, function at rdb.c:3347 -> Stream listpack bad entry count\n\
                 [additional info] While doing: read-object-value\n[additional info] Reading key 'it's RDB looks OK'\n\
                 [additional info] Reading type 27 (stream-v5)\n[info] 13 keys read\n";
    let databases = "[offset 149] Selecting DB ID 0\n[offset 763] Selecting DB ID 3\n";
    let refused = RefusedKey {
        key: KeyName::new(Db::new(3), b"it's RDB looks OK"),
        why: "Stream listpack bad entry count".to_owned(),
        number: 13,
    };
    assert_eq!(read_report(&report(databases, value)), Ok(Some(refused)));
    assert_eq!(
        read_report("[offset 770] \\o/ RDB looks OK! \\o/\n[info] 12 keys read\n"),
        Ok(None)
    );

    let newer = "[offset 9] Can't handle RDB format version 14\n[additional info] While doing: start\n[info] 0 keys read\n";
    let foreign = format!("[offset 9] Foreign RDB version 14 detected\n{databases}");
    for (output, why) in [
        (report("", newer), "(Can't handle RDB format version 14)"),
        (report(&foreign, value), "set --redis-server"),
        (databases.to_owned(), "without a result"),
        (String::new(), "without a result"),
    ] {
        let found = read_report(&output).unwrap_err();
        assert!(found.contains(why), "{found}");
    }
}

/// A server's saved dataset.
struct Saved {
    rdb: PathBuf,
    dir: tempfile::TempDir,
}

impl Saved {
    /// Semicolons separate the `commands`. A server may lack some of them.
    fn after(server: &ServerProcess, commands: &str) -> Self {
        replies(server, &format!("{}\r\nSAVE\r\n", commands.replace(';', "\r\n")));
        let dir = tempfile::tempdir().unwrap();
        let rdb = dir.path().join("saved.rdb");
        write_private(&**Env::real().files(), &rdb, &server.rdb()).unwrap();
        Saved { rdb, dir }
    }

    fn config(&self, program: &str) -> ScratchConfig {
        ScratchConfig {
            server: program.into(),
            modules: Vec::new(),
            dir: self.dir.path().to_owned(),
        }
    }

    /// Returns the warnings, or the refusal.
    async fn check(&self, program: &str) -> Result<Vec<String>, String> {
        let warnings = Mutex::new(Vec::new());
        let warn = |text: String| warnings.lock().unwrap().push(text);
        let checked = check_loads(&Env::real(), &self.config(program), &self.rdb, &warn).await;
        checked.map_err(|refused| refused.to_string())?;
        Ok(warnings.into_inner().unwrap())
    }
}

fn redis_8_8() -> (String, ServerProcess) {
    let is_wanted = |(program, _): &(String, ServerProcess)| program.contains("redis-8.8.0");
    tested_servers().find(is_wanted).unwrap()
}

/// The programs of several servers are scripts that set the search path for libraries.
#[tokio::test]
async fn each_server_checks_its_own_file() {
    let commands = "SET s v EX 1000;HSET h a 1 b 2;HEXPIRE h 1000 FIELDS 1 a;VADD v VALUES 2 1 2 e;XADD x * a b;XGROUP CREATE x g 0;\
                    FUNCTION LOAD \"#!lua name=l\\nredis.register_function('f', function() return 1 end)\"";
    for (program, server) in tested_servers() {
        let checked = Saved::after(&server, commands).check(&program).await;
        assert_eq!(checked, Ok(Vec::new()), "{program}");
    }
}

#[tokio::test]
async fn h19_a_refused_key_is_named_and_can_be_cut_out() {
    let (program, server) = redis_8_8();
    let [first, second] = ["\"a\\x00b\"", "other"].map(|key| BAD_STREAM.replace("KEY", key));
    let saved = Saved::after(
        &server,
        &format!("SET k v;SELECT 3;{first};SELECT 4;{second};SELECT 5;SET k v"),
    );
    let refusal = saved.check(&program).await.unwrap_err();
    assert!(refusal.contains(r#"key "a\0b" of database 3"#), "{refusal}");

    let env = Env::real();
    let loader = Loader::find(&env, &saved.config(&program)).await.unwrap();
    let cut = loader.cut_refused_keys(&saved.rdb).await.unwrap();
    assert_eq!(cut.keys.len(), 2);
    assert_eq!(cut.lines()[1], "lost: key \"other\" of database 4");
    let loaded = Scratch::load(&env, &saved.config(&program), Some(&saved.rdb)).await;
    assert_eq!(loaded.unwrap().server.keys().await.unwrap(), 2);
}

#[tokio::test]
async fn a_checker_that_is_stricter_or_older_or_missing_only_warns() {
    let (program, server) = redis_8_8();
    // Redis 7.0 encodes the length of this element in a way that the checker of Redis 8.8 refuses.
    let old = ServerProcess::start(REDIS_SERVER, &[""; 0], None);
    let strict = Saved::after(&old, &format!("RPUSH l {} a", "y".repeat(16_378)));
    let newer = Saved::after(&server, &BAD_STREAM.replace("KEY", "s"));
    for (saved, program, why) in [
        (&strict, &*program, "\"l\" of database 0, which a server loads"),
        (&newer, REDIS_SERVER, "RDB format version"),
        (&newer, "/no/such/server", "can't be started"),
    ] {
        let warnings = saved.check(program).await.unwrap();
        assert!(warnings.len() == 1 && warnings[0].contains(why), "{warnings:?}");
    }
}
