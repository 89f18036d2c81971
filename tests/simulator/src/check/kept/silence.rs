//! Checks that a front closes its clients in time, if the serving cell falls silent and no other cell takes over.

use crate::check::planned::serving_cell;
use crate::cluster::service::Service;
use crate::cluster::{Cluster, Journal, front};
use crate::machine::{self, network, process};
use crate::simulation::fail;
use futures_util::future::join_all;
use redoubt_types::limits::RELEASE_DEADLINE;
use std::time::Duration;

/// Freezes all cells' proxies, or else cuts the serving cell from `front`. The fault never ends.
pub(super) async fn check(cluster: &Cluster, journal: &Journal, front: &Service, freezes: bool) {
    let env = &cluster.env;
    let mut connections = Vec::new();
    for _ in 0..3 {
        connections.push(front::connect(env, front).await.expect("the front runs"));
    }
    for connection in &mut connections[..2] {
        connection.call(&["PING"]).await.expect("the cluster is well");
    }
    let serving = serving_cell(journal).expect("a cell serves");
    match freezes {
        true => journal
            .cells
            .get()
            .iter()
            .filter_map(|cell| cell.proxy.pid())
            .for_each(process::pause),
        false => network::change_link(serving.host, front.host, |link| link.cuts += 1),
    }
    let commands = [
        &["BLPOP", "unused", "0"][..],
        &["GET", "unused"],
        &["GET", "unused"],
    ];
    join_all(
        connections
            .iter_mut()
            .zip(commands)
            .map(async |(connection, command)| {
                let deadline = RELEASE_DEADLINE + Duration::from_millis(500);
                if env.timeout(deadline, connection.call(command)).await.is_err() {
                    fail(&format!(
                        "a front neither answers nor closes: {command:?}, while {} is silent",
                        serving.name
                    ));
                }
            }),
    )
    .await;
    machine::count("a front gives up a silent cell");
}
