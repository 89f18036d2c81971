//! Compares a deployment after a tenth of ten years' history with the same deployment after all of it. `make aged` runs that test. The
//! last release generates the first tenth, so its stores must open and restore.

use crate::bases::archive::wait_for_archive;
use crate::failover::planned::cells::{two_cells, wait_for_roles};
use crate::support::history::{now, take_over_at};
use redoubt_env::Env;
use redoubt_tests::{
    DevCluster, Options, REDIS_SERVER, Server, ensure, eventually, exec, format_time, isolated,
    journal_client, query, succeeded, words_of,
};
use redoubt_types::WallTime;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(300);
/// The counts of one year.
const TAKEOVERS: usize = 2000;
const MEMBER_CHANGES: usize = 3;
const USER_EDITS: usize = 500;
const ROUNDS: usize = 5;

/// Returns the files in the archive's folder `name`, in the order of their names.
fn objects(archive: &Path, name: &str) -> Vec<PathBuf> {
    let folders = fs::read_dir(archive)
        .unwrap()
        .map(|it| it.unwrap().path().join("default").join(name));
    let files = folders.flat_map(|folder| fs::read_dir(folder).into_iter().flatten());
    let mut paths = Vec::from_iter(files.map(|it| it.unwrap().path()));
    paths.retain(|path| !path.to_string_lossy().contains('#'));
    paths.sort();
    paths
}

fn options(archive: &Path) -> Options {
    let archiving = format!("--archive {} --archive-every 1s", archive.display());
    two_cells().no_sync_delay().flags("replay", &archiving)
}

/// Returns the bytes that this network's programs have sent to each other.
fn traffic() -> u64 {
    let table = fs::read_to_string("/proc/net/dev").unwrap();
    let counters = table.lines().find_map(|line| line.trim().strip_prefix("lo:"));
    counters
        .unwrap()
        .split_whitespace()
        .next()
        .unwrap()
        .parse()
        .unwrap()
}

async fn settle(cluster: &DevCluster) {
    eventually("a well journal", SOON, || async {
        let (code, out, _) = cluster.admin(&["health", "--output=json"]).await;
        let verdict: serde_json::Value = serde_json::from_str(&out).map_err(|_| out.clone())?;
        ensure(code == 0, verdict.to_string())
    })
    .await;
}

/// Makes the takeovers at `times`, and starts the cells again.
async fn add_takeovers(cluster: &DevCluster, times: impl IntoIterator<Item = WallTime>) {
    for proxy in ["proxy-1", "proxy-2"] {
        cluster.dev("stop", proxy).await;
    }
    take_over_at(&cluster.journal(), times).await;
    for proxy in ["proxy-1", "proxy-2"] {
        cluster.dev("start", proxy).await;
    }
    settle(cluster).await;
}

/// Returns the time and the value of a last write, which a base follows.
async fn add_years(cluster: &DevCluster, years: usize) -> (WallTime, u64) {
    for _ in 0..years {
        add_takeovers(cluster, now(TAKEOVERS)).await;
        for node in (1..=3).cycle().take(MEMBER_CHANGES) {
            cluster.wipe_and_replace(&format!("journal-{node}")).await;
            settle(cluster).await;
        }
        let mut client = cluster.connect("proxy-1").await;
        for user in now(USER_EDITS / 2)
            .enumerate()
            .map(|(number, time)| format!("user-{time}-{number}"))
        {
            exec(&mut client, ("ACL", "SETUSER", &user, "on", ">secret", "+get")).await;
            exec(&mut client, ("ACL", "DELUSER", &user)).await;
        }
        cluster.compact().await;
    }
    let value = query(&mut cluster.connect("proxy-1").await, ("INCR", "generated")).await;
    let time = Env::real().wall();
    cluster.compact().await;
    (time, value)
}

/// Returns the value of the generated counter, as `redoubt restore` with `flags` gives it.
async fn restored(cluster: &DevCluster, flags: &str) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().to_str().unwrap();
    let line = format!("restore {flags} --redis-server {REDIS_SERVER} --rdb {folder}/dump.rdb");
    succeeded(cluster.redoubt(&words_of(&line)).await);
    let server = Server::start(&["--dir", folder, "--dbfilename", "dump.rdb"]).await;
    query(
        &mut redoubt_tests::connect(server.port).await,
        ("GET", "generated"),
    )
    .await
}

/// Returns the median milliseconds of `action`.
async fn median_ms(cluster: &DevCluster, action: impl AsyncFn()) -> u64 {
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        settle(cluster).await;
        let began = Instant::now();
        action().await;
        times.push(began.elapsed().as_millis() as u64);
    }
    times.sort_unstable();
    times[ROUNDS / 2]
}

async fn measure(cluster: &DevCluster, archive: &Path) -> BTreeMap<String, u64> {
    let mut figures = BTreeMap::new();
    let health = async || drop(succeeded(cluster.admin(&["health"]).await));
    figures.insert("ms of `health`".to_owned(), median_ms(cluster, health).await);
    let takeover = async || {
        succeeded(cluster.admin(&["failover"]).await);
        exec(&mut cluster.connect("proxy-1").await, ("SET", "after", "")).await;
    };
    figures.insert(
        "ms of `failover` and a write".to_owned(),
        median_ms(cluster, takeover).await,
    );
    let ([_, standby], follower) = (
        wait_for_roles(cluster).await,
        cluster.other_nodes(&cluster.leader().await),
    );
    for (kind, name) in [
        ("node", &*follower[0]),
        ("proxy", standby.proxy),
        ("replay", standby.replay),
    ] {
        let restart = async || {
            cluster.dev("stop", name).await;
            cluster.dev("start", name).await;
            settle(cluster).await;
        };
        figures.insert(
            format!("ms from a {kind}'s restart until the journal is well"),
            median_ms(cluster, restart).await,
        );
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    let before = traffic();
    tokio::time::sleep(Duration::from_secs(30)).await;
    figures.insert(
        "bytes of idle traffic a second".to_owned(),
        (traffic() - before) / 30,
    );
    let newest = objects(archive, "stream").pop().unwrap();
    figures.insert(
        "bytes of an archive object".to_owned(),
        fs::metadata(newest).unwrap().len(),
    );
    figures
}

#[test]
#[ignore = "takes ten minutes, and needs the last release: `make aged`"]
fn the_tenth_year_costs_as_much_as_the_first() {
    if let Some(dir) = isolated() {
        tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(compare_years(&dir.join("archive")));
    }
}

async fn compare_years(archive: &Path) {
    let (mut released, url) = (options(archive), archive.to_str().unwrap());
    released.programs = Some(
        std::env::var_os("UPGRADE_FROM_BIN_DIR")
            .expect("run `make aged`")
            .into(),
    );
    let mut cluster = DevCluster::start(released).await;
    // That release carries this wrong time on in every base.
    add_takeovers(
        &cluster,
        now(1).map(|time| time.plus(Duration::from_secs(365 * 86_400))),
    )
    .await;
    let (time, value) = add_years(&cluster, 1).await;
    exec(&mut cluster.connect("proxy-1").await, ("INCR", "generated")).await;
    cluster.compact().await;
    let journal = cluster.describe(SOON).await;
    assert!(journal.base.unwrap().captured > Env::real().wall());
    wait_for_archive(&cluster, url, journal.position.tail.get(), 1).await;
    cluster.down().await;
    let stored = [objects(archive, "stream"), objects(archive, "bases")].concat();
    let contents = || Vec::from_iter(stored.iter().map(|path| fs::read(path).unwrap()));
    let released_contents = contents();

    cluster.use_own_programs();
    cluster.up().await;
    let sources = [
        format!("--endpoints {}", cluster.endpoints().join(",")),
        format!("--archive {url}"),
    ];
    let check_restores = async |time, value, latest| {
        wait_for_archive(&cluster, url, cluster.describe(SOON).await.position.tail.get(), 1).await;
        for source in &sources {
            assert_eq!(
                restored(&cluster, &format!("{source} --to-time {}", format_time(time))).await,
                value
            );
            assert_eq!(restored(&cluster, &format!("{source} --latest")).await, latest);
        }
    };
    check_restores(time, value, value + 1).await;
    let first = measure(&cluster, archive).await;
    let (_, latest) = add_years(&cluster, 9).await;
    let tenth = measure(&cluster, archive).await;
    for (name, first) in &first {
        println!("{name}: {first} after one year, {} after ten", tenth[name]);
    }
    check_restores(time, value, latest).await;
    succeeded(cluster.redoubt(&["archive", "verify", url]).await);
    assert!(contents() == released_contents, "an object has changed");
    let idle = "bytes of idle traffic a second";
    assert!(tenth[idle] < first[idle] + first[idle] / 4);
    assert!(tenth["bytes of an archive object"] < 1500);
    cluster.down().await;
}

#[tokio::test]
async fn past_takeovers_enlarge_no_answer_and_no_archive_object() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::default().replicas(0).flags(
        "replay",
        &format!("--archive {} --archive-every 50ms", dir.path().display()),
    );
    let mut cluster = DevCluster::start(options).await;
    cluster.dev("stop", "proxy-1").await;
    take_over_at(&cluster.journal(), now(150)).await;
    let (url, tail) = (
        dir.path().to_str().unwrap(),
        cluster.describe(SOON).await.position.tail,
    );
    wait_for_archive(&cluster, url, tail.get(), 0).await;
    take_over_at(&cluster.journal(), now(1)).await;
    wait_for_archive(&cluster, url, tail.get() + 1, 0).await;
    let bytes = fs::metadata(objects(dir.path(), "stream").pop().unwrap())
        .unwrap()
        .len();
    assert!(bytes < 1500, "{bytes}");
    assert_eq!(
        restored(&cluster, &format!("--archive {url} --latest")).await,
        151
    );

    let relay = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = relay.local_addr().unwrap().to_string();
    let client = journal_client(std::slice::from_ref(&endpoint), "default");
    let node = cluster.component(&cluster.leader().await).address;
    let relaying = async {
        let (mut caller, _) = relay.accept().await.unwrap();
        let mut node = tokio::net::TcpStream::connect(node).await.unwrap();
        tokio::io::copy_bidirectional(&mut caller, &mut node)
            .await
            .unwrap()
            .1
    };
    let asking = async move {
        for _ in 0..20 {
            assert!(
                client
                    .describe_node(&endpoint, false)
                    .await
                    .unwrap()
                    .lineage
                    .len()
                    > 150
            );
        }
    };
    let (received, ()) = tokio::join!(relaying, asking);
    assert!(received < 30_000, "{received} bytes in 20 answers");
    cluster.down().await;
}
