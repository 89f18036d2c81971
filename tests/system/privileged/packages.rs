//! The packages can be installed, run as system services, and be removed.

pub(crate) mod machine;
mod operator;
pub(crate) mod page;

use machine::{Machine, System};
use page::Page;
use redoubt_tests::{assert_contains, binary};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub(crate) const SOON: Duration = Duration::from_secs(60);
pub(crate) const PROGRAMS: [&str; 6] = [
    "redoubt",
    "redoubt-journal",
    "redoubt-proxy",
    "redoubt-replay",
    "redoubt-agent",
    "redoubt-operator",
];

pub(crate) fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Runs a command that must succeed, and returns its output.
pub(crate) fn run_command(command: &mut Command) -> String {
    let ended = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    let [out, err] = [&ended.stdout, &ended.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(ended.status.success(), "{command:?}: {out}{err}");
    out.trim().to_owned()
}

/// Builds a package of the programs under test, and puts it in root's home directory. `kind` is `deb` or `tar`.
pub(crate) fn build_package(system: &System, kind: &str) {
    run_command(
        Command::new(repository().join("packaging/build"))
            .arg(binary("redoubt").parent().unwrap())
            .arg(system.path("/root"))
            .arg(kind)
            .env("PACKAGE_COMPRESSION", "none"),
    );
}

/// Adds another journal node to the machine, as a renamed copy of the packaged unit.
fn add_node(machine: &Machine, name: &str) {
    let unit =
        std::fs::read_to_string(machine.path("/usr/lib/systemd/system/redoubt-journal.service")).unwrap();
    // Give the copy its own configuration and directory. systemd starts the proxy and the replay after the packaged unit. Make it start
    // them after the copy too.
    let unit = unit
        .replace("redoubt/journal", &format!("redoubt/{name}"))
        .replace("redoubt/redoubt.toml", &format!("redoubt/{name}.toml"))
        .replace(
            "[Service]",
            "Before=redoubt-replay.service redoubt-proxy.service\n[Service]",
        );
    machine.write(&format!("/etc/systemd/system/redoubt-{name}.service"), &unit);
}

#[tokio::test]
async fn the_debian_package_is_installed_serves_and_is_removed() {
    let [install, purge] = Page::read("install.md").take("Debian package");
    let system = System::unpack();
    build_package(&system, "deb");
    let machine = Machine::boot(&system);
    install.run(&machine);

    // No unit runs before it is configured. An attempt to start one reports the missing settings.
    for unit in [
        "redoubt-journal",
        "redoubt-replay",
        "redoubt-proxy",
        "redoubt-agent",
    ] {
        assert_eq!(
            machine.try_run(&format!("systemctl is-enabled {unit}")).1,
            "disabled"
        );
        assert_eq!(
            machine.try_run(&format!("systemctl is-active {unit}")).1,
            "inactive"
        );
        assert!(!machine.try_run(&format!("systemctl start {unit}")).0);
        let printed = machine.run(&format!("journalctl --sync; journalctl --no-pager --unit {unit}"));
        assert_contains(&printed, &["required arguments were not provided"]);
    }

    // Use the example values of the sample configuration, all on one host. The nodes' certificate is set in the `[node]` table.
    machine.run(
        "redoubt certs certs --node 127.0.0.1 --cell 127.0.0.1 && cp certs/cell-*/* /etc/redoubt/tls \
         && cp -r certs/node-* /etc/redoubt/tls/node && chown -R redoubt /etc/redoubt/tls/*",
    );
    let sample = machine
        .run(r"sed -E 's/^#([a-z])/\1/' /etc/redoubt/redoubt.toml")
        .replace("10.0.0.3:7100", "127.0.0.1:7101")
        .replace("10.0.0.4:7100", "127.0.0.1:7102")
        .replace("10.0.0.5:7100", "127.0.0.1:7103")
        .replace("10.0.0.1", "127.0.0.1")
        .replace("[node]", "[node]\ncluster-cert = '/etc/redoubt/tls/node/cert.pem'\ncluster-key = '/etc/redoubt/tls/node/key.pem'");
    machine.write("/etc/redoubt/redoubt.toml", &sample);
    for (name, port) in [("journal-2", 7102), ("journal-3", 7103)] {
        let node_config = sample
            .replace("journal-1", name)
            .replace("redoubt/journal", &format!("redoubt/{name}"))
            .replace("= \"127.0.0.1:7101", &format!("= \"127.0.0.1:{port}"));
        machine.write(&format!("/etc/redoubt/{name}.toml"), &node_config);
        add_node(&machine, name);
    }
    machine.run("printf 'port 7201\\nreplicaof 127.0.0.1 7301\\n' >> /etc/redis/redis.conf");

    // Each start returns when the program has reported that it is ready.
    machine.run("systemctl daemon-reload && systemctl restart redis-server");
    machine.run("systemctl start redoubt-journal redoubt-journal-2 redoubt-journal-3");
    machine.run(
        "redoubt bootstrap --config /etc/redoubt/redoubt.toml \
         --cluster-cert certs/admin/cert.pem --cluster-key certs/admin/key.pem",
    );
    machine.run("systemctl enable --now redoubt-replay redoubt-proxy");
    // Without flags, `redoubt` finds the nodes in the host's file.
    machine.run("redoubt journal list");
    let page = machine
        .run("zcat /usr/share/man/man1/redoubt-journal-create.1.gz /usr/share/man/man8/redoubt-proxy.8.gz");
    assert_contains(&page, &[r"disk\-quota", r"upstream\-tls"]);
    let complete = "source /usr/share/bash-completion/completions/redoubt; \
        COMP_WORDS=(redoubt hea); COMP_CWORD=1; _redoubt redoubt hea redoubt; echo ${COMPREPLY[@]}";
    assert_eq!(machine.run(&format!("bash -c '{complete}'")), "health");
    machine
        .wait_for_output("redis-cli set greeting hello", "OK")
        .await;
    let status = machine.run("systemctl status redoubt-proxy redoubt-journal");
    assert!(status.contains("Status: \"serves under epoch 1\""), "{status}");
    assert_contains(&status, &["Status: \"listening at 127.0.0.1:7101\""]);

    // The units stop cleanly within their timeouts, and keep their data across a restart.
    let units =
        "redoubt-proxy redis-server redoubt-replay redoubt-journal redoubt-journal-2 redoubt-journal-3";
    machine.run(&format!("systemctl stop {units}"));
    let results = machine.run(&format!("systemctl show --property=Result --value {units}"));
    assert!(
        results.split_whitespace().all(|result| result == "success"),
        "{results}"
    );
    machine.run(&format!("systemctl start {units}"));
    machine.wait_for_output("redis-cli get greeting", "hello").await;

    // A purge also removes what `redoubt setup --install` adds to systemd's folder.
    machine.run(
        "systemctl enable redoubt.target && cd /etc/systemd/system && mkdir redoubt.target.d redoubt-ui.service.d \
         && touch redoubt.target.d/setup.conf redoubt-ui.service.d/setup.conf",
    );
    machine.run("dpkg --remove redoubt");
    let left = machine.run("ps -e -o comm= | grep redoubt || true");
    assert_eq!(left, "");
    let printed = purge.run(&machine);
    assert_contains(&printed, &["The data in /var/lib/redoubt is kept"]);
    assert!(!machine.path("/etc/redoubt").exists());
    let left = machine.run("find /etc/systemd/system -name 'redoubt.target*' -o -name 'redoubt-ui*'");
    assert_eq!(left, "");
    assert!(machine.path("/var/lib/redoubt/journal").exists());
}

#[test]
fn the_tarball_unpacks_and_its_programs_and_units_run() {
    let [unpack, add_units] = Page::read("install.md").take("Tarball");
    let system = System::unpack();
    build_package(&system, "tar");
    let machine = Machine::boot(&system);
    unpack.run(&machine);
    for program in PROGRAMS {
        let version = machine.run(&format!("{program} --version"));
        let (number, commit) = version.split_once('+').unwrap();
        assert_eq!(number, format!("{program} {}", env!("CARGO_PKG_VERSION")));
        assert!(!commit.is_empty(), "{version}");
    }
    add_units.run(&machine);

    // The sample enables TLS, so a node starts only once it has its certificate.
    machine.run("sed -i -E 's/^#(name|dir) /\\1 /' /etc/redoubt/redoubt.toml");
    assert!(!machine.try_run("systemctl start redoubt-journal").0);
    let log = machine.run("systemctl stop redoubt-journal; journalctl --sync; journalctl --no-pager");
    assert!(log.contains("/etc/redoubt/tls/"), "{log}");
    machine.run(
        "redoubt certs certs --node 127.0.0.1 && install -o redoubt -m 600 certs/node-*/* /etc/redoubt/tls",
    );
    machine.run("systemctl start redoubt-journal");
    assert_eq!(machine.run("ps -o user= -C redoubt-journal"), "redoubt");
}

#[test]
fn every_command_of_the_install_page_is_run_or_has_a_reason() {
    let mut page = Page::read("install.md");
    page.leave_to_other_tests(&["Debian package", "Tarball"]);
    for (heading, command, reason) in [
        (
            "Building the packages",
            "make packages",
            "a release build takes minutes; the tests run its script on the tested programs",
        ),
        (
            "Arm",
            "make packages-arm64",
            "a release build takes minutes; `make arm64` runs it",
        ),
        (
            "Container image",
            "docker build --file packaging/container/Containerfile --tag redoubt .",
            "it needs a container engine",
        ),
        (
            "From source",
            "cargo install --locked --path cli --features programs",
            "a release build takes minutes; `make lint` checks this feature",
        ),
    ] {
        let [block] = page.take(heading);
        block.skip(&[command], reason);
    }
    page.assert_nothing_left();
}
