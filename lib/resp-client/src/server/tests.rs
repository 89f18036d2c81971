use super::*;
use crate::UNCOPIED_BYTES_MIN;
use redoubt_resp::stream::encoded;
use std::pin::pin;
use std::task::{Context, Waker};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

/// Returns a server whose peer has already sent `replies`, and that peer.
async fn answering(replies: &[u8]) -> (Server, DuplexStream) {
    let (near, mut peer) = duplex(4 * UNCOPIED_BYTES_MIN);
    peer.write_all(replies).await.unwrap();
    let connection: Connection = Connection::new(Box::new(near), 64);
    (Server::over(&Env::real(), connection, Duration::MAX), peer)
}

async fn sent(server: Server, mut peer: DuplexStream) -> Vec<u8> {
    drop(server);
    let mut bytes = Vec::new();
    peer.read_to_end(&mut bytes).await.unwrap();
    bytes
}

#[tokio::test]
async fn a_server_connects_logs_in_and_answers() {
    let env = Env::real();
    let mut listener = env.net().listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr();
    let mut server = Server::connect(&env, &address, Duration::from_secs(60))
        .await
        .unwrap();
    let (mut peer, _) = listener.accept().await.unwrap();
    peer.write_all(b"+OK\r\n$3\r\na:1\r\n").await.unwrap();
    let info = env.spawn(async move {
        server.log_in(Some("ann"), "secret").await?;
        server.info(&["server"]).await
    });
    assert_eq!(info.await.unwrap().unwrap(), "a:1");
    let mut bytes = Vec::new();
    peer.read_to_end(&mut bytes).await.unwrap();
    let expected = [
        encoded(&[b"AUTH", b"ann", b"secret"]),
        encoded(&[b"INFO", b"server"]),
    ];
    assert_eq!(bytes, expected.concat());

    let dir = tempfile::tempdir().unwrap();
    let absent = format!("unix:{}/absent", dir.path().display());
    let error = Server::connect(&env, &absent, Duration::MAX).await.err().unwrap();
    assert!(matches!(error, ServerError::Unreachable(_)), "{error}");
    assert_eq!(io::Error::from(error).kind(), io::ErrorKind::NotFound);
}

#[tokio::test]
async fn a_refusal_has_no_arguments_and_leaves_the_connection_usable() {
    let unknown = "-ERR unknown command 'X', with args beginning with: 'secret'\r\n";
    let (mut server, _peer) = answering(format!("{}:1\r\n-NOPERM\r\n", unknown.repeat(3)).as_bytes()).await;
    let login = server.log_in(None, "secret").await.unwrap_err();
    assert!(matches!(&login, ServerError::LoginRefused(reply) if reply == "ERR unknown command 'X'"));
    for (command, name) in [
        (["config", "set", "secret"], "config set"),
        (["SET", "secret", "1"], "SET"),
    ] {
        let error = server.call(&command).await.unwrap_err().to_string();
        assert_eq!(
            error,
            format!("the server answered {name} with: ERR unknown command 'X'")
        );
    }
    assert!(matches!(
        server.info(&[]).await,
        Err(ServerError::Unexpected { .. })
    ));
    assert_eq!(server.ask(&["PING"]).await.unwrap().as_error(), Some("NOPERM"));
}

#[tokio::test]
async fn silence_names_the_unanswered_command_and_ends_all_calls() {
    let (mut server, mut peer) = answering(b"+OK\r\n").await;
    server.deadline = Duration::from_millis(10);
    let error = server
        .call_all(&[&[b"MULTI"], &[b"GET", b"secret"]])
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), "the server gave no answer to GET within 10ms");
    assert_eq!(io::Error::from(error).kind(), io::ErrorKind::TimedOut);
    peer.write_all(b"+late\r\n").await.unwrap();
    assert!(matches!(
        server.call(&["PING"]).await,
        Err(ServerError::OutOfStep)
    ));
}

#[tokio::test]
async fn nothing_is_sent_after_a_dropped_call() {
    let (mut server, peer) = answering(b"").await;
    let mut context = Context::from_waker(Waker::noop());
    assert!(pin!(server.call(&["PING"])).poll(&mut context).is_pending());
    assert!(matches!(
        server.call(&["SAVE"]).await,
        Err(ServerError::OutOfStep)
    ));
    assert_eq!(sent(server, peer).await, encoded(&[b"PING"]));
}

#[tokio::test]
async fn the_replies_before_a_close_are_kept() {
    let (mut server, mut peer) = answering(b"-ERR max number of clients reached\r\n").await;
    peer.shutdown().await.unwrap();
    let mut replies = Vec::new();
    let error = server
        .call_all_into(&[&[b"PING"], &[b"INFO"]], &mut replies)
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), "INFO failed: the server closed the connection");
    assert_eq!(
        replies,
        [Value::Error("ERR max number of clients reached".into())]
    );
}

#[tokio::test]
async fn a_large_string_passes_in_both_directions_unless_it_exceeds_the_limit() {
    let large = "x".repeat(UNCOPIED_BYTES_MIN + 1);
    let reply = format!("${}\r\n{large}\r\n", large.len());
    let (mut server, peer) = answering(reply.as_bytes()).await;
    let echo = server.call(&["ECHO", &large, "end"]).await.unwrap();
    assert!(echo.as_str() == Some(&large));
    assert!(sent(server, peer).await == encoded(&[b"ECHO", large.as_bytes(), b"end"]));

    let (server, _peer) = answering(reply.as_bytes()).await;
    let error = server
        .with_reply_limit(100)
        .call(&["GET", "k"])
        .await
        .unwrap_err();
    assert!(
        matches!(
            error,
            ServerError::Broken {
                cause: Error::TooLong,
                ..
            }
        ),
        "{error}"
    );
}
