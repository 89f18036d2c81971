//! Tests what `redoubt adopt` and its `--check` find out about the journal and about the server's code.

use super::Journal;
use redoubt_tests::{Server, assert_contains, exec, redoubt, words_of};

const LIBRARY: &str =
    "#!lua name=hidden\nredis.register_function('f', function() redis.set_repl(redis.REPL_NONE) end)";

/// Runs `redoubt adopt`, and returns its exit code and all its output.
async fn adopt(journal: &Journal, endpoints: &str, server: &Server, flag: &str) -> (i32, String) {
    let dir = format!("--dir {}", journal.dir.path().display());
    let flag = if flag.is_empty() { &dir } else { flag };
    let line = format!("adopt {} --endpoints {endpoints} {flag}", server.address());
    let (code, out, err) = redoubt(&words_of(&line)).await;
    (code, out + &err)
}

#[tokio::test]
async fn the_check_finds_the_serving_cell_whichever_node_answers() {
    let journal = Journal::start().await;
    let server = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
    // The check rightly names no cell while a lease has lapsed, and a slow disk can delay a renewal by seconds.
    let flags = ["--wait-for-adoption", "--lease-ms=60000"];
    let _proxy = journal.proxy_at(&server.address(), "a", &flags);
    let (code, printed) = adopt(&journal, &journal.endpoints, &server, "").await;
    assert_eq!(code, 0, "{printed}");
    for endpoint in journal.endpoints.split(',') {
        let (_, printed) = adopt(&journal, endpoint, &server, "--check").await;
        assert_contains(&printed, &["the cell a serves it"]);
    }
}

#[tokio::test]
async fn h10_a_library_that_names_set_repl_stops_the_adoption_and_the_handover() {
    let journal = Journal::start().await;
    let server = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
    let _proxy = journal.proxy_at(&server.address(), "a", &["--wait-for-adoption"]);
    let run = async |flag| adopt(&journal, &journal.endpoints, &server, flag).await;
    let mut direct = server.connect().await;
    exec(
        &mut direct,
        (
            "FUNCTION",
            "LOAD",
            "#!lua name=fine\nredis.register_function('g', function() end)",
        ),
    )
    .await;
    exec(&mut direct, ("FUNCTION", "LOAD", LIBRARY)).await;
    let (code, printed) = run("").await;
    assert!(code == 1 && !printed.contains("name=fine"), "{printed}");
    assert_contains(&printed, &["name=hidden", "set_repl", "FUNCTION DELETE"]);
    assert_contains(&run("--check").await.1, &["no dataset yet"]);

    exec(&mut direct, ("FUNCTION", "DELETE", "hidden")).await;
    exec(&mut direct, ("SCRIPT", "LOAD", "return 1")).await;
    let (code, printed) = run("").await;
    assert_eq!(code, 0, "{printed}");
    assert_contains(&printed, &["1 cached scripts", "SCRIPT FLUSH"]);

    // A direct client can load a library until the handover.
    exec(&mut direct, ("FUNCTION", "LOAD", LIBRARY)).await;
    let (code, printed) = run("--check").await;
    assert!(code == 1 && printed.contains("name=hidden"), "{printed}");
}
