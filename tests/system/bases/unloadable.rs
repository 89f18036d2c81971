//! Redis 8.8 can save a stream that it does not load. Such a file never becomes a base or an export, and a journal that has such a base
//! returns to service.

use redoubt_tests::{
    DevCluster, NodeSet, Options, Server, assert_contains, ensure, eventually, exec, query, redoubt,
    run_commands, stock_server, succeeded, summary, try_connect, try_query,
};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(90);
const SERVER: &str = "redis-8.8.0";
/// The stream has a group with a pending entry.
const BAD_STREAM: &str = "XADD s 1-0 a b|XADD s 2-0 a b|XGROUP CREATE s g 0|XREADGROUP GROUP g c COUNT 1 STREAMS s >|XDEL s 2-0|\
                          XTRIM s MINID 2-0";
const KEY: &str = "can't load the key \"s\" of database 0";

/// A cluster whose server program is a script. While the file `no-checker` exists, the script keeps the checker from running.
struct Lab {
    cluster: DevCluster,
    dir: tempfile::TempDir,
}

impl Lab {
    async fn start(options: Options) -> Lab {
        let dir = tempfile::tempdir().unwrap();
        let (program, switch) = (dir.path().join("server"), dir.path().join("no-checker"));
        let script = format!(
            "#!/bin/sh\ncase \"$*\" in *--set-proc-title*) [ -e '{}' ] && exit 1;; esac\nexec '{}' \"$@\"\n",
            switch.display(),
            stock_server(SERVER).display()
        );
        std::fs::write(&program, script).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        let cluster = DevCluster::start(options.replicas(0).server(program)).await;
        Lab { cluster, dir }
    }

    async fn write(&self, commands: &str) {
        run_commands(&mut self.cluster.connect("proxy-1").await, commands).await;
    }

    /// Makes a base that does not load, as a release without the check did. One write follows that base.
    async fn commit_bad_base(&self) {
        let switch = self.dir.path().join("no-checker");
        std::fs::write(&switch, "").unwrap();
        self.write(BAD_STREAM).await;
        self.cluster.compact().await;
        std::fs::remove_file(switch).unwrap();
        self.write("SET after 1").await;
    }

    /// Returns the exit code, all output, and the path of the file.
    async fn export(&self, name: &str, flags: &[&str]) -> (i32, String, PathBuf) {
        let (file, server) = (self.dir.path().join(name), stock_server(SERVER));
        let (path, server) = (file.display().to_string(), server.display().to_string());
        let args = [&["export", &path, "--redis-server", &server][..], flags].concat();
        let (code, out, err) = self.cluster.admin(&args).await;
        (code, out + &err, file)
    }

    /// Returns the verdict once it has all `parts`.
    async fn wait_for_verdict(&self, parts: &[&str]) -> String {
        eventually("the verdict", SOON, || async {
            let (_, verdict, _) = self.cluster.admin(&["health"]).await;
            ensure(parts.iter().all(|part| verdict.contains(part)), verdict.clone()).map(|()| verdict)
        })
        .await
    }

    async fn wait_until_well(&self) {
        eventually("a journal that is well", SOON, || async {
            let (code, out, err) = self.cluster.admin(&["health", "--standbys", "0"]).await;
            ensure(code == 0, out + &err)
        })
        .await;
    }

    /// Waits until a cell serves the write after the base.
    async fn wait_for_service(&self) {
        eventually("the last write", SOON, || async {
            let mut client = try_connect(self.cluster.port("proxy-1"))
                .await
                .map_err(|e| e.to_string())?;
            let value: Result<Option<u64>, _> = try_query(&mut client, ("GET", "after")).await;
            ensure(matches!(value, Ok(Some(1))), format!("{value:?}"))
        })
        .await;
    }

    /// Runs the script that `remedy` quotes, and checks that the stream keeps its group.
    async fn mend(&self, remedy: &str) {
        let (_, script) = remedy.split_once("`EVAL \"").unwrap();
        let (script, _) = script.split_once("\" 1 KEY`").unwrap();
        let mut client = self.cluster.connect("proxy-1").await;
        exec(&mut client, ("EVAL", script, 1, "s")).await;
        assert_eq!(query::<u64>(&mut client, ("XACK", "s", "g", "1-0")).await, 1);
    }

    /// The leader repeats a failed compaction by itself, so an attempt from before the remedy may still end.
    async fn wait_for_new_base(&self) {
        eventually("a new base", SOON, || async {
            self.write("INCR attempts").await;
            let (code, out, err) = self.cluster.admin(&["compact", "--timeout", "60s"]).await;
            ensure(code == 0, out + &err)
        })
        .await;
    }
}

#[tokio::test]
async fn h19_a_file_that_does_not_load_becomes_no_base_and_no_export() {
    let lab = Lab::start(Options::default().cells(2)).await;
    lab.write("SET before 1").await;
    lab.cluster.compact().await;
    let base = lab.cluster.describe(SOON).await.base;
    lab.write(BAD_STREAM).await;

    let (code, _, refusal) = lab.cluster.admin(&["compact", "--timeout", "60s"]).await;
    assert!(code == 1 && refusal.contains(KEY), "{refusal}");
    let verdict = lab.wait_for_verdict(&[KEY, "EVAL"]).await;
    assert_eq!(lab.cluster.describe(SOON).await.base, base);
    let (code, text, file) = lab.export("refused.rdb", &[]).await;
    assert!(code == 1 && !file.exists(), "{text}");
    assert_contains(&text, &[KEY, "EVAL", "--skip-failed-commands"]);
    let (code, text, file) = lab.export("cut.rdb", &["--skip-failed-commands"]).await;
    assert!(code == 0 && text.contains("lost: key \"s\""), "{text}");
    assert_eq!(summary(&file).keys, 1);

    lab.mend(&verdict).await;
    let (code, text, file) = lab.export("mended.rdb", &[]).await;
    assert!(code == 0 && !text.contains("not certain"), "{text}");
    assert_eq!(summary(&file).keys, 2);
    lab.wait_for_new_base().await;
    lab.wait_until_well().await;
}

#[tokio::test]
async fn h19_servers_start_from_an_earlier_base_if_the_newest_does_not_load() {
    let lab = Lab::start(Options::default().cells(2)).await;
    lab.write("SET before 1").await;
    lab.cluster.compact().await;
    let earlier = lab.cluster.describe(SOON).await.base.unwrap().at();
    lab.commit_bad_base().await;
    eventually("the warning", SOON, || {
        let logs = lab.cluster.log("replay-1") + &lab.cluster.log("replay-2");
        std::future::ready(ensure(logs.contains("not certain that a server loads"), "none"))
    })
    .await;

    lab.cluster.kill_all(&["master-1", "master-2"]).await;
    lab.wait_for_service().await;
    let start = format!("full syncs start at offset {earlier},");
    lab.mend(&lab.wait_for_verdict(&[KEY, &start]).await).await;
    // The export and the compaction meet the base too.
    let (code, text, file) = lab.export("all.rdb", &[]).await;
    assert_eq!(code, 0, "{text}");
    assert_eq!(summary(&file).keys, 3);
    lab.wait_for_new_base().await;
    lab.wait_until_well().await;
}

#[tokio::test]
async fn h19_without_an_earlier_base_only_consent_loses_the_key() {
    let options = Options::default().flags("journal", "--editlog-bytes=64KiB --retain-seconds=0");
    let lab = Lab::start(options).await;
    let mut client = lab.cluster.connect("proxy-1").await;
    for _ in 0..10 {
        exec(&mut client, ("SET", "filler", "x".repeat(32 << 10))).await;
    }
    lab.commit_bad_base().await;
    eventually("a trim on each node", SOON, || async {
        let listed = lab.cluster.journal().bases().await;
        ensure(
            listed.is_ok_and(|(bases, beginning)| bases.len() == 1 && beginning.get() > 0),
            "not yet",
        )
    })
    .await;

    lab.cluster.kill_all(&["master-1"]).await;
    lab.wait_for_verdict(&[KEY, "no earlier base", "--skip-failed-commands"])
        .await;
    let (code, text, _) = lab.export("refused.rdb", &[]).await;
    assert!(code == 1 && text.contains(KEY), "{text}");
    let text = succeeded(lab.cluster.admin(&["compact", "--skip-failed-commands"]).await);
    assert_contains(&text, &["lost: key \"s\" of database 0"]);
    lab.wait_for_service().await;
    let mut client = lab.cluster.connect("proxy-1").await;
    assert_eq!(query::<u64>(&mut client, "DBSIZE").await, 2);
    lab.wait_until_well().await;
}

#[tokio::test]
async fn a_server_whose_dataset_does_not_load_is_not_adopted() {
    let (nodes, program, dir) = (
        NodeSet::start("").await,
        stock_server(SERVER),
        tempfile::tempdir().unwrap(),
    );
    let server = Server::start_program(&program, &["--repl-diskless-sync-delay", "0"]).await;
    run_commands(&mut server.connect().await, BAD_STREAM).await;
    let line = format!(
        "adopt {} --yes --endpoints {} --dir {} --redis-server {}",
        server.address(),
        nodes.endpoints(),
        dir.path().display(),
        program.display()
    );
    let (code, _, err) = redoubt(&Vec::from_iter(line.split(' '))).await;
    assert!(code == 1 && err.contains(KEY), "{err}");
    assert_eq!(nodes.client("default").describe(SOON).await.unwrap().base, None);
}
