//! A standby forwards its clients over TLS to the serving cell's peer port. Only cells and fronts may use that port.

use super::{SOON, certs};
use redoubt_env::Env;
use redoubt_env::net::Net;
use redoubt_tests::{DevCluster, Options, Program, eventually, free_port, redoubt_with_env, words_of};
use std::io;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

/// Returns the first line of the reply to `request`. It is empty if the connection closes without a reply.
async fn ask(net: &dyn Net, address: &str, request: &str) -> io::Result<String> {
    let mut conn = BufReader::new(net.connect(address).await?);
    conn.write_all(request.as_bytes()).await?;
    let mut line = String::new();
    conn.read_line(&mut line).await?;
    Ok(line.trim_end().to_owned())
}

#[tokio::test]
async fn only_cells_and_fronts_may_forward_clients_over_the_tls_peer_port() {
    let cluster = DevCluster::start(Options::default().tls(true).cells(2).replicas(0)).await;
    let hosts = ["127.0.0.2", "127.0.0.3"];
    let wanted = ["--cell", hosts[0], "--cell", hosts[1], "--reader", "reporting"];
    certs(&cluster.dir.join("tls"), &wanted).await;
    certs(
        &cluster.dir.join("tls"),
        &["--front", "other", "--journals", "carts"],
    )
    .await;
    cluster.dev("stop", "proxy-1").await;
    cluster.dev("stop", "proxy-2").await;

    // Nothing listens at the addresses that the cells advertise, so a cell can reach the other cell only through its peer port.
    let (port, peer_port, closed) = (free_port(), free_port(), free_port());
    let mut proxies = Vec::new();
    for (n, host) in (1..).zip(hosts) {
        let line = format!(
            "--name cell-{n} --listen {host}:{port} --advertise {host}:{closed} --peer-listen {host}:{peer_port} \
             --upstream 127.0.0.1:{} --replay 127.0.0.1:{} --endpoints {}",
            cluster.port(&format!("master-{n}")),
            cluster.port(&format!("replay-{n}")),
            cluster.endpoints().join(","),
        );
        let args: Vec<_> = line.split(' ').collect();
        let tls = cluster.certificate(&format!("cell-{host}")).variables();
        let log = cluster.dir.join(format!("proxy-{n}/with-peer-port.log"));
        proxies.push(Program::start_with_env(&tls, "redoubt-proxy", &args, &log));
    }
    let env = Env::real();
    for host in hosts {
        let (address, request) = (format!("{host}:{port}"), format!("SET {host} written\r\n"));
        eventually("a write through this cell", SOON, || async {
            match ask(&**env.net(), &address, &request).await {
                Ok(reply) if reply == "+OK" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }

    let address = format!("{}:{peer_port}", hosts[0]);
    let net_with_certificate = |cert_name: &str| cluster.certificate(cert_name).net(&env).unwrap().unwrap();
    let strangers: [&dyn Net; 4] = [
        &net_with_certificate("other@carts"),
        &net_with_certificate("reporting"),
        &net_with_certificate("node"),
        &**env.net(),
    ];
    for net in strangers {
        let reply = ask(net, &address, "PROXY UNKNOWN\r\nFLUSHALL\r\n").await;
        assert_ne!(reply.unwrap_or_default(), "+OK");
    }
    let keys = ask(
        &net_with_certificate("cell"),
        &address,
        "PROXY UNKNOWN\r\nDBSIZE\r\n",
    )
    .await;
    assert_eq!(keys.unwrap(), ":2");

    let (address, tls) = (
        format!("127.0.0.1:{port}"),
        cluster.certificate("front").variables(),
    );
    let line = format!(
        "--front --listen {address} --peer-port {peer_port} --endpoints {}",
        cluster.endpoints().join(",")
    );
    let _front = Program::start_with_env(
        &tls,
        "redoubt-proxy",
        &words_of(&line),
        &cluster.dir.join("front.log"),
    );
    assert_eq!(
        eventually("the front", SOON, || ask(&**env.net(), &address, "DBSIZE\r\n")).await,
        ":2"
    );
    let rdb = cluster.dir.join("stolen.rdb");
    let export = format!(
        "export --to rdb {} --endpoints {}",
        rdb.display(),
        cluster.endpoints().join(",")
    );
    let (code, out, err) = redoubt_with_env(&tls, &words_of(&export)).await;
    assert!(
        code != 0 && !rdb.exists() && err.contains("the role front"),
        "{out}{err}"
    );
}
