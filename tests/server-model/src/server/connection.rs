//! Moves the bytes of one connection to and from the engine.

use super::{Server, Shared};
use crate::engine::{ClientId, Flow};
use redoubt_env::net::Conn;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Serves a connection until either side closes it.
pub(super) async fn serve(server: Server, id: ClientId, mut conn: Box<dyn Conn>) {
    poll_fn(|cx| server.with_shared(|shared| exchange(shared, id, &mut conn, cx))).await;
    forget(&server, id);
}

/// Connects to the master or to a bus, and serves that link. The engine closes the link if connecting takes too long.
pub(super) async fn connect(server: Server, link: ClientId, address: String) {
    let closed = poll_fn(|cx| {
        let mut shared = server.lock();
        shared.wakers.insert(link, cx.waker().clone());
        match shared.engine.flow(link) {
            Flow::Closed => Poll::Ready(()),
            _ => Poll::Pending,
        }
    });
    let conn = tokio::select! {
        biased;
        () = closed => None,
        conn = server.env.net().connect(&address) => conn.ok(),
    };
    match conn {
        Some(conn) => {
            server.with_engine(|engine| match engine.is_bus(link) {
                true => engine.bus_connected(link),
                false => engine.connected(link),
            });
            serve(server, link, conn).await;
        }
        None => forget(&server, link),
    }
}

fn forget(server: &Server, id: ClientId) {
    server.with_shared(|shared| {
        shared.wakers.remove(&id);
        shared.engine.forget(id);
    });
}

/// Writes the pending output, and reads once. Returns `Ready` when the connection has ended.
fn exchange(shared: &mut Shared, id: ClientId, conn: &mut Box<dyn Conn>, cx: &mut Context<'_>) -> Poll<()> {
    let Shared {
        engine,
        wakers,
        read_buffer,
    } = shared;
    wakers.entry(id).or_insert_with(|| cx.waker().clone());
    // Redis reads from all ready clients before it writes. So it drops a popped element if the blocked client has just half-closed.
    let reads_first = engine.flow(id) == Flow::Open && engine.take_new_element(id);
    if reads_first {
        engine.woken.insert(id);
    }
    while !reads_first
        && matches!(engine.flow(id), Flow::Open | Flow::Closing)
        && !engine.output(id).is_empty()
    {
        match Pin::new(&mut *conn).poll_write(cx, engine.output(id)) {
            Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(()),
            Poll::Ready(Ok(count)) => engine.sent(id, count),
            Poll::Pending => break,
        }
    }
    match engine.flow(id) {
        Flow::Closed => return Poll::Ready(()),
        Flow::Stalled | Flow::Closing => return Poll::Pending,
        Flow::Open => {}
    }
    let mut buffer = ReadBuf::new(read_buffer);
    if std::task::ready!(Pin::new(conn).poll_read(cx, &mut buffer)).is_err() || buffer.filled().is_empty() {
        return Poll::Ready(());
    }
    engine.receive(id, buffer.filled());
    // As in Redis, the other clients get their turn before this client's replies are written and its next bytes are read.
    engine.woken.insert(id);
    Poll::Pending
}
