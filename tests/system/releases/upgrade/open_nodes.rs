//! A deployment whose nodes listen beyond loopback without TLS keeps serving while its first upgraded node names the missing step.

use super::cluster::SOON;
use super::versions;
use redoubt_tests::{CellPlan, Process, TokenWriters, assert_contains, isolated, succeeded, words_of};
use std::process::Command;

/// The test gives this address to the loopback interface of its private network.
const IP: &str = "10.77.0.1";

#[tokio::test]
async fn the_first_upgraded_open_node_names_its_flag_while_the_others_serve() {
    let Some(dir) = isolated() else { return };
    let line = format!("address add {IP}/32 dev lo");
    assert!(
        Command::new("ip")
            .args(words_of(&line))
            .status()
            .unwrap()
            .success()
    );
    let (earlier, today) = versions();
    let node = |version: &super::Version, number: u16| {
        let name = format!("journal-{number}");
        let launcher = version.launcher(&name, &dir).ip(IP);
        launcher.node(&name, 7100 + number, "--editlog-bytes 4MiB --reserve-bytes 4MiB")
    };
    let mut nodes = [0, 1, 2].map(|number| node(&earlier, number));
    nodes.iter_mut().for_each(Process::start);
    let endpoints = format!("{IP}:7100,{IP}:7101,{IP}:7102");
    succeeded(
        earlier
            .redoubt(&dir, &[], &format!("bootstrap --endpoints {endpoints}"))
            .await,
    );
    let mut cell = earlier
        .launcher("cell", &dir.join("cell"))
        .cell(CellPlan::new("cell", &endpoints));
    cell.start().await;
    let writers = TokenWriters::start(cell.port, 1, "open");
    writers.wait_for_progress(20, SOON).await;

    nodes[0].stop_cleanly().await;
    let mut upgraded = node(&today, 0);
    upgraded.env.clear();
    upgraded.start();
    assert!(!upgraded.wait_for_exit(SOON).await.success());
    assert_contains(
        &upgraded.log(),
        &["anyone who reaches 10.77.0.1:7100", "--allow-plaintext"],
    );
    writers.wait_for_progress(20, SOON).await;

    // The writes can only go on if the upgraded node takes part in the quorum.
    upgraded.add_flags("--allow-plaintext");
    upgraded.start();
    nodes[1].stop_cleanly().await;
    writers.wait_for_progress(20, SOON).await;
    writers.stop().await;
}
