//! Runs the distribution's servers as a master and two replicas, with three Sentinels. The replicas' hosts will also run Redoubt.

use crate::privileged::packages::SOON;
use crate::privileged::three_hosts::site::Site;
use redoubt_tests::{assert_contains, eventually};

/// The master's host in the guide.
pub(super) const MASTER: &str = "d.example";
const REPLICAS: [&str; 2] = ["b.example", "c.example"];
pub(super) const MASTER_NAME: &str = "orders";
pub(super) const APP_USER: &str = "shop";
pub(super) const APP_PASSWORD: &str = "shop-secret";
const PASSWORD: &str = "old-secret";
/// The new name of `FLUSHDB`.
pub(super) const RENAMED: &str = "FLUSHDB_x7";

/// The test's system lacks the package redis-sentinel.
const SENTINEL_UNIT: &str = "[Service]
ExecStart=/usr/bin/redis-server /etc/redis/sentinel.conf --sentinel
[Install]
WantedBy=multi-user.target
";

/// Returns the old hosts. The first one runs the master. A further `user` gets the password of `default`.
pub(super) async fn start(
    site: &mut Site,
    master_host: &'static str,
    user: Option<&str>,
) -> [&'static str; 3] {
    if !site.running().contains(&master_host) {
        site.power_on(&[master_host]);
    }
    let hosts = [master_host, REPLICAS[0], REPLICAS[1]];
    site.admin().write("/root/old-password", &format!("{PASSWORD}\n"));
    let master = site.localize(master_host);
    for name in hosts {
        let mut config = format!(
            "bind 0.0.0.0\nrequirepass {PASSWORD}\nmasterauth {PASSWORD}\nrepl-diskless-sync-delay 0\nmin-replicas-to-write 1\n\
             replica-priority 50\nsave 900 1\nmaxmemory 200mb\nuser {APP_USER} on >{APP_PASSWORD} ~* &* +@all -@admin\n\
             databases 32\nrename-command FLUSHDB {RENAMED}\nrename-command FLUSHALL \"\"\n"
        );
        config.extend(user.map(|user| format!("user {user} on >{PASSWORD} ~* &* +@all\n")));
        if name != master_host {
            config += &format!("replicaof {master} 6379\n");
        }
        site.host(name).write("/root/more.conf", &config);
        site.host(name)
            .run("cat more.conf >> /etc/redis/redis.conf && systemctl restart redis-server");
    }
    let config = site.host(master_host).run("cat /etc/redis/redis.conf");
    site.admin().write("/root/old.conf", &config);
    // No file has this user or this parameter.
    ask(
        site,
        master_host,
        6379,
        "acl setuser report on '>report-secret' '~*' +@read",
    );
    ask(
        site,
        master_host,
        6379,
        "config set maxmemory-policy volatile-lru",
    );
    let online = format!("REDISCLI_AUTH={PASSWORD} redis-cli info replication | grep -c state=online");
    site.host(master_host).wait_for_output(&online, "2").await;
    assert_eq!(ask(site, master_host, 6379, "-n 20 set high kept"), "OK");
    use_the_renamed_command(site, master_host, 6379);
    let config = format!(
        "protected-mode no\nsentinel monitor {MASTER_NAME} {master} 6379 2\nsentinel auth-pass {MASTER_NAME} {PASSWORD}\n\
         sentinel down-after-milliseconds {MASTER_NAME} 3000\nsentinel failover-timeout {MASTER_NAME} 5000\n"
    );
    for host in hosts.map(|name| site.host(name)) {
        host.write("/etc/redis/sentinel.conf", &config);
        host.write("/etc/systemd/system/redis-sentinel.service", SENTINEL_UNIT);
        host.run("systemctl enable --now redis-sentinel");
    }
    for name in hosts {
        let known = "redis-cli -p 26379 info sentinel | grep -o 'slaves=.,sentinels=.'";
        site.host(name)
            .wait_for_output(known, "slaves=2,sentinels=3")
            .await;
    }
    hosts
}

/// Sends a command to a server or proxy as the user `default`.
pub(super) fn ask(site: &Site, host: &str, port: u16, command: &str) -> String {
    let host = site.localize(host);
    site.admin().run(&format!(
        "REDISCLI_AUTH={PASSWORD} redis-cli -h {host} -p {port} {command}"
    ))
}

/// Fills a database, and empties it with the renamed command.
pub(super) fn use_the_renamed_command(site: &Site, host: &str, port: u16) {
    for command in ["set flushed 1", RENAMED] {
        assert_eq!(ask(site, host, port, &format!("-n 21 {command}")), "OK");
    }
}

/// Asserts that the server behind `ask` has the old master's databases and commands.
pub(super) fn assert_databases_and_commands(ask: impl Fn(&str) -> String) {
    assert_eq!(ask("-n 20 get high"), "kept");
    assert_eq!(ask("-n 21 dbsize"), "0");
    for command in ["flushdb", "flushall"] {
        assert_contains(&ask(command), &["unknown command"]);
    }
}

/// Waits until the Sentinels have replaced their master, and returns the new master's host.
pub(super) async fn wait_for_new_master(site: &Site) -> &'static str {
    let line = format!("redis-cli -p 26379 sentinel get-master-addr-by-name {MASTER_NAME}");
    eventually("the Sentinels fail over", SOON, || async {
        let named = REPLICAS.map(|name| site.host(name).run(&line));
        let is_named = |name: &&str| {
            named
                .iter()
                .all(|reply| *reply == format!("{}\n6379", site.localize(name)))
        };
        REPLICAS.into_iter().find(is_named).ok_or(named.join(", "))
    })
    .await
}

/// Asserts that a server or proxy has the old master's parameters. With `runtime_changes`, it must also have the changes that no file has.
pub(super) fn assert_settings(site: &Site, host: &str, port: u16, runtime_changes: bool) {
    let parameters = ask(site, host, port, "config get maxmemory save maxmemory-policy");
    assert_contains(&parameters, &["209715200", "900 1"]);
    if runtime_changes {
        assert_contains(&parameters, &["volatile-lru"]);
        assert_eq!(ask(site, host, port, "auth report report-secret"), "OK");
    }
}
