//! Follows docs/setup/front.md on the administrator's machine, and takes real libraries behind that front through all maintenance.
//!
//! Each program gets the front's port, a user and a password. It prints `ready` after its first writes, and ends at the next line of its
//! input. It never resends a command, and knows each reply in advance. So it fails at any error, and at a write that is lost or doubled.

use super::deployment::Deployment;
use super::site::{HOSTS, Naming, Site};
use crate::privileged::packages::SOON;
use crate::privileged::packages::machine::find_artifact;
use crate::privileged::packages::page::Page;
use redoubt_tests::{ClientProgram, assert_contains};

const PROGRAMS: [&str; 5] = [
    "front/redis_py.py",
    "front/node.cjs",
    "front/phpredis.php",
    "java/Front.java",
    "go/front.go",
];

impl Deployment {
    /// Installs a front on the administrator's machine, and writes through it.
    pub(super) fn install_a_front(&self) {
        let [install, connect] = Page::read("front.md").take("On a host");
        let install = install.replace_example("scp -r admin.example:", "cp -r ");
        install.run(self.site.admin());
        assert_contains(&connect.run(self.site.admin()), &["PONG"]);
    }
}

#[tokio::test]
#[ignore = "takes minutes: `make front-clients` runs it"]
async fn no_command_fails_while_every_host_is_upgraded_and_rebooted() {
    let site = Site::boot(Naming::Names).await;
    let valkey = find_artifact("servers/valkey-9.1.2/valkey-server", "versions");
    for name in HOSTS {
        std::fs::copy(&valkey, site.host(name).path("/usr/bin/valkey-server")).unwrap();
    }
    let mut deployment = Deployment::install(site, "--no-archive", &HOSTS).await;
    deployment.install_a_front();
    let admin = deployment.site.admin();
    let (password, machine) = (admin.run("cat prod/clients/password"), admin.pid());
    let mut programs = PROGRAMS
        .map(|name| ClientProgram::start_in_network_of(machine, name, &["7005", "app", password.trim()]));
    for program in &mut programs {
        program.wait_for_line("ready", SOON).await;
    }

    deployment.hand_over_to("c.example").await;
    admin.run("redoubt setup prod --server valkey-server");
    for name in HOSTS {
        if name == "c.example" {
            deployment.redoubt("failover --accept-newer-server");
        }
        let upgrade = format!(
            "scp -r admin.example:prod/{name} . && redoubt setup --install {name} --replace --timeout 1m"
        );
        println!("{}", deployment.site.host(name).run(&upgrade));
    }
    // Each host serves when its programs restart as in an upgrade of Redoubt, and again when it shuts down.
    for name in HOSTS {
        deployment.hand_over_to(name).await;
        deployment.site.host(name).run("systemctl restart redoubt.target");
        deployment.assert_whole().await;
        deployment.hand_over_to(name).await;
        deployment.site.shut_down(name).await;
        deployment.site.power_on(&[name]);
        deployment.assert_whole().await;
    }
    for mut program in programs {
        program.input("finish").await;
        program.wait_for_exit(SOON).await;
    }
    let metrics = deployment.site.admin().run("exec 3<>/dev/tcp/127.0.0.1/9131; printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3; grep ^redoubt_front <&3");
    assert_contains(&metrics, &["{outcome=\"closed\"} 0"]);
    println!("{metrics}");
}
