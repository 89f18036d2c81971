//! Tests two other transports: a Unix socket to the server, and the PROXY protocol from a load balancer.

use crate::support::second_proxy::{Standby, start_without_proxy};
use redoubt_tests::{
    Options, RawClient, Server, connect, ensure, eventually, exec, query, try_exec, wait_equal, words_of,
};
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

#[tokio::test]
async fn the_proxy_reaches_its_server_over_a_unix_socket() {
    let cluster = start_without_proxy(Options::default()).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let socket = dir.path().join("redis.sock").to_string_lossy().into_owned();
    let replay = cluster.port("replay-1").to_string();
    let args = format!("--replicaof 127.0.0.1 {replay} --unixsocket {socket} --enable-debug-command local");
    let args = words_of(&args);
    let server = Server::start_program(Path::new("redis-server"), &args).await;
    let proxy = Standby::start_with_address(&cluster, &format!("unix:{socket}"), None, &[]).await;
    let mut client = connect(proxy.port).await;
    for n in 0..100 {
        exec(&mut client, ("SET", format!("k{n}"), "v".to_owned())).await;
    }
    let client_info: String = query(&mut client, ("CLIENT", "INFO")).await;
    let addr = format!("{socket}:0");
    assert!(client_info.contains(&format!("laddr={addr} ")), "{client_info}");
    // All connections on the socket have this address, including the proxy's own. So the proxy must refuse to kill connections by this
    // address.
    for kill in [
        &["KILL", "ADDR", &addr][..],
        &["KILL", &addr],
        &["KILL", "ADDR", &addr, "SKIPME", "no"],
    ] {
        let refused = try_exec(&mut client, ("CLIENT", kill))
            .await
            .expect_err("it is refused");
        assert!(refused.to_string().contains("refused by Redoubt"), "{refused}");
    }
    let id: u64 = query(&mut client, ("CLIENT", "ID")).await;
    let mut other = connect(proxy.port).await;
    let killed: usize = query(&mut other, ("CLIENT", "KILL", "ID", &id.to_string())).await;
    assert_eq!(killed, 1);
    let rebuilt = cluster.rebuild_new_server().await;
    wait_equal(&mut server.connect().await, &mut rebuilt.connect().await).await;
}

#[tokio::test]
async fn behind_a_load_balancer_each_connection_begins_with_its_header() {
    let cluster = start_without_proxy(Options::default()).await;
    let upstream = format!("127.0.0.1:{}", cluster.port("master-1"));
    let proxy = Standby::start_with_address(&cluster, &upstream, None, &["--proxy-protocol"]).await;
    let v2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\0\x07\x0a\0\0\x01\x1f\x90\x1b\x58";
    let exchange = async |bytes: &[u8]| {
        let mut raw = RawClient::connect(proxy.port).await;
        raw.send_bytes(bytes).await;
        raw.read(SOON).await
    };
    let pong = Some(b"+PONG\r\n".to_vec());
    let ping = b"*1\r\n$4\r\nPING\r\n";
    eventually("it serves", SOON, || async {
        let reply = exchange(&[&v2[..], ping].concat()).await;
        ensure(reply == pong, format!("{reply:?}"))
    })
    .await;
    let v1 = b"PROXY TCP4 10.0.0.7 10.0.0.1 8080 7000\r\n";
    assert_eq!(exchange(&[&v1[..], ping].concat()).await, pong);
    for bad_header in [
        &ping[..],
        b"PROXY TCP4 10.0.0.7\r\n",
        &[&v1[..30], b"\r\n", ping].concat(),
    ] {
        assert_eq!(exchange(bad_header).await, Some(Vec::new()), "{bad_header:?}");
    }
    let (status, log) = proxy.stop().await;
    assert!(status.success(), "{log}");
}
