//! Tests the packaged systemd units of the agent and the operator, with the sample configuration and TLS.

use super::machine::{Machine, System};
use super::{build_package, run_command};
use std::process::Command;

const MEMBERS: &str = r#"
[members.journal-1]
host = "a1"
address = "10.0.0.1:7100"

[settings]
editlog-bytes = "4MiB"
reserve-bytes = "8MiB"
cluster-cert = "/etc/redoubt/tls/node/cert.pem"
cluster-key = "/etc/redoubt/tls/node/key.pem"
"#;

const DECLARATION: &str = r#"
[clusters.east.hosts]
a1 = "10.0.0.1:7500"

[rules.one-site]
master = "east"

[instances.orders]
rule = "one-site"
containers = 1
port = 7000
allow-no-password = true
addresses = ["10.0.0.100/24"]
"#;

/// Runs `ip` in the machine's network.
fn ip(machine: &Machine, arguments: &str) -> String {
    let enter = ["--net", "--target", &machine.pid().to_string(), "ip"];
    run_command(Command::new("nsenter").args(enter).args(arguments.split(' ')))
}

#[tokio::test]
async fn the_units_run_an_instance_that_outlives_its_agent() {
    let system = System::unpack();
    build_package(&system, "deb");
    let machine = Machine::boot(&system);
    ip(&machine, "link add eth0 up type veth peer name switch");
    ip(&machine, "link set switch up");
    ip(&machine, "address add 10.0.0.1/24 dev eth0");
    machine.run("dpkg --install redoubt_*.deb");
    machine.run(
        "redoubt certs certs --node 10.0.0.1 --cell 10.0.0.1 && cp -r certs/cell-*/* certs/admin /etc/redoubt/tls \
         && cp -r certs/node-* /etc/redoubt/tls/node && chown -R redoubt /etc/redoubt/tls/*",
    );
    machine.run(r"sed -i -E '/^\[agent\]/,$ s/^#([a-z])/\1/' /etc/redoubt/redoubt.toml");
    machine.write("/etc/redoubt/members.toml", MEMBERS);
    machine.write("/etc/redoubt/declaration.toml", DECLARATION);
    machine.run("systemctl start redoubt-agent redoubt-operator");

    let cli_line = |host, command| format!("timeout 5 redis-cli -h {host} -p 7000 {command}");
    machine
        .wait_for_output(&cli_line("10.0.0.100", "set greeting hello"), "OK")
        .await;
    let plan = machine.run("redoubt operator plan --config /etc/redoubt/redoubt.toml --output json");
    assert!(plan.contains("orders"), "{plan}");
    let proxy = machine.run("pidof redoubt-proxy");
    let capabilities = machine.run(&format!("grep CapPrm /proc/{proxy}/status"));
    assert_eq!(capabilities, "CapPrm:\t0000000000000000");

    // The watchdog replaces an agent that hangs.
    let show = |property| format!("systemctl show --value --property {property} redoubt-agent");
    machine.run(&format!("kill -STOP $({})", show("MainPID")));
    machine.wait_for_output(&show("NRestarts"), "1").await;
    machine
        .wait_for_output(&cli_line("10.0.0.100", "get greeting"), "hello")
        .await;

    machine.run("systemctl reload redoubt-agent redoubt-operator");
    machine.run("systemctl stop redoubt-agent redoubt-operator");
    assert_eq!(machine.run(&show("Result")), "success");
    assert!(!ip(&machine, "address").contains("10.0.0.100"));
    machine
        .wait_for_output(&cli_line("10.0.0.1", "get greeting"), "hello")
        .await;
    assert_eq!(machine.run("pidof redoubt-proxy"), proxy);

    machine.run("dpkg --remove redoubt");
    machine.wait_for_output("ps -o comm= -u redoubt", "").await;
}
