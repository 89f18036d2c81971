//! Runs a day of changes under load, with TLS between all programs. It takes more than a minute, because it has two roll-outs and a restore.
//!
//! `make day` sets `DAY_FAULTS`. The day then also has faults, and the verdict, the page, an alarm and Prometheus must report each.

mod deployment;
mod load;
mod watchers;

use crate::lab::{A1, A2, A3, B1, B2, CLIENT, Lab, WAIT_TIMEOUT, output_of};
use deployment::{Deployment, NEW_PASSWORD, OLD_PASSWORD, VIP, connect};
use load::Load;
use redoubt_tests::{ensure, eventually, exec, query};
use serde_json::Value;
use std::process::Command;
use std::time::SystemTime;
use watchers::Watchers;

const OLD_SERVER: &str = "version = 'redis 7.2.4'";
const NEW_SERVER: &str = "version = 'redis 8.2.3'";
/// The keys of `orders` after all changes.
const FINAL_KEYS: &str =
    "secret = 'new'\nversion = 'redis 8.2.3'\nupgrade-from = 'redis 7.2.4'\ndisk-quota = '1GiB'";

#[tokio::test]
async fn a_day_of_changes_loses_no_write() {
    let Some(lab) = Lab::enter() else { return };
    let deployment = Deployment::create(&lab, &format!("secret = 'old'\n{OLD_SERVER}")).await;
    let watchers = match std::env::var_os("DAY_FAULTS") {
        Some(_) => Some(Watchers::start(&deployment).await),
        None => None,
    };
    let load = Load::start(OLD_PASSWORD);
    rotate_the_password(&deployment, &load).await;
    create_a_user().await;
    upgrade_the_server(&deployment, &load).await;
    if let Some(watchers) = &watchers {
        assert_eq!(
            watchers.alarms(),
            [] as [Value; 0],
            "a planned change raises no alarm"
        );
        kill_the_masters_host(&deployment, watchers, &load).await;
        fill_a_disk(&deployment, watchers, &load).await;
        lose_the_quorum(&deployment, watchers, &load).await;
    }
    restore_a_moment(&deployment).await;
    println!("{} acknowledged writes are kept", load.assert_kept().await);
    if let Some(watchers) = &watchers {
        watchers.assert_the_dashboard_has_data().await;
    }
}

async fn rotate_the_password(deployment: &Deployment<'_>, load: &Load) {
    // The changed file must not reach the server that restarts.
    deployment.lab.write("secrets/old", "edited by mistake");
    deployment
        .lab
        .process(B1, "orders", "server")
        .unwrap()
        .kill()
        .await;
    let login = || async { deployment::connect_from(B1, "127.0.0.1:6380", OLD_PASSWORD).await };
    eventually("the standby's restart", WAIT_TIMEOUT, login).await;

    deployment
        .change(&format!("secret = 'new'\nsecond-secret = 'old'\n{OLD_SERVER}"))
        .await;
    for password in [OLD_PASSWORD, NEW_PASSWORD] {
        eventually("a login", WAIT_TIMEOUT, || connect(VIP, password)).await;
    }
    load.progress().await;
    load.set_password(NEW_PASSWORD);
}

async fn create_a_user() {
    let mut orders = eventually("a login", WAIT_TIMEOUT, || connect(VIP, NEW_PASSWORD)).await;
    exec(
        &mut orders,
        ("ACL", "SETUSER", "reports", "on", ">figures", "~*", "+@read"),
    )
    .await;
}

async fn assert_the_user_exists() {
    let mut orders = eventually("a login", WAIT_TIMEOUT, || connect(VIP, NEW_PASSWORD)).await;
    exec(&mut orders, ("AUTH", "reports", "figures")).await;
}

/// The roll-out of the upgrade also ends the overlap of the passwords.
async fn upgrade_the_server(deployment: &Deployment<'_>, load: &Load) {
    for (keys, reason) in [
        (NEW_SERVER, "can't be undone, and needs the setting upgrade-from"),
        (
            "version = 'redis 9.9.9'\nupgrade-from = 'redis 7.2.4'",
            "redis 9.9.9 is not installed",
        ),
        (
            "version = 'redis 8.0.0'\nupgrade-from = 'redis 7.2.4'",
            "is not redis 8.0.0",
        ),
    ] {
        deployment
            .assert_refused(&format!("secret = 'new'\n{keys}"), reason)
            .await;
    }
    deployment.change(FINAL_KEYS).await;
    load.progress().await;
    assert_the_user_exists().await;
    let mut master = eventually("a login", WAIT_TIMEOUT, || connect(VIP, NEW_PASSWORD)).await;
    assert!(
        query::<String>(&mut master, ("INFO", "server"))
            .await
            .contains("redis_version:8.2.3")
    );
    assert!(
        connect(VIP, OLD_PASSWORD)
            .await
            .unwrap_err()
            .to_string()
            .contains("WRONGPASS")
    );
    deployment
        .assert_refused(&format!("secret = 'new'\n{OLD_SERVER}"), "can't read the data")
        .await;

    let health = eventually("a well instance with a backup", WAIT_TIMEOUT, || async {
        let health = deployment.health("orders").await;
        ensure(
            health["verdict"]["level"] == "well" && health["backup_age_ms"].is_u64(),
            health.to_string(),
        )
        .map(|()| health)
    })
    .await;
    assert_eq!(health["virtual_ips"][0], "10.77.0.100");
    let list = deployment.redoubt(&["journal", "list", "--output=json"]).await;
    assert!(list.contains("1073741824"), "{list}");
}

async fn kill_the_masters_host(deployment: &Deployment<'_>, watchers: &Watchers<'_>, load: &Load) {
    A1.kill();
    watchers.assert_reported("cell_silent").await;
    assert!(watchers.alarms().iter().any(|alarm| alarm["kind"] == "failover"));
    load.progress().await;
    assert_the_user_exists().await;
    A1.heal();
    deployment.start_agent(A1).await;
    watchers.assert_cleared("cell_silent").await;
    deployment.settled().await;
}

async fn fill_a_disk(deployment: &Deployment<'_>, watchers: &Watchers<'_>, load: &Load) {
    let filler = deployment.lab.agent_dir(A3).join("filler");
    let mut file = std::fs::File::create(&filler).unwrap();
    std::io::copy(&mut std::io::repeat(0), &mut file).unwrap_err();
    drop(file);
    watchers.assert_reported("disk").await;
    load.progress().await;
    std::fs::remove_file(filler).unwrap();
    watchers.assert_cleared("disk").await;
}

async fn lose_the_quorum(deployment: &Deployment<'_>, watchers: &Watchers<'_>, load: &Load) {
    [A2, B2].into_iter().for_each(|host| host.silence());
    watchers.assert_reported("no_quorum").await;
    [A2, B2].into_iter().for_each(|host| host.heal());
    watchers.assert_cleared("no_quorum").await;
    load.progress().await;
    deployment.settled().await;
}

/// Restores the moment before a mistake from the archive. The new instance speaks only TLS, and has a Sentinel port.
async fn restore_a_moment(deployment: &Deployment<'_>) {
    let mut orders = eventually("a login", WAIT_TIMEOUT, || connect(VIP, NEW_PASSWORD)).await;
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    exec(&mut orders, ("FUNCTION", "LOAD", library)).await;
    exec(&mut orders, ("SELECT", 2)).await;
    exec(&mut orders, ("SET", "precious", "kept", "EX", 9999)).await;
    // The value does not compress, so it takes several entries.
    let large = Vec::from_iter((0..50_000u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()));
    exec(&mut orders, ("SET", "large", &large)).await;
    let moment = humantime::format_rfc3339_millis(SystemTime::now());
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    exec(&mut orders, ("DEL", "precious")).await;
    let (archive, tail) = (
        deployment.archive(),
        deployment.health("orders").await["tail"].as_u64(),
    );
    eventually("the archive", WAIT_TIMEOUT, || async {
        let listing = deployment
            .redoubt(&["archive", "list", &archive, "--journal=orders", "--output=json"])
            .await;
        ensure(
            serde_json::from_str::<Value>(&listing).unwrap()["to"].as_u64() >= tail,
            listing,
        )
    })
    .await;

    deployment
        .change(&format!(
            "{FINAL_KEYS}
            [instances.earlier]
            rule = 'two'
            containers = 2
            port = 6400
            sentinel-port = 26400
            tls-secret = 'clients'
            tls-client-certificates = true
            allow-no-password = true
            {NEW_SERVER}
            restore = {{ archive = '{archive}', journal = 'orders', time = '{moment}' }}"
        ))
        .await;
    let ask = |port: u16, command: &str| {
        let mut cli: Command = CLIENT.command("redis-cli");
        cli.current_dir(deployment.lab.dir().join("secrets/clients"));
        // The standby passes the client on to the serving cell.
        let flags = format!(
            "-h {} -p {port} --tls --cacert ca.pem --cert cert.pem --key key.pem {command}",
            B1.ip()
        );
        output_of(cli.args(flags.split(' '))).trim().to_owned()
    };
    assert_eq!(ask(6400, "-n 2 GET precious"), "kept");
    assert!(ask(6400, "-n 2 TTL precious").parse::<u32>().unwrap() > 9000);
    assert_eq!(ask(6400, "-n 2 STRLEN large"), "200000");
    assert_eq!(ask(6400, "FCALL one 0"), "1");
    assert_eq!(ask(6400, "AUTH reports figures"), "OK");
    assert_eq!(ask(6400, "SET written later"), "OK");
    assert!(ask(26400, "SENTINEL GET-MASTER-ADDR-BY-NAME earlier").ends_with("\n6400"));
}
