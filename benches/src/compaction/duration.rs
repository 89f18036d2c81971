//! Measures `redoubt compact` on an idle cluster, beside the work that servers must do for it: a load, the stream and two saves.

use super::cluster::Cluster;
use super::report::Report;
use super::stock::Stock;
use crate::load::local;
use bytes::BytesMut;
use redoubt_tests::{connect, ensure, exec, redoubt};
use std::io;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(super) const COLUMNS: &str = "dataset | stream after the base | compaction, s | a stock server's load + stream + saves, s | limit, s | reached";

/// `stock` has loaded the cluster's base, which covers all writes.
pub(super) async fn run(cluster: &Cluster, stock: Stock, report: &mut Report) -> Result<(), String> {
    let (writer, dataset) = (&cluster.writer, cluster.writer.dataset);
    // The stream must be too short to cause a compaction.
    let count = dataset.keys() / 6;
    // A replica sends no replies either. The server answers only the last command.
    let mut commands = BytesMut::from("CLIENT REPLY OFF\r\n");
    writer.encode(writer.sent()..writer.sent() + count, &mut commands);
    commands.extend_from_slice(b"CLIENT REPLY ON\r\n");
    let stream = apply(stock.port, &commands).await;
    let stream = stream.map_err(|e| format!("a stock server does not take the stream: {e}"))?;
    let (mut conn, began) = (connect(stock.port).await, Instant::now());
    for _ in 0..2 {
        exec(&mut conn, "SAVE").await;
    }
    let (load, saves) = (stock.load_seconds, began.elapsed().as_secs_f64());
    drop((stock, commands));

    let base = cluster.sample().await?.base;
    writer.write(count).await?;
    let before = cluster.sample().await?;
    if before.is_compacting || before.base != base {
        let mut cells = vec![dataset.to_string(), before.stream()];
        cells.extend(["not measured: one began by itself", "", ""].map(String::from));
        report.add(cells, false);
        return Ok(());
    }
    let (endpoints, began) = (cluster.nodes.endpoints(), Instant::now());
    let (code, out, err) = redoubt(&["compact", "--timeout", "30m", "--endpoints", &endpoints]).await;
    let seconds = began.elapsed().as_secs_f64();
    ensure(code == 0, format!("{out}{err}"))?;

    let limit = 1.0 + 1.5 * (load + stream + saves);
    let cells = vec![
        dataset.to_string(),
        before.stream(),
        format!("{seconds:.2}"),
        format!("{load:.2} + {stream:.2} + {saves:.2}"),
        format!("{limit:.2}"),
    ];
    report.add(cells, seconds <= limit);
    Ok(())
}

/// Sends `commands`, and returns the seconds until the only reply.
async fn apply(port: u16, commands: &[u8]) -> io::Result<f64> {
    let mut stream = TcpStream::connect(local(port)).await?;
    stream.set_nodelay(true)?;
    let (mut reply, began) = ([0_u8; 5], Instant::now());
    stream.write_all(commands).await?;
    stream.read_exact(&mut reply).await?;
    ensure(reply == *b"+OK\r\n", io::Error::other("its reply is not OK"))?;
    Ok(began.elapsed().as_secs_f64())
}
