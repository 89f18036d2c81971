//! Refills a new deployment from the archive of a lost one, with its users and parameters. Both archive to the same place.

use super::restore_keys::{failed, get, restore_through};
use redoubt_tests::{
    DevCluster, Options, Server, assert_contains, ensure, eventually, exec, query, redoubt, run_commands,
    succeeded, summary, try_connect_as, words_of,
};
use redoubt_types::{Setting, SettingName, Settings};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const LARGE_BYTES: usize = 20 << 20;

/// Starts a cluster that archives to `url`. Returns it with its id.
async fn deploy(url: &str) -> (DevCluster, String) {
    let options = Options::default()
        .replicas(0)
        .flags("replay", "--archive-every 100ms --archive");
    let cluster = DevCluster::start(options.arg("replay", url)).await;
    let id = cluster.describe(SOON).await.cluster.to_string();
    (cluster, id)
}

/// Waits until the output of `command` on the archive of the cluster `id` contains `text`.
async fn wait_for_archived(url: &str, id: &str, command: &str, text: &str) {
    let line = format!("{command} --archive {url} --cluster {id}");
    eventually(text, SOON, || async {
        let (_, out, err) = redoubt(&words_of(&line)).await;
        ensure(out.contains(text), out + &err)
    })
    .await;
}

#[tokio::test]
async fn one_command_refills_a_new_deployment_that_archives_to_the_same_place() {
    let dir = tempfile::tempdir().unwrap();
    let url = dir.path().join("archive").to_string_lossy().into_owned();
    let (mut old, old_id) = deploy(&url).await;
    let mut client = old.connect("proxy-1").await;
    let mut users = redis::pipe();
    for n in 0..100 {
        let rules = format!("SETUSER user-{n} on >secret-{n} ~own:* +get");
        users
            .cmd("ACL")
            .arg(words_of(&rules))
            .arg("(~shared:* +set)")
            .ignore();
    }
    users.query_async::<()>(&mut client).await.unwrap();
    exec(&mut client, ("SETRANGE", "own:large", LARGE_BYTES - 1, "x")).await;
    run_commands(
        &mut client,
        "ACL DELUSER user-0|CONFIG SET maxmemory 1gb|SET own:key precious",
    )
    .await;
    wait_for_archived(&url, &old_id, "settings list", "maxmemory").await;
    wait_for_archived(&url, &old_id, "tail", "precious").await;
    old.down().await;

    let (new, new_id) = deploy(&url).await;
    let mut client = new.connect("proxy-1").await;
    run_commands(&mut client, "ACL SETUSER user-0 on nopass|SET newer 1|DEL newer").await;
    wait_for_archived(&url, &new_id, "tail", "newer").await;
    let flags = format!("--archive {url} --latest --with-settings");
    let (code, out, err) = restore_through(&new, "proxy-1", &flags).await;
    assert_eq!(code, 0, "{out}{err}");
    assert_contains(
        &out,
        &[
            "restored 2 keys",
            "user user-0 (deleted), user user-1,",
            "and 80 more",
            "users: 100, parameters: 1",
            "the state is from",
            " ago",
        ],
    );
    let (chosen, ignored) = err.split_once("ignoring").unwrap();
    assert!(chosen.contains(&old_id) && ignored.contains(&new_id), "{err}");
    let mut user = try_connect_as(new.port("proxy-1"), "user-99", "secret-99")
        .await
        .unwrap();
    assert_eq!(get(&mut user, "own:key").await.as_deref(), Some("precious"));
    assert_eq!(
        query::<usize>(&mut client, ("STRLEN", "own:large")).await,
        LARGE_BYTES
    );
    exec(&mut user, ("SET", "shared:key", 1)).await;
    let kept = succeeded(new.admin(&["settings", "list"]).await);
    assert_contains(
        &kept,
        &["user user-99 on", "user user-0 (deleted)", "maxmemory 1073741824"],
    );

    // A time after the end needs consent. A file without the users warns.
    let file = dir.path().join("late.rdb");
    let line = format!("restore --archive {url} --rdb {}", file.display());
    let several = failed(redoubt(&words_of(&format!("{line} --to-txid 1"))).await);
    assert_contains(&several, &["--cluster", &old_id, &new_id]);
    let late = format!("{line} --to-time 2099-01-01T00:00:00Z --cluster {old_id}");
    let refusal = failed(redoubt(&words_of(&late)).await);
    assert_contains(&refusal, &["days before --to-time", "--accept-old-data"]);
    assert!(!file.exists());
    let (code, _, err) = redoubt(&words_of(&format!("{late} --accept-old-data"))).await;
    assert_eq!((code, summary(&file).keys), (0, 2), "{err}");
    assert_contains(&err, &["left out (users: 100, parameters: 1)"]);
}

#[tokio::test]
async fn a_refused_setting_is_named_and_the_restore_keeps_its_own_login() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let commands =
        "ACL SETUSER admin on >old ~* +@all|ACL SETUSER app on >secret ~* +@all|CONFIG SET hz 11|SET k v";
    run_commands(&mut cluster.connect("proxy-1").await, commands).await;
    let (unknown, journal) = (
        SettingName::Parameter("no-such-parameter".into()),
        cluster.journal(),
    );
    let add = |settings: &mut Settings| {
        let setting = Setting {
            name: unknown.clone(),
            value: Some("1".into()),
            is_created: false,
        };
        settings.entries.insert(0, setting);
        true
    };
    journal.change_settings(None, SOON, add).await.unwrap();

    let target = Server::start(&[]).await;
    run_commands(&mut target.connect().await, "ACL SETUSER admin on >new ~* +@all").await;
    let (address, dir) = (target.address(), cluster.dir.display());
    let line = format!("restore --latest --with-settings --dir {dir} --into redis://admin:new@{address}");
    let output = failed(cluster.admin(&words_of(&line)).await);
    assert_contains(
        &output,
        &[
            "parameter no-such-parameter was not restored",
            "the user admin keeps",
        ],
    );
    try_connect_as(target.port, "admin", "new").await.unwrap();
    let mut app = try_connect_as(target.port, "app", "secret").await.unwrap();
    let (_, hz): (String, u32) = query(&mut app, ("CONFIG", "GET", "hz")).await;
    assert_eq!((hz, query::<u64>(&mut app, "DBSIZE").await), (11, 1));
}

/// This may take more than 10 s, because it needs four deployments, one after the other.
#[tokio::test]
async fn a_replacement_that_never_got_the_data_is_not_restored() {
    let dir = tempfile::tempdir().unwrap();
    let url = dir.path().join("archive").to_string_lossy().into_owned();
    let lose = async |commands: &str| {
        let (cluster, id) = deploy(&url).await;
        run_commands(&mut cluster.connect("proxy-1").await, commands).await;
        wait_for_archived(&url, &id, "tail", "last").await;
        id
    };
    let (target, file) = (Server::start(&[]).await, dir.path().join("file.rdb"));
    let restore =
        async |flags: &str| redoubt(&words_of(&format!("restore --archive {url} --latest {flags}"))).await;
    let (to_file, address) = (format!("--rdb {}", file.display()), target.address());

    let first = lose("MSET precious 1 last 1").await;
    let unused = lose("PUBLISH last 1").await;
    let (code, _, err) = restore(&to_file).await;
    assert_eq!((code, summary(&file).keys), (0, 2), "{err}");
    assert_contains(&err, &["never got a write", &unused]);
    std::fs::remove_file(&file).unwrap();

    for (commands, why) in [
        ("SET last 1", "no restore has filled it"),
        (
            "SET redoubt:restoring x|UNLINK redoubt:restoring last",
            "holds no keys",
        ),
        ("MSET redoubt:restoring x last 1", "not finished"),
    ] {
        lose(commands).await;
        let live = format!("--into redis://{address} --dir {}", dir.path().display());
        for flags in [&to_file, &format!("--into {address}"), &live] {
            let output = failed(restore(flags).await);
            assert_contains(output.split_once(why).expect(&output).1, &["--cluster", &first]);
        }
    }
    assert!(!file.exists() && query::<u64>(&mut target.connect().await, "DBSIZE").await == 0);
    succeeded(restore(&format!("{to_file} --cluster {first}")).await);
}

#[tokio::test]
async fn keep_restores_only_missing_users_and_the_proxys_own_user_always_stays() {
    let dir = tempfile::tempdir().unwrap();
    let source = DevCluster::start(Options::default().replicas(0)).await;
    let commands =
        "ACL SETUSER app on >leaked +@all|ACL SETUSER other on >secret +@all|CONFIG SET hz 11|SET k v";
    run_commands(&mut source.connect("proxy-1").await, commands).await;
    let add = |settings: &mut Settings| {
        settings.entries.push(Setting {
            name: SettingName::User("default".into()),
            value: Some("off".into()),
            is_created: false,
        });
        settings.entries.sort_by(|a, b| a.name.cmp(&b.name));
        true
    };
    source.journal().change_settings(None, SOON, add).await.unwrap();

    let target = DevCluster::start(Options::default().replicas(0)).await;
    let (mut client, port) = (target.connect("proxy-1").await, target.port("proxy-1"));
    run_commands(
        &mut client,
        "ACL SETUSER app on >new +@all|ACL SETUSER admin on >new ~* +@all|CONFIG SET hz 12",
    )
    .await;
    let restore = async |flag: &str| {
        let dir = dir.path().display();
        let line = format!(
            "restore --latest --with-settings {flag} --dir {dir} --into redis://admin:new@127.0.0.1:{port}"
        );
        let (code, out, err) = source.admin(&words_of(&line)).await;
        assert_eq!(code, 0, "{out}{err}");
        out + &err
    };
    assert_contains(
        &restore("--keep").await,
        &[
            "restored user other",
            "has them: user app",
            "has them: parameter hz",
        ],
    );
    try_connect_as(port, "other", "secret").await.unwrap();
    assert!(try_connect_as(port, "app", "leaked").await.is_err());
    assert_eq!(
        query::<(String, u32)>(&mut client, ("CONFIG", "GET", "hz"))
            .await
            .1,
        12
    );

    assert_contains(
        &restore("--replace").await,
        &["the target's proxy logs in as that user"],
    );
    try_connect_as(port, "app", "leaked").await.unwrap();
    exec(&mut target.connect("proxy-1").await, ("SET", "k", 2)).await;
}
