//! Tests that a journal of the earlier release gets a mirror only after every node and cell of both regions is upgraded.

use super::cluster::{SOON, Version};
use super::versions;
use redoubt_tests::{
    Program, assert_contains, eventually, free_address, journal_client, read_journal_bytes, redoubt,
    succeeded, take_over_and_write, words_of,
};

#[tokio::test]
async fn one_node_or_cell_of_the_earlier_release_prevents_a_pair() {
    let ((earlier, today), dir) = (versions(), tempfile::tempdir().unwrap());
    let regions: [[String; 3]; 2] = std::array::from_fn(|_| std::array::from_fn(|_| free_address()));
    let start = async |region: usize, node: usize, version: &Version| {
        let (data, address) = (
            dir.path().join(format!("{region}-{node}")),
            &regions[region][node],
        );
        let mut flags = format!(
            "--name node-{node} --dir {} --listen {address} --segment-bytes 65536",
            data.display()
        );
        if version.has_node_flag("--remote-endpoints").await {
            flags += &format!(" --remote-endpoints {}", regions[1 - region][..2].join(","));
        }
        let program = Program::start(
            &version.program("journal"),
            &words_of(&flags),
            &data.with_extension("log"),
        );
        let client = journal_client(&regions[region], "default");
        eventually("the node", SOON, || client.identify(address)).await;
        program
    };
    // No request goes to the last node of a region, so the leader must find out its version.
    let [source, mirror] = regions
        .each_ref()
        .map(|nodes| journal_client(&nodes[..2], "default"));
    let add = format!(
        "mirror add --endpoints {} --to {}",
        regions[0][..2].join(","),
        regions[1][..2].join(",")
    );
    let assert_refused = async |cause: &str| {
        if !earlier.has_node_flag("--remote-endpoints").await {
            let (code, _, error) = redoubt(&words_of(&add)).await;
            assert_eq!(code, 1, "{error}");
            assert_contains(&error, &[cause, "upgrade it first"]);
        }
        for journal in [&source, &mirror] {
            assert_eq!(journal.describe_with_region(SOON).await.unwrap().1, None);
        }
    };

    let mut nodes = [Vec::new(), Vec::new()];
    for (region, nodes) in nodes.iter_mut().enumerate() {
        for node in 0..3 {
            nodes.push(start(region, node, &earlier).await);
        }
        succeeded(redoubt(&["bootstrap", "--endpoints", &regions[region].join(",")]).await);
    }
    take_over_and_write(&source, b"key", b"value").await;
    for (region, side, journal) in [(0, "at the source", &source), (1, "at the mirror", &mirror)] {
        assert_refused(side).await;
        futures_util::future::join_all(nodes[region].drain(..).map(Program::kill)).await;
        nodes[region].extend([start(region, 0, &today).await, start(region, 1, &today).await]);
        journal.describe(SOON).await.unwrap();
        nodes[region].push(start(region, 2, &earlier).await);
    }
    for (region, cause) in [(1, "at the mirror: node-2"), (0, "at the source: node-2")] {
        assert_refused(cause).await;
        nodes[region].remove(2).kill().await;
        nodes[region].push(start(region, 2, &today).await);
    }
    // A proxy reports its cell even while its server is down.
    let flags = format!(
        "--name cell --endpoints {} --listen {} --upstream {} --replay {}",
        regions[0].join(","),
        free_address(),
        free_address(),
        free_address()
    );
    let run_proxy = async |version: &Version, former| {
        let proxy = Program::start(
            &version.program("proxy"),
            &words_of(&flags),
            &dir.path().join("proxy.log"),
        );
        let holder = eventually("the cell's report", SOON, || async {
            let cells = source
                .status()
                .await
                .into_iter()
                .flat_map(|(_, status)| status)
                .flat_map(|status| status.cells);
            cells
                .map(|(cell, _)| Some(cell.holder))
                .find(|holder| *holder != former)
                .ok_or("none yet")
        });
        (proxy, holder.await)
    };
    let (proxy, holder) = run_proxy(&earlier, None).await;
    assert_refused("at the source: cell").await;
    proxy.kill().await;
    let _proxy = run_proxy(&today, holder).await;
    succeeded(redoubt(&words_of(&add)).await);
    assert_eq!(
        read_journal_bytes(&mirror).await,
        read_journal_bytes(&source).await
    );
}
