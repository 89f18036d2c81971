//! Sets up the prerequisites of `redoubt setup`: an administrator's machine, clean Debian hosts, SSH between them and an object store.
//!
//! The tests call the hosts as the manual does, from `a.example` (10.0.0.1) to `f.example` (10.0.0.6). Every machine has the package in
//! root's home directory, and runs the distribution's redis-server at 127.0.0.1:6379. The administrator's machine, `admin.example`, also has
//! the package installed, and the store's credentials in `keys.env`.

use super::store::Store;
use crate::privileged::deploy::{lan, wait_for_json};
use crate::privileged::packages::machine::{Machine, System};
use crate::privileged::packages::page::Block;
use crate::privileged::packages::{SOON, build_package};
use redoubt_tests::{ensure, eventually};
use serde_json::Value;
use std::collections::BTreeMap;

const NAMES: [&str; 6] = [
    "a.example",
    "b.example",
    "c.example",
    "d.example",
    "e.example",
    "f.example",
];
/// The hosts of a new site.
pub(super) const HOSTS: [&str; 3] = [NAMES[0], NAMES[1], NAMES[2]];
const ADMIN: &str = "admin.example";
const ADMIN_NUMBER: u8 = 100;

/// How the administrator writes the hosts in commands.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Naming {
    Names,
    Ipv4,
    Ipv6,
}

pub(super) struct Site {
    hosts: BTreeMap<&'static str, Machine>,
    admin: Machine,
    naming: Naming,
    system: System,
    _store: Store,
}

/// Returns the last part of a machine's addresses.
fn number(name: &str) -> u8 {
    let mut listed = NAMES.into_iter().zip(1..).chain([(ADMIN, ADMIN_NUMBER)]);
    let found = listed.find(|(known, _)| *known == name);
    found.unwrap_or_else(|| panic!("no host is called {name:?}")).1
}

/// Gives a machine the names that Debian's installer would. So its own name means 127.0.1.1 there.
fn name_machine(machine: &Machine, name: &str, naming: Naming) {
    let short = name.trim_end_matches(".example");
    let mut hosts = format!("127.0.0.1 localhost\n127.0.1.1 {name} {short}\n");
    for other in NAMES.into_iter().chain([ADMIN]).filter(|other| *other != name) {
        hosts += &format!("10.0.0.{} {other}\n", number(other));
    }
    machine.write("/etc/hostname", short);
    machine.write("/etc/hosts", &hosts);
    if naming == Naming::Ipv6 {
        lan::ip(
            machine,
            &format!("address add fd00::{}/64 dev lan nodad", number(name)),
        );
    }
}

impl Site {
    /// Boots the administrator's machine and [`HOSTS`].
    pub(super) async fn boot(naming: Naming) -> Site {
        let system = System::unpack();
        build_package(&system, "deb");
        lan::allow_ssh(&system);
        let mut admin = Machine::new(&system);
        admin.power_on(|admin| {
            lan::add_bridge(admin, ADMIN_NUMBER);
            name_machine(admin, ADMIN, naming);
        });
        admin.wait_until_up();
        admin.run("dpkg --install redoubt_*.deb");
        let address = format!("10.0.0.{ADMIN_NUMBER}:9000");
        let keys =
            "AWS_REGION=us-east-1\nAWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret\nAWS_ALLOW_HTTP=true";
        admin.write(
            "/root/keys.env",
            &format!("AWS_ENDPOINT_URL=http://{address}\n{keys}\n"),
        );
        let mut site = Site {
            _store: Store::start(&admin, &address).await,
            hosts: BTreeMap::new(),
            admin,
            naming,
            system,
        };
        site.power_on(&HOSTS);
        site
    }

    pub(super) fn admin(&self) -> &Machine {
        &self.admin
    }

    pub(super) fn host(&self, name: &str) -> &Machine {
        &self.hosts[name]
    }

    /// Returns the hosts that are on.
    pub(super) fn running(&self) -> Vec<&'static str> {
        let running = self.hosts.iter().filter(|(_, machine)| machine.is_on());
        running.map(|(name, _)| *name).collect()
    }

    /// Boots these hosts at once, and waits until they are up. A host that was killed has its disk. A new or lost one is clean.
    pub(super) fn power_on(&mut self, names: &[&'static str]) {
        for &name in names {
            let machine = self
                .hosts
                .entry(name)
                .or_insert_with(|| Machine::new(&self.system));
            machine.power_on(|machine| {
                lan::plug_in(&self.admin, machine, number(name));
                name_machine(machine, name, self.naming);
            });
        }
        names.iter().for_each(|name| self.host(name).wait_until_up());
    }

    /// Cuts the power of these hosts. They fall silent without closing a connection.
    pub(super) fn kill(&mut self, names: &[&str]) {
        for name in names {
            lan::unplug(&self.admin, number(name));
        }
        for name in names {
            self.hosts.get_mut(*name).unwrap().power_off();
        }
    }

    /// Lets systemd stop a host's services in order, and waits until the host is off.
    pub(super) async fn shut_down(&mut self, name: &str) {
        let host = self.host(name);
        // Without this file, the kernel would delete the host's link at some moment after the shutdown.
        let _network = std::fs::File::open(format!("/proc/{}/ns/net", host.pid())).unwrap();
        host.try_run("systemctl --no-block poweroff");
        // A command would hang: systemd stops all processes before it kills them, and `nsenter` then stops itself for good.
        let init = format!("/proc/{}", host.pid());
        let is_off = || async { ensure(!std::fs::exists(&init).unwrap(), "its services are stopping") };
        eventually("a host's shutdown", SOON, is_off).await;
        self.kill(&[name]);
    }

    /// Kills these hosts, and destroys their disks.
    pub(super) fn lose(&mut self, names: &[&str]) {
        self.kill(names);
        self.hosts.retain(|name, _| !names.contains(name));
    }

    /// Replaces the manual's examples in `text` with this site's hosts and bucket.
    pub(super) fn localize(&self, text: &str) -> String {
        let mut text = text.replace("s3://backups/", "s3://archive/");
        for name in NAMES {
            let number = number(name);
            text = match self.naming {
                Naming::Names => text,
                Naming::Ipv4 => text.replace(name, &format!("10.0.0.{number}")),
                Naming::Ipv6 => text
                    .replace(&format!("{name}:"), &format!("[fd00::{number}]:"))
                    .replace(name, &format!("fd00::{number}")),
            };
        }
        text
    }

    /// Runs a block once, on one host after the other, and returns all output. The block's first line says where:
    ///
    /// - `# On the administrator's machine`
    /// - `# On b.example`, or `# On b.example and c.example`
    /// - `# On each host`, which means all that are on
    ///
    /// A block for several hosts is written for the first of them. The others put their own name in its place.
    pub(super) fn run_block(&self, block: &Block) -> String {
        match block.place() {
            "the administrator's machine" => block.with_text(self.localize(&block.text)).run(&self.admin),
            "each host" => self.run_block_on(block, &self.running()),
            names => self.run_block_on(block, &names.split(" and ").collect::<Vec<_>>()),
        }
    }

    /// Runs a block on these hosts, in this order, as if it were written for each of them.
    pub(super) fn run_block_on(&self, block: &Block, names: &[&str]) -> String {
        let example = match block.place() {
            "each host" => NAMES[0],
            names => names.split(" and ").next().unwrap(),
        };
        let run = |name: &&str| {
            let text = self.localize(&block.text.replace(example, name));
            block.with_text(text).run(self.host(name))
        };
        names.iter().map(run).collect::<Vec<_>>().join("\n")
    }

    /// Runs a `redoubt` command with the administrator's file of the deployment `prod`, until its JSON output satisfies `condition`.
    pub(super) async fn wait_for_output(
        &self,
        command: &str,
        description: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let line = format!("redoubt {command} --config prod/admin/redoubt.toml --output json 2>/dev/null");
        wait_for_json(&self.admin, &line, description, condition).await
    }

    /// Waits until the verdict is `well`, with this many standbys.
    pub(super) async fn wait_until_well(&self, standbys: usize) {
        let line = format!("redoubt health --config prod/admin/redoubt.toml --standbys {standbys}");
        eventually("the verdict `well`", SOON, || async {
            let (is_well, printed) = self.admin.try_run(&line);
            is_well.then_some(()).ok_or(printed)
        })
        .await;
    }

    /// Waits until a cell serves, and returns its host.
    pub(super) async fn serving_host(&self) -> &'static str {
        let find = |status: &Value| {
            let serves = |name: &&str| status["writer"]["name"] == self.localize(name).as_str();
            let found = self.running().into_iter().find(serves);
            found.filter(|_| status["writer"]["lease"] == "held")
        };
        let status = self.wait_for_output("status", "a serving cell", |status| find(status).is_some());
        find(&status.await).unwrap()
    }
}
