//! Tests that data which earlier versions stored can still be read completely.
//!
//! `stored/format-N.tar.gz` holds the data directories of three nodes, and an archive, all written by the first release with format N. The
//! stored journal contains values of all types, a base (an RDB snapshot), and a failover that happened after the base was made. The tarball
//! also holds the journal's dataset, exported with that release's `redoubt export`.
//!
//! `stored/named-journals.tar.gz` has three nodes with a catalog of named journals. The journal `shop` has a quota, a base, and some writes
//! after the base. The journal `gone` was deleted, and `blog` is empty. `default` was compacted before `blog` was created. The exported
//! dataset in this tarball is that of `shop`.
//!
//! `stored/settings.tar.gz` has three nodes, an archive and an exported file with users and a parameter, from the last release that stored
//! them only as a whole. The user `early` is in the state of a trimmed log, and `late` is in an entry after it. The server lists `late`
//! with rules that it would refuse.
//!
//! `stored/0.1.3.tar.gz` has the folders `source` and `mirror`, with three nodes each. The programs of 0.1.3 wrote it on loopback, with
//! editlogs of 64 KiB and no retention. Leases of 9 s kept the logs short.
//!
//! 1. An operator and one agent deployed `declaration.toml`: the dataset `orders`, with two shards, one cell for each, and an archive.
//!    Then the operator stopped, because it would have moved the slots back.
//! 2. A client set each `key:N` to N, from 0 to 19. It created the user `reports` in the first shard, and closed that user's connections.
//! 3. `redoubt mirror add --dataset orders` paired the regions, and the slots 0-2999 moved to `orders-2`.
//! 4. The client set the keys up to 39, and wrote and deleted large values. Both shards were compacted, and the nodes trimmed them.
//! 5. The slots 14000-16383 moved to `orders-1`, and the client set the keys up to 59.
//! 6. `redoubt shards export` wrote `dataset.rdb`, and `redoubt operator events` wrote `events.json`. Then all programs got SIGTERM.

use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_tests::sharded::{CellOptions, Sharded, key_in_slot};
use redoubt_tests::{
    Cell, NodeSet, Program, assert_contains, client_config, connect, contains, ensure, eventually,
    free_address, read_journal_bytes, redoubt, redoubt_until_success, run_commands, succeeded, summary,
    tail_of, take_over_and_write, wait_until_confirmed, words_of,
};
use redoubt_types::HolderId;
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// Every format that was ever released.
const FORMATS: [&str; 1] = ["format-1"];

fn unpack(format: &str) -> tempfile::TempDir {
    unpack_folder(format, format)
}

fn unpack_folder(tarball: &str, folder: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let packed = format!(
        "{}/system/releases/stored/{tarball}.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    let unpacked = std::process::Command::new("tar")
        .args(["-xzf", &packed, "--strip-components=1", "-C"])
        .arg(dir.path())
        .arg(folder)
        .status();
    assert!(unpacked.unwrap().success());
    dir
}

/// Compares the result of `redoubt export` with the stored dataset.
async fn assert_exports(source: &[&str], stored: &Path) {
    assert_writes_dataset(&[&["export"], source].concat(), stored).await;
}

/// Runs a command whose last argument is a new RDB file, and compares that file with the stored dataset.
async fn assert_writes_dataset(command: &[&str], stored: &Path) {
    let file = stored.join("now.rdb");
    let path = file.to_string_lossy().into_owned();
    let out = succeeded(redoubt(&[command, &[&path]].concat()).await);
    let (now, original) = (summary(&file), summary(&stored.join("dataset.rdb")));
    assert!(original.keys > 0);
    assert_eq!(
        (now.meaning, now.keys),
        (original.meaning, original.keys),
        "{out}"
    );
    std::fs::remove_file(file).unwrap();
}

#[tokio::test]
async fn data_of_every_released_format_is_fully_readable() {
    for format in FORMATS {
        let dir = unpack(format);
        let stored = dir.path().to_owned();

        // The nodes get new addresses, so they must find each other.
        let addresses = [free_address(), free_address(), free_address()];
        let nodes = [1, 2, 3].map(|n| {
            let (name, address) = (format!("journal-{n}"), &addresses[n - 1]);
            let data = stored.join(&name).to_string_lossy().into_owned();
            let log = stored.join(format!("{name}.log"));
            let args = ["--name", &name, "--listen", address, "--dir", &data];
            Program::start(
                "redoubt-journal",
                &[&args[..], &["--peers", &addresses[0]]].concat(),
                &log,
            )
        });
        let endpoints = addresses.join(",");
        redoubt_until_success(&["status", "--endpoints", &endpoints], SOON).await;
        succeeded(redoubt(&["verify", "--endpoints", &endpoints]).await);
        assert_exports(&["--endpoints", &endpoints], &stored).await;

        // A new writer can continue the journal.
        let config = client_config(addresses.to_vec(), "default");
        let client = Client::new(Env::real(), config);
        let holder = HolderId::new(7).unwrap();
        let claim = client.acquire(holder, "next", Duration::from_secs(3), SOON).await;
        let position = claim.unwrap().position;
        assert!(position.tail.get() > 0 && position.groups > 0, "{position:?}");

        let archive = stored.join("archive").to_string_lossy().into_owned();
        succeeded(redoubt(&["archive", "verify", &archive]).await);
        assert_exports(&["--archive", &archive], &stored).await;
        drop(nodes);
    }
}

/// Starts three nodes on the stored data directories of `format`.
fn open(format: &str) -> NodeSet {
    NodeSet::open(
        unpack(format),
        "--editlog-bytes 64KiB --named-editlog-bytes 64KiB",
    )
}

#[tokio::test]
async fn a_directory_of_format_1_gets_named_journals_and_keeps_its_data() {
    let mut nodes = open("format-1");
    nodes.create(&["shop"]).await;
    take_over_and_write(&nodes.client("shop"), b"key", b"only in shop").await;
    nodes.kill_all().await;
    (0..3).for_each(|node| nodes.start_node(node));

    for node in 0..3 {
        assert!(contains(
            &read_journal_bytes(&nodes.client_at(node, "shop")).await,
            b"only in shop"
        ));
        let client = nodes.client("default");
        wait_until_confirmed(&client, nodes.address(node), SOON).await;
    }
    nodes.run(&["verify"]).await;
    assert_exports(&["--endpoints", &nodes.endpoints()], nodes.dir()).await;
}

#[tokio::test]
async fn stored_named_journals_open_whole() {
    let nodes = open("named-journals");
    nodes.create(&["next"]).await;
    eventually("all copies", SOON, || nodes.all_copies_vote()).await;
    for node in 0..3 {
        let listed = nodes.list(node).await.unwrap();
        let found: Vec<_> = listed
            .iter()
            .map(|l| (l.name.as_str(), l.number, l.quota.and_then(|q| q.disk_bytes)))
            .collect();
        assert_eq!(
            found,
            [
                ("default", 0, None),
                ("shop", 1, Some(64 << 20)),
                ("blog", 3, None),
                ("next", 4, None)
            ]
        );
    }
    nodes.wait_for_spread_leaders().await;
    nodes.run(&["verify", "--journal", "shop"]).await;
    assert_exports(
        &["--endpoints", &nodes.endpoints(), "--journal", "shop"],
        nodes.dir(),
    )
    .await;
    take_over_and_write(&nodes.client("blog"), b"key", b"value").await;
}

#[tokio::test]
async fn stored_users_and_parameters_open_whole_and_take_edits() {
    let mut nodes = open("settings");
    let path = |name: &str| nodes.dir().join(name).display().to_string();
    let (endpoints, archive, file) = (nodes.endpoints(), path("archive"), path("exported.settings"));
    let expected = std::fs::read_to_string(path("list.txt")).unwrap();
    nodes.create(&["copy"]).await;
    nodes
        .run(&["settings", "import", &file, "--journal", "copy"])
        .await;
    for source in [
        &["--endpoints", &endpoints][..],
        &["--endpoints", &endpoints, "--journal", "copy"],
        &["--archive", &archive],
    ] {
        assert_eq!(
            succeeded(redoubt(&[&["settings", "list"], source].concat()).await),
            expected
        );
    }

    let cell = Cell::start(&nodes, "default").await;
    cell.wait_until_serving().await;
    let commands = "AUTH late secret|SET any 1|AUTH default any|ACL SETUSER early off|CLIENT KILL USER early";
    run_commands(&mut connect(cell.port).await, commands).await;
    nodes.kill_all().await;
    (0..3).for_each(|node| nodes.start_node(node));
    let listed = succeeded(redoubt(&["settings", "list", "--endpoints", &endpoints]).await);
    assert_eq!(
        listed,
        expected.replace("user early on", "user early off sanitize-payload")
    );
}

#[tokio::test]
async fn stored_shards_with_their_mirror_and_the_operators_journal_open_whole() {
    let [mut source, mut mirror] =
        ["source", "mirror"].map(|it| NodeSet::open(unpack_folder("0.1.3", it), ""));
    source.set_flag("--remote-endpoints", &mirror.endpoints());
    mirror.set_flag("--remote-endpoints", &source.endpoints());
    for nodes in [&mut source, &mut mirror] {
        nodes.kill_all().await;
        (0..3).for_each(|node| nodes.start_node(node));
    }
    let stored = source.dir();
    let run = async |line: String| redoubt_until_success(&words_of(&line), SOON).await;
    let [at_source, at_mirror] = [&source, &mirror].map(|nodes| format!("--endpoints {}", nodes.endpoints()));

    for place in [
        &at_source,
        &at_mirror,
        &format!("--archive {}/archive", stored.display()),
    ] {
        let users = run(format!("settings list --journal orders-1 {place}")).await;
        assert_contains(&users, &["user reports on"]);
        assert_writes_dataset(&words_of(&format!("shards export orders {place}")), stored).await;
    }
    for place in [&at_source, &at_mirror] {
        for shard in ["orders-1", "orders-2"] {
            run(format!("verify --journal {shard} {place}")).await;
        }
    }

    // Only the operator's journal can tell it of the instance, because this declaration has none and no agent runs.
    let declaration = stored.join("empty.toml");
    std::fs::write(
        &declaration,
        format!("clusters.east.hosts.a1 = '{}'", free_address()),
    )
    .unwrap();
    let operator = format!("operator {at_source} --declaration {}", declaration.display());
    let plan = run(format!("{operator} plan")).await;
    assert_contains(&plan, &["orders-1: it is missing", "orders-2: it is missing"]);
    run(format!("verify --journal operator {at_source}")).await;
    let events = run(format!("{operator} --output json events")).await;
    assert_eq!(
        events,
        std::fs::read_to_string(stored.join("events.json")).unwrap()
    );

    // New cells serve the moved slots, and the mirror copies their writes.
    let mut sharded = Sharded::start_on(source, 0, 0, CellOptions::default()).await;
    sharded.dataset = "orders".to_owned();
    sharded.start_cells([1, 2], 1).await;
    let slots = sharded.record(1).await.slots;
    assert_eq!(slots, "3000-8191,14000-16383".parse().unwrap());
    let mut client = sharded.client();
    for number in 0..60 {
        assert_eq!(
            client.query::<u32>(("GET", format!("key:{number}"))).await,
            number
        );
    }
    client
        .exec(("SET", key_in_slot(14_000, "new"), "after the upgrade"))
        .await;
    let tail = tail_of(&sharded.journal(1), SOON).await;
    eventually("the write at the mirror", SOON, || async {
        let copied = tail_of(&mirror.client("orders-1"), SOON).await;
        ensure(copied >= tail, copied)
    })
    .await;
}
