//! Changes the administrator's password as docs/setup/deploy.md says, while an application logs in with it for each write.

use super::deployment::{ADMIN_PASSWORD, Deployment, PASSWORD, blocks};
use super::recipes;
use super::site::HOSTS;
use redoubt_tests::assert_contains;

/// The writer's options for the current password.
pub(super) const ADMIN_LOGIN: &str = "--cacert prod/clients/ca.pem --pass $(cat prod/admin/password)";

fn current_password(deployment: &Deployment) -> String {
    deployment.site.admin().run("cat prod/admin/password")
}

/// Runs the block that changes the directory, and installs the running hosts. No write may fail, and no server or proxy may restart.
async fn take_step(deployment: &Deployment, is_first: bool) {
    let [change, install, drop_old] = blocks(ADMIN_PASSWORD);
    let (site, hosts) = (&deployment.site, deployment.site.running());
    let disturbances = || {
        let processes = "systemctl show --value --property MainPID redoubt-server redoubt-proxy";
        let mut found = Vec::from_iter(hosts.iter().map(|name| site.host(name).run(processes)));
        let refused = site.admin().run("cat refused");
        let is_of_running_host = |line: &&str| {
            hosts
                .iter()
                .any(|name| line.starts_with(&format!("write:{}:", site.localize(name))))
        };
        found.extend(refused.lines().filter(is_of_running_host).map(str::to_owned));
        found
    };
    deployment.wait_for_writes(&hosts).await;
    let before = disturbances();
    println!("{}", site.run_block(if is_first { &change } else { &drop_old }));
    println!("{}", site.run_block(&install));
    deployment.wait_for_writes(&hosts).await;
    deployment.writer.set_options(site.admin(), ADMIN_LOGIN);
    deployment.wait_for_writes(&hosts).await;
    assert_eq!(disturbances(), before);
}

/// Replaces a host between the two steps. Returns the old password.
pub(super) async fn change_with_a_replaced_host(deployment: &mut Deployment) -> String {
    let old = current_password(deployment);
    take_step(deployment, true).await;
    deployment.assert_whole().await;

    recipes::one_host_is_lost(deployment, "c.example").await;
    deployment.hand_over_to("c.example").await;
    for password in [&old, &current_password(deployment)] {
        assert_eq!(deployment.ask(&format!("auth {password}")), "OK");
    }

    take_step(deployment, false).await;
    assert_stays_refused(deployment, &old).await;
    old
}

/// One host is off during both steps, and then gets only the last folder.
pub(super) async fn change_while_a_host_is_off(deployment: &mut Deployment) {
    let old = current_password(deployment);
    deployment.hand_over_to("a.example").await;
    let copy = deployment.site.localize("cp -r b.example old-copy");
    deployment.site.host("b.example").run(&copy);
    deployment.site.kill(&["c.example"]);
    let is_degraded = |health: &serde_json::Value| health["level"] == "degraded";
    deployment
        .site
        .wait_for_output("health", "the missing host", is_degraded)
        .await;
    take_step(deployment, true).await;
    take_step(deployment, false).await;

    deployment.site.power_on(&["c.example"]);
    let names_the_remedy =
        |health: &serde_json::Value| health.to_string().contains("redoubt setup --install");
    deployment
        .site
        .wait_for_output("health", "the differing cell", names_the_remedy)
        .await;
    deployment.install_changed_folders(&["c.example"]);
    let host = deployment.site.host("b.example");
    let (is_installed, printed) = host.try_run("redoubt setup --install old-copy --replace");
    assert!(
        !is_installed && printed.contains("the folder is older"),
        "{printed}"
    );
    assert_stays_refused(deployment, &old).await;
}

/// Asserts that `old` works nowhere: now, after a handover, and after a restart of all hosts.
async fn assert_stays_refused(deployment: &mut Deployment, old: &str) {
    deployment.assert_whole().await;
    assert_refused(deployment, old);
    deployment.hand_over_to("b.example").await;
    assert_refused(deployment, old);
    // A compaction logs in to a server.
    deployment.redoubt("compact");

    let (site, hash) = (
        &deployment.site,
        format!("printf %s {old} | sha256sum | cut -c1-64"),
    );
    let hash = site.admin().run(&hash);
    let kept = deployment.redoubt("settings list");
    assert!(!kept.contains(&hash), "{kept}");
    let archived = site.localize("redoubt settings list --archive s3://backups/redis");
    let line = format!("{archived} > archived && ! grep -q {hash} archived && echo gone");
    site.host("a.example").wait_for_output(&line, "gone").await;

    deployment.site.kill(&HOSTS);
    deployment.site.power_on(&HOSTS);
    deployment.assert_whole().await;
    assert_refused(deployment, old);
}

pub(super) fn assert_refused(deployment: &Deployment, old: &str) {
    for name in HOSTS {
        let host = deployment.site.host(name);
        let own_user = host.run("sed -n 's/^upstream-user = \"\\(.*\\)\"/\\1/p' /etc/redoubt/redoubt.toml");
        for login in [format!("default {old}"), format!("{own_user} {old}")] {
            for port in [7000, 7201] {
                let reply = host.run(&format!("redis-cli -p {port} auth {login}"));
                assert!(reply.starts_with("WRONGPASS"), "{name}:{port}: {reply}");
            }
        }
        let (_, reply) = host.try_run(&format!(
            "printf 'auth {old}\\npsync ? -1\\n' | timeout 10 redis-cli -p 7301"
        ));
        assert_contains(&reply, &["password is missing or wrong"]);
    }
}

/// Follows the recipe for the applications' password on a deployment that has no user `app`, and gives the writer that login.
pub(super) async fn give_applications_their_own_user(deployment: &Deployment) {
    let [add, remove] = blocks(PASSWORD);
    deployment.site.run_block(&add);
    deployment.use_the_applications_login();
    deployment.wait_for_writes(&HOSTS).await;
    assert_eq!(deployment.site.run_block(&remove), "OK");
    deployment.wait_for_writes(&HOSTS).await;
    assert_contains(&deployment.ask("config get masterauth"), &["NOPERM"]);
}
