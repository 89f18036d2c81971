//! Tests that the dataset can be restored to any point in time from the archive alone, when no journal node is left.

use redoubt_tests::{
    ClientProgram, DevCluster, Options, Program, REDIS_SERVER, Random, RecordedStream, Server, TokenWriters,
    assert_restored, connect, ensure, env_seed, eventually, exec, flip_bit, format_time, free_address,
    run_commands, succeeded, summary, tail_of, wait_equal, wait_for_log, words_of, write_all_types,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

fn options(url: &str) -> Options {
    let options = Options::default()
        .no_sync_delay()
        .flags("journal", "--editlog-bytes=65536 --archive")
        .arg("journal", url);
    options
        .flags("replay", "--archive-every 1s --archive")
        .arg("replay", url)
}

/// Waits until the archive reaches `offset` and has at least `bases` bases. Returns the output of `redoubt archive list`.
pub(crate) async fn wait_for_archive(
    cluster: &DevCluster,
    url: &str,
    offset: u64,
    bases: usize,
) -> serde_json::Value {
    eventually("an archive of all that was written", SOON, || async {
        let (code, out, err) = cluster
            .redoubt(&["archive", "list", url, "--output", "json"])
            .await;
        if code != 0 {
            return Err(err);
        }
        let listed: serde_json::Value = serde_json::from_str(&out).unwrap();
        let is_complete =
            listed["to"].as_u64().unwrap() >= offset && listed["bases"].as_array().unwrap().len() >= bases;
        if is_complete { Ok(listed) } else { Err(out) }
    })
    .await
}

#[tokio::test]
async fn any_moment_is_restored_from_the_archive_when_no_journal_node_is_left() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("archive");
    let url = archive.to_string_lossy().into_owned();
    let mut cluster = DevCluster::start(options(&url)).await;
    let recording = RecordedStream::start(&cluster.journal());
    let port = cluster.port("proxy-1");
    write_all_types(&mut connect(port).await).await;
    let tokens = TokenWriters::start(port, 4, "archive");
    tokens.wait_for_progress(1000, SOON).await;
    cluster.compact().await;
    tokens.wait_for_progress(1000, SOON).await;
    drop(tokens.stop().await);
    let tail = tail_of(&cluster.journal(), SOON).await.get();
    recording.wait_for_offset(tail).await;
    let listed = wait_for_archive(&cluster, &url, tail, 1).await;
    let (code, out, err) = cluster.admin(&["status"]).await;
    assert!(code == 0 && out.contains(&url), "status lists it: {out}{err}");
    // A node that lost its disk fetches the base from the archive, not from the serving nodes.
    let lost = cluster.leader().await;
    cluster.wipe_and_replace(&lost).await;
    eventually("the base comes out of the archive", SOON, || {
        let log = cluster.log(&lost);
        let got = log
            .lines()
            .any(|line| line.contains("fetched the journal's base") && line.contains(&url));
        std::future::ready(if got { Ok(()) } else { Err(log) })
    })
    .await;
    // Stop the whole cluster, not only the journal.
    cluster.down().await;

    let transactions: Vec<_> = recording
        .transactions()
        .into_iter()
        .filter(|(end, _)| *end <= tail)
        .collect();
    let seed = env_seed("REDOUBT_TEST_SEED");
    println!("{} groups, {listed}", transactions.len());
    let mut random = Random::new(seed, 0);
    for n in 0..4 {
        let (end, captured) = transactions[random.below(transactions.len() as u64) as usize];
        let (to, value, end) = if n % 2 == 0 {
            ("--to-offset", end.to_string(), end)
        } else {
            let before_later = transactions.iter().take_while(|(_, c)| *c <= captured).last();
            ("--to-time", format_time(captured), before_later.unwrap().0)
        };
        let file = dir.path().join(format!("{n}.rdb"));
        let rdb = file.to_string_lossy().into_owned();
        let mut args = vec!["restore", "--archive", &url, to, &value];
        args.extend(["--rdb", &rdb, "--redis-server", REDIS_SERVER]);
        let result = cluster.redoubt(&args).await;
        assert_restored(&recording, &format!("{to} {value}"), result, &file, end).await;
    }
    let out = succeeded(cluster.redoubt(&["tail", "--archive", &url]).await);
    assert!(out.lines().count() >= transactions.len(), "all of it can be read");

    // Apply the archive through an ordinary client connection. A server that does not allow REPLICAOF needs this mode.
    let target = Server::start(&[]).await;
    let into = format!("redis://{}", target.address());
    let log = dir.path().join("replay.log");
    for args in [
        &["--into", &into, "--until-tail", "--from-archive", &url][..],
        &["--into", &into, "--let-go"],
    ] {
        let ended = Program::start("redoubt-replay", args, &log)
            .wait_for_exit(SOON)
            .await;
        assert!(ended.success(), "{}", std::fs::read_to_string(&log).unwrap());
    }
    let mut conn = target.connect().await;
    run_commands(&mut conn, "DEL redoubt:position").await;
    let replayed = recording.replay_until(tail).await;
    let mut expected = replayed.server.connect().await;
    run_commands(&mut expected, "REPLICAOF NO ONE").await;
    wait_equal(&mut conn, &mut expected).await;

    succeeded(cluster.redoubt(&["archive", "verify", &url]).await);
    let objects = files(&archive);
    let object = &objects[random.below(objects.len() as u64) as usize];
    let len = std::fs::metadata(object).unwrap().len();
    flip_bit(object, random.below(len));
    let (code, out, err) = cluster.redoubt(&["archive", "verify", &url]).await;
    assert!(
        code == 1 && out.contains("damage: "),
        "{}: {out}{err}",
        object.display()
    );
}

/// Starts an S3 server on loopback. Returns it and the environment variables that point to it.
async fn s3(args: &[&str]) -> (ClientProgram, Vec<(&'static str, String)>) {
    let mut s3 = ClientProgram::start("s3.py", args);
    let port = s3.wait_for_line("serving", SOON).await.pop().unwrap();
    let set = |name, value: &str| (name, value.to_owned());
    let env = vec![
        set("AWS_ENDPOINT_URL", &format!("http://127.0.0.1:{port}")),
        set("AWS_ALLOW_HTTP", "true"),
        set("AWS_ACCESS_KEY_ID", "anybody"),
        set("AWS_SECRET_ACCESS_KEY", "anything"),
        set("AWS_REGION", "us-east-1"),
    ];
    (s3, env)
}

#[tokio::test]
async fn a_store_without_conditional_writes_has_a_single_writer() {
    let (_s3, env) = s3(&["careless"]).await;
    let url = "s3://archive/redis/one";
    let options = Options {
        env: env.clone(),
        ..options(url)
    };
    let mut cluster = DevCluster::start(options).await;
    let mut client = cluster.connect("proxy-1").await;
    write_all_types(&mut client).await;
    let endpoints = cluster.endpoints().join(",");
    let compact_dir = cluster.dir.to_string_lossy().into_owned();
    let start_replay = |name: &str, url: &str, every: &str| {
        let listen = free_address();
        let line = format!(
            "--listen {listen} --endpoints {endpoints} --compact-dir {compact_dir} --name {name} --archive {url} --archive-every {every}"
        );
        let log = cluster.dir.with_extension(format!("{name}.log"));
        Program::start_with_env(&env, "redoubt-replay", &words_of(&line), &log)
    };
    let second = start_replay("second", url, "1s");
    let empty_url = "s3://archive/redis/empty";
    let _third = start_replay("third", empty_url, "1h");
    let tail = async || tail_of(&cluster.journal(), SOON).await.get();
    wait_for_archive(&cluster, url, tail().await, 0).await;
    eventually("a replay that stands by", SOON, || async {
        let (_, out, err) = cluster.redoubt(&["status", "--endpoints", &endpoints]).await;
        ensure(out.contains("standby"), out + &err)
    })
    .await;
    wait_for_log("If-None-Match", SOON, || second.log()).await;

    // A writer reports itself before its first upload, or a standby would become a second writer.
    eventually(
        "the report of a writer that has uploaded nothing",
        SOON,
        || async {
            let (_, out, _) = cluster.redoubt(&["status", "--endpoints", &endpoints]).await;
            let is_shown = out
                .lines()
                .any(|line| line.contains(empty_url) && !line.contains("standby"));
            if is_shown { Ok(()) } else { Err(out) }
        },
    )
    .await;
    let (code, out, _) = cluster.redoubt(&["archive", "list", empty_url]).await;
    assert_ne!(code, 0, "the archive is empty: {out}");

    // The second replay takes over.
    cluster.dev("stop", "replay-1").await;
    run_commands(&mut client, "SET more 1").await;
    wait_for_archive(&cluster, url, tail().await, 0).await;
    succeeded(cluster.redoubt(&["archive", "verify", url]).await);
    cluster.down().await;
}

#[tokio::test]
async fn an_archive_in_a_bucket_with_amazons_object_lock_is_written_and_read() {
    let (_s3, env) = s3(&["locked"]).await;
    let url = "s3://archive/redis/one";
    let options = Options { env, ..options(url) };
    let mut cluster = DevCluster::start(options).await;
    write_all_types(&mut cluster.connect("proxy-1").await).await;
    let endpoints = cluster.endpoints().join(",");
    succeeded(cluster.redoubt(&["compact", "--endpoints", &endpoints]).await);
    let tail = tail_of(&cluster.journal(), SOON).await.get();
    wait_for_archive(&cluster, url, tail, 1).await;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let restore = async |source: [&str; 2], rdb: &str| {
        let offset = tail.to_string();
        let args = [&["restore", "--to-offset", &offset, "--rdb", rdb][..], &source].concat();
        succeeded(cluster.redoubt(&args).await);
        summary(Path::new(rdb))
    };
    let expected = restore(["--endpoints", &endpoints], &path("journal.rdb")).await;
    let restored = restore(["--archive", url], &path("archive.rdb")).await;
    assert_eq!((restored.digest, restored.keys), (expected.digest, expected.keys));
    succeeded(cluster.redoubt(&["archive", "verify", url]).await);
    cluster.down().await;
}

#[tokio::test]
async fn a_google_bucket_that_keeps_its_objects_passes_each_check_and_a_restarted_replay_goes_on() {
    let (_store, amazon) = s3(&[]).await;
    let (url, endpoint) = ("gs://google/redis", amazon[0].1.clone());
    let env = vec![
        ("GOOGLE_BASE_URL", endpoint),
        ("GOOGLE_BEARER_TOKEN", "anything".to_owned()),
        ("GOOGLE_ALLOW_HTTP", "true".to_owned()),
    ];
    let variables = Vec::from_iter(env.iter().map(|(name, value)| (name.to_string(), value.clone())));
    for _host in 0..3 {
        let archive = redoubt_archive::Archive::at_with(url, &variables).unwrap();
        archive.check_access().await.unwrap();
    }
    let mut cluster = DevCluster::start(Options { env, ..options(url) }).await;
    let mut client = cluster.connect("proxy-1").await;
    exec(&mut client, ("ACL", "SETUSER", "ann", "on", ">secret")).await;
    for round in 1..=2 {
        exec(&mut client, ("INCR", "rounds")).await;
        cluster.compact().await;
        wait_for_archive(
            &cluster,
            url,
            tail_of(&cluster.journal(), SOON).await.get(),
            round,
        )
        .await;
        assert!(
            !cluster.log("replay-1").contains("403"),
            "{}",
            cluster.log("replay-1")
        );
        if round == 1 {
            cluster.kill("replay-1");
        }
    }
    succeeded(cluster.redoubt(&["archive", "verify", url]).await);
    cluster.down().await;
}

/// Returns all files below `dir` that hold archived data.
pub(super) fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
    let mut files: Vec<_> = entries
        .flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] })
        .collect();
    files.retain(|file| !file.ends_with("once"));
    files.sort();
    files
}
