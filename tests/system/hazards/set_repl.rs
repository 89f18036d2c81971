//! Tests H10: no code that names `set_repl` reaches a server through a proxy. Its writes would be acknowledged, and gone after a handover.

use crate::support::LONG_LEASE;
use redis::aio::MultiplexedConnection;
use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{
    DevCluster, Options, Random, Server, connect, contains, eventually, exec, query, redoubt_until_success,
    try_exec, try_query,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
const SCRIPT: &str = "if ARGV[1] then redis.set_repl(redis.REPL_NONE) end return 1";

/// Returns a comment that stays larger than the proxy's buffer of 64 KB when it is compressed.
fn long_comment() -> String {
    let mut random = Random::new(1, 1);
    String::from_iter((0..10_000).map(|_| format!("-- {:x}\n", random.bits())))
}

/// Returns a library, and the payload that restores it. The comment makes the server compress `call` into references.
async fn library_and_dump(server: &Server, padding: &str, call: &str) -> (String, Vec<u8>) {
    let comment = "-- redis.set_ t_repl(0) ".repeat(10);
    let library = format!(
        "#!lua name=lib\n{padding}{comment}\nredis.register_function('f', function() {call} return 1 end)"
    );
    let mut conn = server.connect().await;
    exec(&mut conn, ("FUNCTION", "LOAD", "REPLACE", &library)).await;
    let dump: Vec<u8> = query(&mut conn, ("FUNCTION", "DUMP")).await;
    assert!(!contains(&dump, b"set_repl"), "the payload is not compressed");
    (library, dump)
}

/// Returns each command that passes code, in a short and a long form. The code has `call` at its end.
async fn commands_with(call: &str) -> Vec<Vec<Vec<u8>>> {
    let (source, mut commands) = (Server::start(&[]).await, Vec::new());
    for padding in [String::new(), long_comment()] {
        let script = format!("{padding}if ARGV[1] then {call} end return 1");
        let (library, dump) = library_and_dump(&source, &padding, call).await;
        let forms: [&[&[u8]]; 5] = [
            &[b"EVAL_RO", script.as_bytes(), b"0"],
            &[b"EVAL", script.as_bytes(), b"0"],
            &[b"SCRIPT", b"LOAD", script.as_bytes()],
            &[b"FUNCTION", b"LOAD", b"REPLACE", library.as_bytes()],
            &[b"FUNCTION", b"RESTORE", &dump, b"REPLACE"],
        ];
        commands.extend(forms.map(|args| Vec::from_iter(args.iter().map(|arg| arg.to_vec()))));
    }
    commands
}

/// Returns the number of the server's cached scripts and libraries.
async fn code_count(server: &mut MultiplexedConnection) -> usize {
    let info: redis::InfoDict = query(server, ("INFO", "memory")).await;
    let count = |name| info.get::<usize>(name).unwrap();
    count("number_of_cached_scripts") + count("number_of_libraries")
}

/// Sends all forms to each of `ports`, alone and in a transaction. The first port is the serving proxy's.
async fn assert_no_way_passes(ports: [u16; 2], server_ports: [u16; 2]) {
    let mut passed = Vec::new();
    for command in commands_with("redis.set_repl(0)").await {
        let bytes: usize = command.iter().map(Vec::len).sum();
        let name = format!(
            "{} {:.7} of {bytes} bytes",
            command[0].escape_ascii(),
            command[1].escape_ascii().to_string()
        );
        for (port, is_atomic) in ports.into_iter().flat_map(|port| [(port, false), (port, true)]) {
            let mut pipeline = redis::pipe();
            if is_atomic {
                pipeline.atomic();
            }
            pipeline.add_command(redis::Cmd::new()).arg(&command);
            match pipeline
                .query_async::<redis::Value>(&mut connect(port).await)
                .await
            {
                Ok(_) => passed.push(format!("{name}, port {port}, transaction: {is_atomic}")),
                Err(error) if port == ports[0] && bytes < 1000 && !is_atomic => {
                    assert!(error.to_string().contains("set_repl"), "{name}: {error}");
                }
                Err(_) => {}
            }
        }
    }
    assert!(passed.is_empty(), "{passed:#?}");
    for port in server_ports {
        assert_eq!(code_count(&mut connect(port).await).await, 0);
    }
    let mut client = connect(ports[0]).await;
    for harmless in commands_with("redis.sha1hex(0)").await {
        exec(&mut client, harmless).await;
    }
    assert_eq!(query::<u8>(&mut client, ("FCALL", "f", 0)).await, 1);
}

#[tokio::test]
async fn h10_no_command_passes_set_repl_to_a_server() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0).flags("proxy", LONG_LEASE)).await;
    let ports = |kind: &str| [1, 2].map(|n| cluster.port(&format!("{kind}-{n}")));
    assert_no_way_passes(ports("proxy"), ports("master")).await;
}

#[tokio::test]
async fn h10_no_command_passes_set_repl_to_a_shards_server() {
    let mut dataset = Sharded::start(1, 2, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    let serving = dataset.serving(1).await;
    let (port, server_port) = (serving.port, serving.server_port);
    let standby = dataset.standby(1).await;
    standby.wait_until_answering().await;
    assert_no_way_passes([port, standby.port], [server_port, standby.server_port]).await;
}

#[tokio::test]
async fn h10_a_promotion_removes_the_scripts_that_a_standby_got_directly() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0).flags("proxy", LONG_LEASE)).await;
    let mut sha = String::new();
    for name in ["master-1", "master-2"] {
        let mut server = cluster.connect(name).await;
        sha = eventually("a loaded script", SOON, || {
            let mut server = server.clone();
            async move { try_query(&mut server, ("SCRIPT", "LOAD", SCRIPT)).await }
        })
        .await;
        assert_eq!(code_count(&mut server).await, 1);
    }
    redoubt_until_success(&["failover", "--endpoints", &cluster.endpoints().join(",")], SOON).await;
    let ran = try_exec(
        &mut cluster.connect("proxy-2").await,
        ("EVALSHA", sha, 0, "unreplicated"),
    )
    .await;
    assert_eq!(ran.unwrap_err().code(), Some("NOSCRIPT"));
}
