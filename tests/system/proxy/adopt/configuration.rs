//! Tests servers with a configuration of their own: more databases, and renamed or disabled commands.

mod random;

use super::{Journal, SOON, connect_when_serving};
use redoubt_env::Env;
use redoubt_proxy::configuration::read_server;
use redoubt_proxy::upstream::Control;
use redoubt_resp::configuration::Parameter;
use redoubt_test_server::ServerProcess;
use redoubt_tests::{
    Program, REDIS_SERVER, Server, assert_contains, connect, ensure, eventually, free_address, free_port,
    query, redoubt, run_commands, stock_server, try_connect, try_query, words_of,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;

const LINES: &str = "databases 32\nrename-command FLUSHDB FLUSHDB_x7\nrename-command KEYS \"\"\n";
const RENAMED: &str = "`rename-command FLUSHDB NEW-NAME`";
const DISABLED: &str = "`rename-command KEYS \"\"`";

impl Journal {
    /// Writes `text` to a new file, and returns its path.
    fn file(&self, text: &str) -> String {
        let path = self.dir.path().join(format!("{}.conf", free_port()));
        std::fs::write(&path, text).unwrap();
        path.to_string_lossy().into_owned()
    }

    /// Returns the lines of a cell's server.
    fn cell_lines(&self, lines: &str) -> String {
        let replay = self.replay.replace(':', " ");
        format!("{lines}\nreplicaof {replay}\npropagation-error-behavior panic-on-replicas\n")
    }

    /// Returns the arguments of a server with these lines. That server does not name its file, as if the file were on another host.
    fn arguments(&self, lines: &str) -> [String; 2] {
        ["--include".to_owned(), self.file(lines)]
    }

    fn cell_server(&self, lines: &str) -> ServerProcess {
        ServerProcess::start(REDIS_SERVER, &self.arguments(&self.cell_lines(lines)), None)
    }

    fn proxy_of(&self, server: &ServerProcess, name: &str, flags: &[&str]) -> (Program, u16) {
        self.proxy_at(&format!("127.0.0.1:{}", server.port), name, flags)
    }

    /// Runs `redoubt` on this journal. Returns the exit code and both outputs.
    async fn run(&self, command: &str) -> (i32, String) {
        let (code, out, err) = redoubt(&words_of(&format!("{command} --endpoints {}", self.endpoints))).await;
        (code, out + &err)
    }

    /// Repeats `command` until it exits with `code`, and prints all `parts`.
    async fn wait_for(&self, command: &str, code: i32, parts: &[&str]) -> String {
        eventually(command, SOON, || async {
            let (found, text) = self.run(command).await;
            ensure(
                found == code && parts.iter().all(|part| text.contains(part)),
                text.clone(),
            )
            .map(|()| text)
        })
        .await
    }

    /// Waits until the cell `name` reports a server whose description has `server`.
    async fn wait_for_report(&self, name: &str, server: &str) {
        eventually("the cell reports", SOON, || async {
            let statuses = self.client().status().await.into_iter();
            let mut cells = statuses
                .flat_map(|(_, status)| status)
                .flat_map(|status| status.cells);
            ensure(
                cells.any(|(cell, _)| cell.name == name && cell.server.contains(server)),
                "no report",
            )
        })
        .await;
    }

    fn adopt_command(&self, server: &ServerProcess) -> String {
        format!(
            "adopt 127.0.0.1:{} --dir {}",
            server.port,
            self.dir.path().display()
        )
    }
}

/// The test takes about 30 s, because it follows one dataset from its adoption to its restore.
#[tokio::test(flavor = "multi_thread")]
async fn the_lines_that_must_match_reach_standbys_compactions_and_restores() {
    let archive = tempfile::tempdir().unwrap();
    let archive = archive.path().display();
    let journal = Journal::start_with(&format!("--archive {archive} --archive-every 1s")).await;
    let old = ServerProcess::start(REDIS_SERVER, &journal.arguments(LINES), None);
    let mut standby = journal.cell_server("");
    let (_a, port_a) = journal.proxy_of(&old, "a", &[]);
    let (_b, port_b) = journal.proxy_of(&standby, "b", &["--wait-for-adoption"]);
    let mut direct = connect(old.port).await;
    run_commands(&mut direct, "SELECT 20|SET high 1").await;
    journal.wait_for_report("b", "16 databases").await;

    let adopt = journal.adopt_command(&old);
    let (code, text) = journal.run(&adopt).await;
    assert_eq!(code, 1, "{text}");
    assert_contains(&text, &["nothing was adopted", "FLUSHDB", "--server-config FILE"]);
    let adopt = format!("{adopt} --server-config {}", journal.file(LINES));
    let (code, text) = journal.run(&adopt).await;
    assert_eq!(code, 1, "{text}");
    assert_contains(&text, &["cell b lacks `databases 32`", RENAMED, DISABLED]);
    assert_eq!(parameters(old.port, "").await["repl-backlog-ttl"], "3600");

    standby.respawn(&journal.arguments(&journal.cell_lines(LINES)));
    journal.wait_for_report("b", "32 databases").await;
    let silent = journal.proxy_at(&free_address(), "c", &["--wait-for-adoption"]).0;
    journal.wait_for_report("c", "").await;
    journal
        .wait_for(&adopt, 1, &["cell c has not reported its server's configuration"])
        .await;
    silent.stop().await;
    let (code, text) = journal.run(&adopt).await;
    assert!(
        code == 0 && text.contains(RENAMED) && !text.contains("FLUSHDB_x7"),
        "{text}"
    );
    run_commands(
        &mut connect_when_serving(port_a).await,
        "SET gone 1|FLUSHDB_x7|SET low 1",
    )
    .await;
    let (code, text) = journal.run("compact").await;
    assert_eq!(code, 0, "{text}");
    journal.wait_for("failover --to b", 0, &[]).await;
    let mut client = connect_when_serving(port_b).await;
    run_commands(&mut client, "SELECT 3|SET gone 1|FLUSHDB_x7|SELECT 20|INCR high").await;
    assert!(try_query::<()>(&mut client, ("KEYS", "*")).await.is_err());
    let listed = journal.wait_for("settings list", 0, &["line databases 32"]).await;
    assert!(!listed.contains("FLUSHDB_x7"), "{listed}");

    // The archive alone is enough.
    assert_eq!(
        journal
            .wait_for(&format!("settings lines --archive {archive}"), 0, &["KEYS"])
            .await,
        LINES
    );
    let log = std::fs::read_to_string(journal.dir.path().join("replay.log")).unwrap();
    assert!(
        !log.contains("archiving failed"),
        "the adoption has raised a false alarm: {log}"
    );
    let restore = |target: &Server| {
        format!(
            "restore --archive {archive} --latest --replace --into redis://{}",
            target.address()
        )
    };
    let (small, large) = (
        Server::start(&[]).await,
        Server::start(&["--databases", "32"]).await,
    );
    journal.wait_for(&restore(&small), 1, &["`databases 21`"]).await;
    let restored = &connect(large.port).await;
    eventually("the archive has the last write", SOON, || async {
        journal.wait_for(&restore(&large), 0, &[RENAMED, DISABLED]).await;
        let mut restored = restored.clone();
        run_commands(&mut restored, "SELECT 20").await;
        ensure(
            query::<u32>(&mut restored, ("GET", "high")).await == 2,
            "an older value",
        )
    })
    .await;
    // A server that skips the renamed command is not equal to the journal.
    let empty = Server::start(&["--databases", "32"]).await;
    let (code, text) = journal
        .run(&format!("restore --latest --into {}", empty.address()))
        .await;
    assert!(code != 0 && text.contains("redoubt settings lines"), "{text}");
}

/// The test takes about 15 s, because a cell reads its settings every 5 s.
#[tokio::test(flavor = "multi_thread")]
async fn a_standby_without_the_masters_lines_is_named_before_and_after_it_crashes() {
    let journal = Journal::start().await;
    let master = journal.cell_server(LINES);
    let (_a, port) = journal.proxy_of(&master, "a", &[]);
    let mut client = connect_when_serving(port).await;
    // This proxy can't read its server's file.
    let learn = "settings lines --server-config";
    journal
        .wait_for("health --standbys 0", 1, &["renamed FLUSHDB", learn])
        .await;
    let (code, text) = journal.run(&format!("{learn} {}", journal.file(""))).await;
    assert!(code == 1 && text.contains("FLUSHDB"), "{text}");
    assert_eq!(
        journal.run(&format!("{learn} {}", journal.file(LINES))).await,
        (0, LINES.to_owned())
    );

    let mut standby = journal.cell_server("databases 32\nrename-command FLUSHDB another");
    let (_b, _) = journal.proxy_of(&standby, "b", &[]);
    let named = [
        "Cell b lacks these lines",
        RENAMED,
        DISABLED,
        "redoubt settings lines",
    ];
    journal.wait_for("health", 1, &named).await;
    journal
        .wait_for("failover", 1, &[DISABLED, "--accept-missing-lines"])
        .await;
    // After a change, the cells report no settings for 2 s.
    run_commands(&mut client, "CONFIG SET timeout 300").await;
    eventually("a report without settings", SOON, || async {
        let statuses = journal
            .client()
            .status()
            .await
            .into_iter()
            .flat_map(|(_, status)| status);
        ensure(
            statuses
                .flat_map(|status| status.cells)
                .any(|(cell, _)| cell.settings.is_empty()),
            "none",
        )
    })
    .await;
    assert_eq!(journal.run("failover").await.0, 1);
    run_commands(&mut client, "SET gone 1|FLUSHDB_x7").await;
    let port = standby.port;
    eventually("the standby crashes", SOON, || async {
        ensure(try_connect(port).await.is_err(), "it runs")
    })
    .await;
    journal
        .wait_for("health", 1, &[&named[..], &["can't take over"]].concat())
        .await;

    standby.respawn(&journal.arguments(&journal.cell_lines(LINES)));
    journal.wait_for("health", 0, &[]).await;
    assert_eq!(journal.run("compact").await.0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_finds_the_new_names_in_its_servers_file() {
    let journal = Journal::start().await;
    let (port, dir) = (free_port(), journal.dir.path().display());
    let included = journal.file("rename-command FLUSHDB FLUSHDB_x7\nrename-command SAVE SAVE_x7");
    let file = journal.file(&journal.cell_lines(&format!(
        "port {port}\nbind 127.0.0.1\ndir {dir}\ninclude {included}"
    )));
    let mut command = tokio::process::Command::new(REDIS_SERVER);
    let _server = command
        .arg(file)
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let (_proxy, port) = journal.proxy_at(&format!("127.0.0.1:{port}"), "a", &[]);
    run_commands(
        &mut connect_when_serving(port).await,
        "SET gone 1|FLUSHDB_x7|SET kept 1",
    )
    .await;
    journal
        .wait_for("settings lines", 0, &["FLUSHDB_x7", "SAVE_x7"])
        .await;
    let (code, text) = journal.run("compact").await;
    assert_eq!(code, 0, "{text}");
    let (code, text) = journal.run(&format!("export {dir}/export.rdb")).await;
    assert!(code == 0 && text.contains(" 1 keys"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_may_restart_with_more_databases() {
    let journal = Journal::start().await;
    let mut server = journal.cell_server("");
    let (_proxy, port) = journal.proxy_of(&server, "a", &[]);
    run_commands(&mut connect_when_serving(port).await, "SET kept 1").await;
    server.respawn(&journal.arguments(&journal.cell_lines("databases 32")));
    let mut client = connect_when_serving(port).await;
    assert_eq!(query::<u32>(&mut client, ("GET", "kept")).await, 1);
    run_commands(&mut client, "SELECT 20|SET high 1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_closes_idle_connections_is_adopted() {
    let journal = Journal::start().await;
    let old = ServerProcess::start(
        REDIS_SERVER,
        &journal.arguments("timeout 1\nrepl-diskless-sync-delay 3"),
        None,
    );
    let _proxy = journal.proxy_of(&old, "a", &[]);
    let (code, text) = journal.run(&journal.adopt_command(&old)).await;
    assert_eq!(code, 0, "{text}");
}

#[tokio::test]
async fn an_adoption_refuses_a_configuration_that_no_cell_can_have() {
    let journal = Journal::start().await;
    for (line, named) in [
        ("rename-command CONFIG ''", "disables CONFIG"),
        ("rename-command EVAL run", "renames EVAL"),
        ("rename-command ACL ''", "line for ACL"),
        ("rename-command COMMAND ''", "can't tell"),
        ("cluster-enabled yes", "redoubt shards adopt"),
    ] {
        let server = ServerProcess::start(REDIS_SERVER, &journal.arguments(line), None);
        let (code, text) = journal.run(&journal.adopt_command(&server)).await;
        assert!(code == 1 && text.contains(named), "{text}");
    }
}

#[tokio::test]
async fn every_parameter_of_a_tested_server_has_a_class_and_its_default() {
    let names =
        "redis-7.2.4 redis-7.4.1 redis-8.2.3 redis-8.6.2 redis-8.8.0 valkey-8.1.8 valkey-9.1.2".split(' ');
    for program in names
        .map(stock_server)
        .chain([Path::new(REDIS_SERVER).to_owned()])
    {
        let (server, is_valkey) = (
            Server::start_program(&program, &[]).await,
            program.ends_with("valkey-server"),
        );
        for (name, value) in parameters(server.port, "").await {
            let listed = Parameter::listed(&name);
            let listed = listed
                .unwrap_or_else(|| panic!("add {name}={value} of {} to parameters.txt", program.display()));
            // Every server of the tests starts without `save`.
            if let Some(default) = listed.default_value(is_valkey).filter(|_| name != "save") {
                assert_eq!(
                    value.replace(" slave 268435456 67108864 60", ""),
                    default,
                    "{name} of {}",
                    program.display()
                );
            }
        }
        let (env, upstream) = (Env::real(), server.address().into());
        let mut control = Control::connect(&env, &upstream, SOON).await.unwrap();
        let lines = read_server(&env, &mut control, &[]).await.unwrap();
        assert!(lines.is_empty(), "{}: {lines}", program.display());
    }
}

/// Returns the reply to `CONFIG GET *`.
async fn parameters(port: u16, password: &str) -> BTreeMap<String, String> {
    let login = || redoubt_tests::try_connect_as(port, "", password);
    query(
        &mut eventually("the server answers", SOON, login).await,
        ("CONFIG", "GET", "*"),
    )
    .await
}
