//! Tests the files that `redoubt setup` writes, and the checks of `--install` that need no root. `privileged/three_hosts.rs` installs them.

use redis::aio::MultiplexedConnection;
use redoubt_security::Caller;
use redoubt_test_server::ServerProcess;
use redoubt_tests::{
    REDIS_SERVER, assert_contains, binary, eventually, free_port, succeeded, try_connect_as, try_exec,
    try_query,
};
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// No machine has these addresses, so `--install` always stops before its first change.
const HOSTS: &str = "192.0.2.1 192.0.2.2 192.0.2.3";
const PASSWORD: &str = "p w\"\\é#";

/// The administrator's working directory, with a password file and a file of credentials.
struct Desk(TempDir);

impl Desk {
    fn new() -> Desk {
        let desk = Desk(tempfile::tempdir().unwrap());
        desk.write("password", &format!("\u{feff}{PASSWORD}\r\n"));
        desk.write(
            "keys.env",
            "export AWS_ACCESS_KEY_ID=id\r\nAWS_SECRET_ACCESS_KEY='a$b\"c'\r\n",
        );
        desk
    }

    /// Runs a command line that has no quotes. Returns the exit code, stdout and stderr.
    fn try_run(&self, line: &str) -> (i32, String, String) {
        let mut words = line.split_whitespace();
        let mut command = Command::new(binary(words.next().unwrap()));
        let ended = command.args(words).current_dir(self.0.path()).output().unwrap();
        let [out, err] = [ended.stdout, ended.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        (ended.status.code().unwrap(), out, err)
    }

    #[track_caller]
    fn setup(&self, arguments: &str) -> String {
        succeeded(self.try_run(&format!("redoubt setup {arguments}")))
    }

    /// Asserts that `redoubt setup` fails with `cause`, and changes no file.
    #[track_caller]
    fn assert_refused(&self, arguments: &str, cause: &str) {
        let before = self.files();
        let (code, _, err) = self.try_run(&format!("redoubt setup {arguments}"));
        assert!(
            matches!(code, 1 | 2) && err.contains(cause),
            "{arguments}: {code}: {err}"
        );
        assert_eq!(self.changed_since(&before), [""; 0], "{arguments}");
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap_or_else(|e| panic!("{name}: {e}"))
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).unwrap();
    }

    /// Returns the text of each file, and an empty text for each folder.
    fn files(&self) -> BTreeMap<String, String> {
        let (mut found, mut folders) = (BTreeMap::new(), vec![self.0.path().to_owned()]);
        while let Some(folder) = folders.pop() {
            for path in std::fs::read_dir(folder)
                .unwrap()
                .map(|entry| entry.unwrap().path())
            {
                let name = path.strip_prefix(self.0.path()).unwrap().display().to_string();
                found.insert(name, std::fs::read_to_string(&path).unwrap_or_default());
                folders.extend(path.is_dir().then_some(path));
            }
        }
        found
    }

    fn changed_since(&self, before: &BTreeMap<String, String>) -> Vec<String> {
        let mut now = self.files();
        now.retain(|name, text| before.get(name) != Some(&*text));
        Vec::from_iter(now.into_keys())
    }
}

#[test]
fn each_host_gets_a_private_folder_without_the_authoritys_key() {
    let desk = Desk::new();
    let printed =
        desk.setup("prod a.example b.example c.example --archive s3://b/p --archive-env keys.env --cells 2");
    assert_contains(&printed, &["redoubt setup --install c.example"]);
    let (files, authority) = (desk.files(), desk.read("prod/admin/ca-key.pem"));
    for (name, text) in files.iter().filter(|(name, _)| name.starts_with("prod")) {
        let mode = desk.0.path().join(name).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{name}");
        assert_eq!(*text == authority, name == "prod/admin/ca-key.pem", "{name}");
    }
    for (folder, role) in [
        ("tls/node", "node"),
        ("tls/writer", "writer"),
        ("tls/reader", "reader"),
        ("bootstrap", "admin"),
    ] {
        let pem = desk.read(&format!("prod/b.example/{folder}/cert.pem"));
        assert_eq!(Caller::of_pem(pem.as_bytes()).unwrap().roles[0].name(), role);
        assert_eq!(Caller::hosts_of_pem(pem.as_bytes()).unwrap(), ["b.example"]);
    }
    let variables = desk.read("prod/a.example/archive.env");
    assert_contains(
        &variables,
        &[
            "\nAWS_ACCESS_KEY_ID=\"id\"\n",
            r#"AWS_SECRET_ACCESS_KEY="a\$b\"c""#,
        ],
    );
    assert!(
        files.contains_key("prod/b.example/server.conf") && !files.contains_key("prod/c.example/server.conf")
    );
    assert_contains(
        &files["prod/clients/addresses"],
        &["tls-sentinels a.example:26380,b.example:26380\n"],
    );
    let (app, own) = (
        &files["prod/clients/password"],
        &files["prod/a.example/secrets/password"],
    );
    assert!(app != own && !printed.contains(app.trim()) && !printed.contains(own.trim()));
}

#[test]
fn a_later_run_keeps_the_choices_the_authority_and_the_passwords() {
    let desk = Desk::new();
    desk.setup("prod a b c --archive s3://b/p --archive-env keys.env --plain --server valkey-server --sentinel-master m");
    let first = desk.files();
    assert_contains(&desk.setup("prod"), &["No setting has changed"]);
    let changed = desk.changed_since(&first);
    assert!(
        changed.len() == 6 && changed.iter().all(|name| name.contains("/bootstrap/")),
        "{changed:?}"
    );

    assert_contains(
        &desk.setup("prod --renew"),
        &["--install a --replace", "--install c --replace"],
    );
    let is_certificate = |name: &&String| name.ends_with("/cert.pem") || name.ends_with("/key.pem");
    let certificates = Vec::from_iter(first.keys().filter(is_certificate).cloned());
    assert_eq!(desk.changed_since(&first), certificates);

    desk.write("prod/clients/password", "rotated\n");
    assert_contains(&desk.setup("prod"), &["No setting has changed"]);
    desk.assert_refused("prod --password-file password", "another password");
    desk.assert_refused("prod --no-password", "can't remove it");
    desk.assert_refused("prod --adopt old:6379", "choose another directory");
    for name in [
        "prod/admin/ca-key.pem",
        "prod/admin/ca.pem",
        "prod/admin/password",
    ] {
        std::fs::remove_file(desk.0.path().join(name)).unwrap();
        desk.assert_refused("prod", name);
        desk.write(name, &first[name]);
    }
}

#[test]
fn hosts_are_replaced_added_and_removed_with_the_printed_commands() {
    let desk = Desk::new();
    desk.setup("prod a b c --no-archive");
    let node = desk.read("prod/a/tls/node/cert.pem");
    let printed = desk.setup("prod a b d");
    let replace = "redoubt --config prod/admin/redoubt.toml member replace c d:7100";
    assert_contains(&printed, &["--install d  ", replace, "--install a --replace"]);
    assert_eq!(desk.read("prod/a/tls/node/cert.pem"), node);
    for folder in ["a", "d", "admin"] {
        assert_contains(
            &desk.read(&format!("prod/{folder}/redoubt.toml")),
            &[r#"["a:7100","b:7100","d:7100"]"#],
        );
    }

    let revoke = printed.lines().find(|line| line.contains("--revoke")).unwrap();
    succeeded(desk.try_run(revoke));
    assert_contains(&desk.setup("prod"), &["--install d --replace"]);
    assert_eq!(
        desk.read("prod/d/tls/ca.pem").matches("BEGIN X509 CRL").count(),
        4
    );
    assert!(!desk.read("prod/clients/ca.pem").contains("X509 CRL"));

    let revoked = desk.read("prod/c/tls/node/cert.pem");
    assert_contains(
        &desk.setup("prod a b c d e"),
        &["member add c:7100", "member add e:7100"],
    );
    assert_ne!(desk.read("prod/c/tls/node/cert.pem"), revoked);
    assert_contains(&desk.setup("prod a b c"), &["member remove d", "member remove e"]);

    let printed = desk.setup("prod x y z");
    assert!(
        printed.contains("EMPTY cluster") && !printed.contains("member re"),
        "{printed}"
    );
}

#[test]
fn a_move_gives_only_the_first_proxy_the_old_master() {
    let desk = Desk::new();
    let printed = desk.setup("prod a b c --no-archive --adopt old:6379 --password-file password --user ops");
    assert_contains(
        &printed,
        &["redoubt adopt old:6379 --password-file /etc/redoubt/secrets/password --user ops"],
    );
    let own_server = r#"upstream = "127.0.0.1:7201""#;
    assert_contains(
        &desk.read("prod/a/redoubt.toml"),
        &[r#"upstream = "old:6379""#, "wait-for-adoption = true"],
    );
    assert_contains(
        &desk.read("prod/b/redoubt.toml"),
        &[own_server, "wait-for-adoption = true"],
    );
    assert_eq!(desk.read("prod/c/secrets/password"), format!("{PASSWORD}\n"));

    let server = desk.read("prod/a/server.conf");
    desk.setup("prod --adopt none");
    let config = desk.read("prod/a/redoubt.toml");
    assert!(
        config.contains(own_server) && !config.contains("wait-for-adoption"),
        "{config}"
    );
    assert_eq!(desk.read("prod/a/server.conf"), server);
    assert!(!server.contains("\"app\"") && !desk.files().contains_key("prod/clients/password"));
}

#[test]
fn a_wrong_argument_names_itself_and_leaves_nothing_behind() {
    let desk = Desk::new();
    desk.write("empty", "");
    desk.write("profile", "[default]\n");
    for (arguments, cause) in [
        ("", "prod holds no deployment"),
        ("a b c", "--no-archive"),
        ("a b --no-archive", "not 2"),
        ("a b c d --no-archive", "not 4"),
        ("a b A. --no-archive", "a is named twice"),
        ("a b c:6379 --no-archive", "c:6379"),
        ("a b c --no-archive --cells 4", "--cells 4"),
        ("a b c --no-archive --server bin/server", "bin/server"),
        ("a b c --no-archive --server /root/server", "can't see"),
        ("a b c --no-archive --sentinel-master=", "--sentinel-master"),
        ("a b c --no-archive --password-file missing", "missing"),
        (
            "a b c --no-archive --password-file empty",
            "empty: the file is empty",
        ),
        (
            "a b c --no-archive --password-file password --user app",
            "--user app",
        ),
        ("a b c --no-archive --user ops", "--password-file"),
        ("a b c --no-archive --adopt old:6379", "--no-password"),
        ("a b c --no-archive --no-password --adopt old", "--adopt"),
        ("a b c --no-archive --replace", "--replace"),
        ("a b c --archive backups", "backups"),
        ("a b c --archive ftp://host/path", "ftp://host/path"),
        (
            "a b c --archive /mnt/archive --archive-env keys.env",
            "--archive-env",
        ),
        ("a b c --archive s3://b/p --archive-env missing", "missing"),
        (
            "a b c --archive s3://b/p --archive-env empty",
            "empty has no variable",
        ),
        (
            "a b c --archive s3://b/p --archive-env profile",
            "profile, line 1",
        ),
    ] {
        desk.assert_refused(&format!("prod {arguments}"), cause);
    }
    desk.assert_refused(". a b c --no-archive", "holds other files");
    desk.assert_refused("password a b c --no-archive", "password");
}

#[test]
fn every_program_accepts_the_files_for_names_and_addresses() {
    let desk = Desk::new();
    for (dir, host, arguments) in [
        (
            "names",
            "a.example",
            "a.example b.example c.example --archive s3://b/p --archive-env keys.env",
        ),
        (
            "v4",
            "192.0.2.1",
            "192.0.2.1 b c --archive /mnt/archive --plain --no-password",
        ),
        (
            "v6",
            "2001:db8::1",
            "[2001:DB8::1] 2001:db8::2 c --no-archive --plain --adopt [2001:db8::9]:6379 --password-file password --user ops",
        ),
    ] {
        desk.setup(&format!("{dir} {arguments}"));
        for program in ["redoubt", "redoubt-journal", "redoubt-replay", "redoubt-proxy"] {
            succeeded(desk.try_run(&format!(
                "{program} --check-config --config {dir}/{host}/redoubt.toml"
            )));
        }
        succeeded(desk.try_run(&format!(
            "redoubt --check-config --config {dir}/admin/redoubt.toml"
        )));
    }
    // Plain Sentinel clients get the advertised address.
    let expected = [r#"advertise = "[2001:db8::1]:7000""#, "\nlisten = \"[::]:7000\""];
    assert_contains(&desk.read("v6/2001:db8::1/redoubt.toml"), &expected);
}

/// Starts a server with the file of the host `a`.
fn start_server(desk: &Desk) -> ServerProcess {
    // The harness chooses the port and the directory, so the file must not.
    let config = desk
        .read("prod/a/server.conf")
        .replace(" 7301\n", &format!(" {}\n", free_port()));
    let config = config.replace("/etc/redoubt", desk.0.path().to_str().unwrap());
    let lines = config
        .lines()
        .filter(|line| !line.starts_with("port ") && !line.starts_with("dir "));
    desk.write("server.conf", &Vec::from_iter(lines).join("\n"));
    let file = desk.0.path().join("server.conf");
    ServerProcess::spawn(REDIS_SERVER, &[Path::new("--include"), file.as_path()], None)
}

async fn log_in_at(server: &ServerProcess, user: &str, password: &str) -> MultiplexedConnection {
    let password = String::from_iter(password.bytes().map(|byte| format!("%{byte:02x}")));
    let connect = || try_connect_as(server.port, user, &password);
    eventually(&format!("a login as {user}"), Duration::from_secs(30), connect).await
}

#[tokio::test]
async fn the_administrators_password_changes_in_two_steps() {
    let desk = Desk::new();
    desk.setup("prod a b c --no-archive --adopt old:6379 --password-file password --user ops");
    desk.assert_refused("prod --change-password", "finish the move first");
    desk.setup("prod --adopt none");
    desk.assert_refused("prod --drop-old-password", "only one password");
    desk.assert_refused(
        "prod --change-password --password-file password",
        "the current password",
    );
    desk.assert_refused(
        "new a b c --no-archive --change-password",
        "no password to change",
    );

    let printed = desk.setup("prod --change-password");
    assert_contains(
        &printed,
        &["--install c --replace", "redoubt setup prod --drop-old-password"],
    );
    let new = desk.read("prod/admin/password").trim().to_owned();
    assert!(new != PASSWORD && !printed.contains(&new), "{printed}");
    assert_contains(&desk.setup("prod --change-password"), &["No setting has changed"]);
    desk.assert_refused(
        "prod --change-password --password-file password",
        "finish the last change",
    );

    for (flag, accepts_old) in [
        ("", true),
        ("--drop-old-password", false),
        ("--drop-old-password", false),
    ] {
        desk.setup(&format!("prod {flag}"));
        assert_eq!(desk.read("prod/c/secrets/password").trim(), new);
        let server = start_server(&desk);
        for user in ["default", "ops"] {
            let mut client = log_in_at(&server, user, &new).await;
            let masterauth = try_query::<Vec<String>>(&mut client, &["CONFIG", "GET", "masterauth"]).await;
            assert_eq!(masterauth.unwrap()[1], new);
            let login = try_exec(&mut client, &["AUTH", user, PASSWORD]).await;
            assert_eq!(login.is_ok(), accepts_old, "{user} after {flag:?}");
        }
    }
}

#[test]
fn an_interrupted_change_of_the_password_can_be_repeated() {
    let desk = Desk::new();
    desk.setup("prod a b c --no-archive");
    let before = desk.files();
    desk.setup("prod --change-password");
    let former = desk.read("prod/admin/former-passwords");
    for name in ["prod/admin/password", "prod/admin/setup.json"] {
        desk.write(name, &before[name]);
    }
    desk.assert_refused("prod --drop-old-password", "was interrupted");
    desk.setup("prod --change-password --password-file password");
    assert_eq!(desk.read("prod/a/secrets/former-passwords"), former);
    assert_eq!(desk.read("prod/a/secrets/password"), format!("{PASSWORD}\n"));
}

#[test]
fn a_mirror_follows_its_sources_password_and_lines() {
    let desk = Desk::new();
    desk.write("redis.conf", "databases 32\n");
    desk.setup("east a b c --no-archive --server-config redis.conf");
    desk.setup("east --change-password");
    desk.setup("west d e f --no-archive --mirror-of east");
    assert_eq!(desk.read("west/d/server.conf"), desk.read("east/a/server.conf"));

    desk.write("redis.conf", "databases 64\n");
    for flags in [
        "--drop-old-password",
        "--change-password --server-config redis.conf",
        "--server-config none",
    ] {
        let printed = desk.setup(&format!("east {flags}"));
        succeeded(desk.try_run(printed.lines().find(|line| line.contains("/west --")).unwrap()));
        assert_eq!(
            desk.read("west/d/server.conf"),
            desk.read("east/a/server.conf"),
            "{flags}"
        );
    }
}

#[tokio::test]
async fn the_lines_that_must_match_reach_every_host_until_they_are_forgotten() {
    let desk = Desk::new();
    let included = desk.0.path().join("commands.conf");
    desk.write(
        "commands.conf",
        "rename-command FLUSHDB \"new name\"\nrename-command FLUSHALL \"\"\n",
    );
    desk.write(
        "redis.conf",
        &format!(
            "port 6379\nrequirepass other\ndatabases 32\ninclude {}\n",
            included.display()
        ),
    );
    let printed = desk.setup("prod a b c --no-archive --password-file password --server-config redis.conf");
    assert_contains(
        &printed.to_lowercase(),
        &[
            "databases 32",
            "rename-command flushdb",
            "rename-command flushall",
        ],
    );
    assert!(
        !printed.contains("new name") && !desk.read("prod/a/setup.json").contains("new name"),
        "{printed}"
    );

    desk.write("redis.conf", "");
    desk.setup("prod a b d");
    assert_eq!(desk.read("prod/d/server.conf"), desk.read("prod/a/server.conf"));
    let server = start_server(&desk);
    let mut client = log_in_at(&server, "default", PASSWORD).await;
    try_exec(&mut client, &["SELECT", "31"]).await.unwrap();
    for (command, code) in [("new name", "READONLY"), ("FLUSHDB", "ERR"), ("FLUSHALL", "ERR")] {
        assert_eq!(
            try_exec(&mut client, &[command]).await.unwrap_err().code(),
            Some(code)
        );
    }

    for (lines, cause) in [
        ("rename-command INFO x", "INFO"),
        ("loadmodule m.so", "absolute path"),
        ("loadmodule /root/m.so", "can't see"),
    ] {
        desk.write("redis.conf", lines);
        desk.assert_refused("prod --server-config redis.conf", cause);
    }
    desk.assert_refused("prod --server-config missing", "missing");
    for modules in [r#""/a.so""#, r#"["/a.so","/b.so"]"#] {
        let second = if modules.contains("/b.so") {
            "loadmodule /b.so\n"
        } else {
            ""
        };
        desk.write("redis.conf", &format!("loadmodule /a.so argument\n{second}"));
        assert_contains(
            &desk.setup("prod --server-config redis.conf"),
            &["--install d --replace"],
        );
        assert_contains(
            &desk.read("prod/d/redoubt.toml"),
            &[&format!("redis-module = {modules}\n")],
        );
        succeeded(desk.try_run("redoubt-replay --check-config --config prod/d/redoubt.toml"));
    }

    std::fs::remove_file(desk.0.path().join("prod/admin/server-lines.conf")).unwrap();
    desk.assert_refused("prod", "restore it from a copy");
    desk.setup("prod --server-config none");
    assert_contains(&desk.setup("prod"), &["No setting has changed"]);
    assert!(!desk.read("prod/a/server.conf").contains("a.so"));
}

#[tokio::test]
async fn a_server_starts_as_a_replica_and_hides_its_password_from_applications() {
    let desk = Desk::new();
    desk.setup("prod a b c --no-archive --password-file password --user ops");
    let server = start_server(&desk);
    let log_in = async |user: &str, password: &str| log_in_at(&server, user, password).await;
    for user in ["default", "ops"] {
        let masterauth = try_query::<Vec<String>>(
            &mut log_in(user, PASSWORD).await,
            &["CONFIG", "GET", "masterauth"],
        )
        .await;
        assert_eq!(masterauth.unwrap()[1], PASSWORD);
    }
    let mut app = log_in("app", desk.read("prod/clients/password").trim()).await;
    try_exec(&mut app, &["ROLE"]).await.unwrap();
    for (command, code) in [
        (["CONFIG", "GET", "masterauth"], "NOPERM"),
        (["SET", "k", "v"], "READONLY"),
    ] {
        assert_eq!(try_exec(&mut app, &command).await.unwrap_err().code(), Some(code));
    }
}

#[test]
fn install_refuses_a_wrong_folder() {
    let desk = Desk::new();
    for dir in ["prod", "other"] {
        desk.setup(&format!("{dir} {HOSTS} --no-archive"));
    }
    let install = "--install prod/192.0.2.1";
    desk.assert_refused("--install prod", "copy the whole folder DIR/HOST");
    desk.assert_refused(install, "the folder is for 192.0.2.1");
    // The certificates are of another host, another authority and another role.
    for source in [
        "prod/192.0.2.2/tls/node",
        "other/192.0.2.1/tls/node",
        "prod/192.0.2.1/tls/writer",
    ] {
        for name in ["cert.pem", "key.pem"] {
            desk.write(
                &format!("prod/192.0.2.1/tls/node/{name}"),
                &desk.read(&format!("{source}/{name}")),
            );
        }
        desk.assert_refused(install, "prod/192.0.2.1/tls/node/cert.pem can't be used");
    }
    std::fs::remove_file(desk.0.path().join("prod/192.0.2.1/server.conf")).unwrap();
    desk.assert_refused(install, "prod/192.0.2.1/server.conf");
}

#[test]
fn a_mirror_gets_its_sources_logins_and_both_regions_learn_of_each_other() {
    let desk = Desk::new();
    desk.setup("east a b c --no-archive --server valkey-server --sentinel-master orders");
    desk.setup("other x y z --no-archive");
    for (arguments, cause) in [
        (
            "west d e f --no-archive --mirror-of north",
            "north holds no deployment",
        ),
        (
            "west d e c --no-archive --mirror-of east",
            "the host c belongs to east",
        ),
        ("east --mirror-of east", "the host a belongs to east"),
        (
            "west d e f --no-archive --mirror-of east --plain",
            "could not follow a switch",
        ),
        (
            "west d e f --no-archive --mirror-of east --password-file password",
            "the user and password of east",
        ),
        ("other --mirror-of east", "the user and password of east"),
    ] {
        desk.assert_refused(arguments, cause);
    }
    let printed = desk.setup("west d e f --no-archive --mirror-of east");
    let add = "redoubt --config east/admin/redoubt.toml mirror add --to 'd:7100,e:7100,f:7100' --to-admin west/admin";
    assert_contains(&printed, &["--install f  ", "--install a --replace", add]);
    assert_eq!(desk.read("west/d/server.conf"), desk.read("east/a/server.conf"));
    for (own, other, nodes) in [("east/a", "west", "d"), ("west/d", "east", "a")] {
        let (config, ca) = (
            desk.read(&format!("{own}/redoubt.toml")),
            desk.read(&format!("{other}/admin/ca.pem")),
        );
        assert_contains(
            &config,
            &[
                &format!("remote-endpoints = [\"{nodes}:7100\","),
                "orders",
                "valkey-server",
            ],
        );
        assert_eq!(config.contains("wait-for-adoption"), other == "east");
        assert_eq!(desk.read(&format!("{own}/tls/remote/ca.pem")), ca);
        assert!(
            !desk.read(&format!("{own}/tls/ca.pem")).contains(&ca)
                && desk.read("east/clients/ca.pem").contains(&ca)
        );
    }
    assert_contains(
        &desk.read("east/clients/addresses"),
        &["c:6380\n", "c:26380,d:26380"],
    );
    desk.assert_refused(
        "north g h i --no-archive --mirror-of east",
        "east --mirror-of none",
    );

    assert_contains(&desk.setup("east a b g"), &["/west --mirror-of east"]);
    assert_eq!(
        desk.read("east/g/tls/remote/key.pem"),
        desk.read("east/a/tls/remote/key.pem")
    );
    desk.setup("west --mirror-of east");
    assert_contains(&desk.read("west/d/redoubt.toml"), &["\"g:7100\"]"]);
    assert_contains(
        &desk.setup("east --sentinel-master carts"),
        &["/west --sentinel-master carts --no-plain"],
    );
    desk.setup("east --mirror-of none");
    assert!(!desk.read("east/a/redoubt.toml").contains("remote-"));
}

#[test]
fn the_archives_period_and_drills_are_chosen_and_remembered() {
    let (desk, config) = (Desk::new(), "prod/192.0.2.1/redoubt.toml");
    desk.assert_refused(
        &format!("prod {HOSTS} --archive /backup --drill-every weekly"),
        "--drill-every",
    );
    desk.setup(&format!("prod {HOSTS} --archive /backup --drill-every 7d"));
    assert_contains(
        &desk.read(config),
        &["archive-keep = \"30d\"", "archive-drill-every = \"7d\""],
    );
    succeeded(desk.try_run(&format!("redoubt-replay --check-config --config {config}")));
    assert_contains(&desk.setup("prod --archive-keep all"), &["keeps all writes"]);
    assert!(desk.read(config).contains("archive-drill-every") && !desk.read(config).contains("archive-keep"));
    desk.setup("prod --drill-every never");
    assert!(!desk.read(config).contains("archive-drill-every"));
}
