//! A reader who follows docs/setup/deploy.md gets a deployment on three hosts, and docs/run/disasters.md brings it back from each disaster.
//!
//! The tests take their commands from those pages, and run them under a real systemd. They never retry a command. They take minutes,
//! because each host is a Debian system that installs the package. So CI runs only the first, and `make three-hosts` runs the others.

mod deployment;
mod from_sentinel;
mod front;
mod passwords;
mod recipes;
mod site;
mod store;

use crate::privileged::deploy;
use crate::privileged::packages::machine::find_artifact;
use crate::privileged::packages::page::Page;
use deployment::{ARCHIVE_FLAGS, Deployment};
use recipes::Survivor;
use redoubt_tests::assert_contains;
use site::{HOSTS, Naming, Site};

#[tokio::test]
async fn three_hosts_are_deployed_and_come_back_from_each_disaster() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Names).await;
    deployment.connect_an_application();
    deployment.install_a_front();
    deployment.assert_page_and_metrics_answer();
    let old_password = deployment.change_the_password().await;
    recipes::a_key_was_overwritten(&deployment);
    recipes::the_data_was_flushed(&deployment).await;
    recipes::a_bug_is_reported(&deployment);
    recipes::one_host_is_lost(&mut deployment, "c.example").await;
    recipes::two_hosts_are_lost(&mut deployment, Survivor::StandsBy).await;
    recipes::all_hosts_are_lost(&mut deployment).await;
    deployment.assert_refused(&old_password);
}

#[test]
fn every_command_of_both_pages_has_a_test() {
    let mut page = Page::read("deploy.md");
    page.leave_to_other_tests(&deployment::HEADINGS);
    page.leave_to_other_tests(&deploy::HEADINGS);
    page.assert_nothing_left();
    let mut page = recipes::page();
    page.leave_to_other_tests(&recipes::HEADINGS);
    page.assert_nothing_left();
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn no_fault_and_no_routine_change_loses_a_write() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Names).await;
    deployment.install_again().await;
    let old_password = deployment.change_the_password().await;
    for victim in HOSTS {
        deployment.hand_over_to(victim).await;
        deployment.site.kill(&[victim]);
        deployment.wait_for_writes(&deployment.site.running()).await;
        deployment.assert_refused(&old_password);
        deployment.site.power_on(&[victim]);
        deployment.assert_whole().await;
    }
    deployment.renew_the_certificates().await;

    deployment.site.kill(&HOSTS);
    deployment.site.power_on(&HOSTS);
    deployment.assert_whole().await;
    deployment.assert_refused(&old_password);

    deployment.hand_over_to("c.example").await;
    recipes::one_host_is_lost(&mut deployment, "c.example").await;
    deployment.hand_over_to("c.example").await;
    deployment.assert_refused(&old_password);
    recipes::two_hosts_are_lost(&mut deployment, Survivor::Serves).await;
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn the_administrators_password_and_the_servers_lines_change_under_load() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Names).await;
    deployment.add_server_lines().await;
    let admin = deployment.site.admin();
    deployment.writer.set_options(admin, passwords::ADMIN_LOGIN);
    passwords::change_while_a_host_is_off(&mut deployment).await;
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn lost_hosts_that_return_after_a_recovery_lose_no_write() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Names).await;
    recipes::two_lost_hosts_return(&mut deployment).await;
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn the_archive_and_a_returned_host_have_the_writes_that_the_survivor_missed() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Names).await;
    recipes::the_survivor_was_down_first(&mut deployment).await;
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn the_data_outlives_the_administrators_folder() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Names).await;
    recipes::the_folder_is_lost(&mut deployment).await;
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn five_hosts_survive_the_loss_of_two() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Names).await;
    deployment.add_two_hosts().await;
    deployment.hand_over_to("a.example").await;
    deployment.site.lose(&["a.example", "b.example"]);
    deployment.wait_for_writes(&["c.example"]).await;
    deployment.assert_nothing_lost();
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn hosts_that_lost_their_data_form_no_cluster_by_themselves() {
    let mut site = Deployment::as_in_the_manual(Naming::Names).await.site;
    for name in HOSTS {
        site.host(name)
            .run("systemctl stop 'redoubt-*' && rm -r /var/lib/redoubt/*");
    }
    site.kill(&HOSTS);
    // This returns when every unit has started, so a unit that bootstraps would have done so.
    site.power_on(&HOSTS);
    for name in HOSTS {
        let host = site.host(name);
        host.run("systemctl is-active redoubt-journal");
        let (is_well, printed) = host.try_run("redoubt health");
        assert!(!is_well, "{printed}");
        assert_contains(&printed, &["bootstrap"]);
    }
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn hosts_are_known_by_ipv4_addresses_and_one_gets_another() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Ipv4).await;
    deployment.connect_an_application();
    deployment.assert_page_and_metrics_answer();
    recipes::one_host_is_lost(&mut deployment, "d.example").await;
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn hosts_are_known_by_ipv6_addresses() {
    let mut deployment = Deployment::as_in_the_manual(Naming::Ipv6).await;
    deployment.connect_an_application();
    deployment.assert_page_and_metrics_answer();
    recipes::one_host_is_lost(&mut deployment, "c.example").await;
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn valkey_serves_compacts_and_restores() {
    let site = Site::boot(Naming::Names).await;
    let valkey = find_artifact("servers/valkey-9.1.2/valkey-server", "versions");
    for name in HOSTS {
        std::fs::copy(&valkey, site.host(name).path("/usr/bin/valkey-server")).unwrap();
    }
    let flags = format!("{ARCHIVE_FLAGS} --server valkey-server");
    let deployment = Deployment::install(site, &flags, &HOSTS).await;
    assert_contains(&deployment.administer("info server"), &["valkey_version:9"]);
    // The hosts also have Redis 7.0, which can't load this base.
    deployment.redoubt("compact");
    recipes::a_key_was_overwritten(&deployment);
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn the_servers_are_upgraded_host_by_host() {
    let site = Site::boot(Naming::Names).await;
    let valkey = find_artifact("servers/valkey-9.1.2/valkey-server", "versions");
    for name in HOSTS {
        std::fs::copy(&valkey, site.host(name).path("/usr/bin/valkey-server")).unwrap();
    }
    let deployment = Deployment::install(site, "--no-archive", &HOSTS).await;
    deployment.hand_over_to("c.example").await;
    let install = |server: &str, name: &str| {
        deployment
            .site
            .admin()
            .run(&format!("redoubt setup prod --server {server}"));
        let line = format!(
            "scp -r admin.example:prod/{name} . && redoubt setup --install {name} --replace --timeout 1m"
        );
        deployment.site.host(name).try_run(&line)
    };
    for (name, next_step) in [
        ("a.example", "Upgrade the server of cell b.example next"),
        ("b.example", "That handover is one-way"),
    ] {
        let (is_installed, printed) = install("valkey-server", name);
        assert!(is_installed && printed.contains(next_step), "{printed}");
    }
    deployment.redoubt("failover --accept-newer-server");
    let (is_installed, printed) = install("valkey-server", "c.example");
    assert!(
        is_installed && printed.contains("the verdict is well"),
        "{printed}"
    );
    deployment.assert_whole().await;
    deployment.redoubt("compact");
    let (is_installed, printed) = install("redis-server", "c.example");
    assert!(
        !is_installed && printed.contains("can't take over from valkey 9.1.2"),
        "{printed}"
    );
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn two_cells_without_an_archive_survive_the_loss_of_one() {
    let site = Site::boot(Naming::Names).await;
    let mut deployment = Deployment::install(site, "--no-archive --cells 2", &HOSTS[..2]).await;
    deployment.assert_page_and_metrics_answer();
    assert!(!deployment.site.host("c.example").try_run("pgrep redoubt-proxy").0);
    deployment.hand_over_to("a.example").await;
    deployment.site.kill(&["a.example"]);
    deployment.wait_for_writes(&["b.example"]).await;
    deployment.assert_nothing_lost();
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn the_archive_can_be_a_directory() {
    let site = Site::boot(Naming::Names).await;
    let hosts = site.localize(&HOSTS.join(" "));
    site.admin().run(&format!(
        "redoubt setup early {hosts} --archive /mnt/backups/redis"
    ));
    let host = site.host(HOSTS[0]);
    host.run(&site.localize(
        "apt install -y ./redoubt_*.deb redis-server && scp -r admin.example:early/a.example early",
    ));
    let (is_installed, refusal) = host.try_run("redoubt setup --install early");
    assert!(
        !is_installed && refusal.contains("--allow-local-archive"),
        "{refusal}"
    );
    // A real deployment mounts one volume on all hosts. Here each has its own.
    for name in HOSTS {
        site.host(name)
            .run("mkdir -p /mnt/backups && mount -t tmpfs tmpfs /mnt/backups");
    }
    let deployment = Deployment::install(site, "--archive /mnt/backups/redis", &HOSTS).await;
    deployment.wait_until_archived().await;
    let verify = |name: &&str| {
        deployment
            .site
            .host(name)
            .try_run("redoubt archive verify /mnt/backups/redis")
    };
    let results: Vec<_> = HOSTS.iter().map(verify).collect();
    assert!(results.iter().any(|(is_whole, _)| *is_whole), "{results:?}");
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn a_second_region_takes_over_with_every_write() {
    Deployment::as_in_the_manual(Naming::Names)
        .await
        .add_a_region()
        .await;
}

#[tokio::test]
#[ignore = "takes minutes: `make three-hosts` runs it"]
async fn the_archive_can_be_a_google_bucket_that_keeps_its_objects() {
    let site = Site::boot(Naming::Names).await;
    let keys =
        "GOOGLE_BASE_URL=http://10.0.0.100:9000\nGOOGLE_BEARER_TOKEN=anything\nGOOGLE_ALLOW_HTTP=true\n";
    site.admin().write("/root/keys.env", keys);
    let flags = "--archive gs://google/redis --archive-env keys.env --archive-keep all";
    let deployment = Deployment::install(site, flags, &HOSTS).await;
    assert_eq!(deployment.administer("config set maxmemory 1gb"), "OK");
    deployment.redoubt("compact");
    deployment.wait_until_archived().await;
    deployment
        .site
        .host("b.example")
        .run("redoubt archive verify gs://google/redis");
    deployment.assert_whole().await;
}
