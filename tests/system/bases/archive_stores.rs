//! Tests the archive in real object stores, with real credentials. Each test takes over 10 s, because it waits for the client's retries
//! while the store is stopped.

use super::archive::wait_for_archive;
use super::archive_checks::{wait_for_problem, wait_until_no_archive_problem};
use crate::support::LONG_LEASE;
use redoubt_tests::{
    ClientProgram, DevCluster, Options, Server, assert_contains, eventually, exec, free_address, on_path,
    query, redoubt_with_env, succeeded, tail_of, words_of, write_all_types,
};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

const SOON: Duration = Duration::from_secs(90);

type Variables = Vec<(&'static str, String)>;

/// A store's server on loopback. Dropping the handle kills it.
struct Store {
    command: Command,
    address: String,
    child: Option<Child>,
    dir: tempfile::TempDir,
}

impl Store {
    /// `line` returns the arguments for an address. The server runs in a new directory.
    async fn start(program: &str, line: impl Fn(&str) -> String, variables: &[(&str, &str)]) -> Store {
        let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
        let mut command = Command::new(on_path(program));
        command
            .args(words_of(&line(&address)))
            .envs(variables.iter().copied());
        command.current_dir(dir.path()).env("HOME", dir.path());
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true);
        let mut store = Store {
            command,
            address,
            child: None,
            dir,
        };
        store.resume().await;
        store
    }

    async fn resume(&mut self) {
        self.child = Some(self.command.spawn().unwrap());
        eventually("the store", SOON, || {
            tokio::net::TcpStream::connect(&self.address)
        })
        .await;
    }

    async fn kill(&mut self) {
        self.child.take().unwrap().kill().await.unwrap();
    }

    /// Runs MinIO's client as the administrator, until it succeeds. The store has the alias `store`.
    async fn mc(&self, line: &str) {
        eventually(line, SOON, || async {
            let mut command = Command::new(on_path("mc"));
            command.env(
                "MC_HOST_store",
                format!("http://admin:admin-secret@{}", self.address),
            );
            command.current_dir(self.dir.path()).env("HOME", self.dir.path());
            let ended = command.args(words_of(line)).output().await.unwrap();
            ended.status.success().then_some(()).ok_or(format!("{ended:?}"))
        })
        .await;
    }
}

/// Archives a cluster with two replays at `url`, through a restart of the store. The key of `env` may not delete. `wrong` replaces its
/// last variable.
async fn archive_and_restore(store: &mut Store, url: &str, env: Variables, wrong: &str) {
    let options = Options {
        env: env.clone(),
        ..Options::default()
    }
    .cells(2)
    .replicas(0)
    .flags("proxy", LONG_LEASE);
    let mut cluster = DevCluster::start(
        options
            .flags("replay", "--archive-every 500ms --archive")
            .arg("replay", url),
    )
    .await;
    let mut client = cluster.connect("proxy-1").await;
    write_all_types(&mut client).await;
    for user in ["ann", "bob", "eve"] {
        exec(&mut client, ("ACL", "SETUSER", user, "on", ">secret", "+get")).await;
    }
    // Both replays upload pieces of this write, and the loser can't remove its own.
    exec(&mut client, ("SET", "large", "x".repeat(40 << 20))).await;
    exec(&mut client, ("DEL", "large")).await;
    cluster.compact().await;
    let tail = async || tail_of(&cluster.journal(), SOON).await.get();
    wait_for_archive(&cluster, url, tail().await, 1).await;

    store.kill().await;
    exec(&mut client, ("SET", "during", "outage")).await;
    // The kill may reset an upload, and the verdict names that cause until the next request fails.
    let cause = "the store is unreachable (Connection refused";
    let problem = wait_for_problem(&cluster, "archive_fails", cause).await;
    assert_contains(&problem, &["Start the store"]);
    cluster.kill_all(&["replay-1"]).await;
    store.resume().await;
    wait_for_archive(&cluster, url, tail().await, 1).await;
    wait_until_no_archive_problem(&cluster).await;
    assert!(
        !cluster.log("replay-1").contains("If-None-Match"),
        "{}",
        cluster.log("replay-1")
    );

    let mut wrong_key = env;
    wrong.clone_into(&mut wrong_key.last_mut().unwrap().1);
    let (code, _, err) = redoubt_with_env(&wrong_key, &["archive", "drill", url]).await;
    assert!(
        code == 2 && err.contains("access is denied") && err.contains("403"),
        "{code}: {err}"
    );

    let dir = store.dir.path().to_str().unwrap();
    succeeded(cluster.redoubt(&["archive", "verify", url]).await);
    let out = succeeded(cluster.redoubt(&["archive", "drill", url, "--dir", dir]).await);
    assert_contains(&out, &["users (3)"]);
    let target = Server::start(&[]).await;
    let line = format!(
        "restore --archive {url} --latest --with-settings --dir {dir} --into redis://{}",
        target.address()
    );
    succeeded(cluster.redoubt(&words_of(&line)).await);
    let mut restored = target.connect().await;
    let users: Vec<String> = query(&mut restored, ("ACL", "USERS")).await;
    assert_eq!(users, ["ann", "bob", "default", "eve"]);
    let keys: u64 = query(&mut client, "DBSIZE").await;
    assert_eq!(query::<u64>(&mut restored, "DBSIZE").await, keys);
    assert_eq!(query::<String>(&mut restored, ("GET", "during")).await, "outage");
    cluster.down().await;
}

#[tokio::test]
async fn minio_with_object_lock_and_the_manuals_policy() {
    let variables = [
        ("MINIO_ROOT_USER", "admin"),
        ("MINIO_ROOT_PASSWORD", "admin-secret"),
        ("MINIO_BROWSER", "off"),
        ("MINIO_UPDATE", "off"),
    ];
    let mut store = Store::start(
        "minio",
        |address| format!("server data --quiet --address {address}"),
        &variables,
    )
    .await;
    let manual =
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guides/archive.md"))
            .unwrap();
    let policy = manual
        .split("```json")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    std::fs::write(store.dir.path().join("policy.json"), policy).unwrap();
    for line in [
        "mb --with-lock store/backups",
        "retention set --default compliance 1d store/backups",
        "admin policy create store least policy.json",
        "admin user add store replay replay-secret",
        "admin policy attach store least --user replay",
    ] {
        store.mc(line).await;
    }
    let env = [
        ("AWS_ENDPOINT_URL", &*format!("http://{}", store.address)),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ACCESS_KEY_ID", "replay"),
        ("AWS_SECRET_ACCESS_KEY", "replay-secret"),
    ]
    .map(|(name, value)| (name, value.to_owned()));
    archive_and_restore(&mut store, "s3://backups/redis", env.into(), "wrong-secret").await;
}

#[tokio::test]
#[ignore = "needs Azurite, which `make stores` fetches"]
async fn azurite_with_a_token_that_cannot_delete() {
    const KEY: &str = "dGhlIGtleSBvZiB0aGUgdGVzdCdzIGFjY291bnQ=";
    let line = |address: &str| {
        let port = address.rsplit_once(':').unwrap().1;
        format!(
            "--blobHost 127.0.0.1 --blobPort {port} --location . --silent --disableTelemetry --skipApiVersionCheck"
        )
    };
    let mut store = Store::start(
        "azurite-blob",
        line,
        &[("AZURITE_ACCOUNTS", &format!("redoubt:{KEY}"))],
    )
    .await;
    let endpoint = format!("http://{}/redoubt", store.address);
    let mut creation = ClientProgram::start("azure_container.py", &[&endpoint, "redoubt", KEY]);
    let token = creation.wait_for_line("created", SOON).await.pop().unwrap();
    let wrong = token.replace("sp=rwlc", "sp=rwdlc");
    let env = vec![
        ("AZURE_STORAGE_ENDPOINT", endpoint),
        ("AZURE_ALLOW_HTTP", "true".to_owned()),
        ("AZURE_STORAGE_ACCOUNT_NAME", "redoubt".to_owned()),
        ("AZURE_STORAGE_SAS_TOKEN", token),
    ];
    archive_and_restore(&mut store, "az://archive/redis", env, &wrong).await;
}
