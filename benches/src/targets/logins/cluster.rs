//! Runs three nodes and a cell for one kind of [`Access`].

use super::Access;
use crate::load::{Login, PASSWORD, Target, add_user};
use crate::nodes::{Nodes, plain_cell};
use redoubt_env::Env;
use redoubt_env::net::tls::{ClientFiles, TlsNet};
use redoubt_tests::{Authority, CellPlan, CellProcesses, free_base, free_port, redoubt, succeeded};
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

const HOST: &str = "127.0.0.1";

/// A running cluster. Dropping this value kills its processes.
pub(crate) struct Cluster {
    _cell: CellProcesses,
    _nodes: Nodes,
    // This field comes last, so that the programs end before their directory is removed.
    _dir: TempDir,
}

impl Cluster {
    /// Starts a cluster, and returns it with the target for its clients. The target has no keys yet.
    pub(crate) async fn start(access: Access) -> (Cluster, Target) {
        let temp_dir = tempfile::tempdir().expect("a temporary directory");
        let certs = temp_dir.path().join("certs").display().to_string();
        let cluster_tls = |owner: &str| match access {
            Access::Plain(_) => String::new(),
            Access::Tls => ["ca", "cert", "key"]
                .map(|file| format!("--cluster-{file}={certs}/{owner}/{file}.pem"))
                .join(" "),
        };
        if access == Access::Tls {
            succeeded(redoubt(&["certs", &certs, "--node", HOST, "--cell", HOST]).await);
        }
        let node_tls = cluster_tls(&format!("node-{HOST}"));
        let nodes = Nodes::start_with(3, free_base(), &node_tls, &cluster_tls("admin")).await;

        let plan = CellPlan::new("cell", &nodes.endpoints().join(","));
        let (mut cell, tls_target) = match access {
            Access::Plain(_) => (plain_cell(plan), None),
            Access::Tls => {
                let (cell, target) = tls_cell(plan, temp_dir.path());
                (cell, Some(target))
            }
        };
        if access == Access::Plain(Login::Password) {
            cell.require_password(PASSWORD);
        }
        for program in [&mut cell.proxy, &mut cell.replay] {
            program.add_flags(&cluster_tls(&format!("cell-{HOST}")));
        }
        cell.start().await;
        cell.wait_until_serving().await;

        let mut target = tls_target.unwrap_or(Target::local(cell.port, 0));
        if let Access::Plain(login) = access {
            target.login = login;
        }
        if target.login != Login::Password {
            add_user(cell.server_port).await;
        }
        let cluster = Cluster {
            _cell: cell,
            _nodes: nodes,
            _dir: temp_dir,
        };
        (cluster, target)
    }
}

/// Prepares a cell with TLS from the clients to the proxy, from the proxy to the server, and from the server to the replay. Also returns the
/// clients' target.
fn tls_cell(mut plan: CellPlan, dir: &Path) -> (CellProcesses, Target) {
    let authority = Authority::new(dir, "links");
    let (ca, (cert, key)) = (authority.ca(), authority.sign("cell"));
    let [proxy, server, replay] = [(); 3].map(|()| free_port());
    plan.description.upstream = format!("{HOST}:{server}");
    plan.description.replay = format!("{HOST}:{replay}");
    plan.description.replica_of.1 = replay.into();
    let mut cell = plain_cell(plan);
    let listen = |port: u16| format!("--tls-listen={HOST}:{port} --tls-cert={cert} --tls-key={key}");
    cell.replay.add_flags(&listen(replay));
    cell.proxy
        .add_flags(&format!("{} --upstream-tls --upstream-ca={ca}", listen(proxy)));
    cell.server.add_flags(&format!(
        "--tls-port {server} --tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {ca} --tls-auth-clients no \
         --tls-replication yes"
    ));

    let (env, ca, identity) = (Env::real(), ca.into(), None);
    let net = TlsNet::new(
        Arc::clone(env.net()),
        Arc::clone(env.files()),
        ClientFiles { ca, identity },
        None,
    );
    let target = Target {
        // A target is `Copy`, and a run makes only one such network.
        tls: Some(Box::leak(Box::new(net.expect("the authority's certificate")))),
        ..Target::local(proxy, 0).logged_in()
    };
    (cell, target)
}
