//! Tests the agent's systemd runner, on a Debian system that boots inside Linux namespaces.

use super::harness::*;
use super::machine::{Machine, System};
use redoubt_tests::binary;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::json;
use std::fs;
use std::os::fd::AsFd;

/// The agents' directory. systemd would expand `%n` and `${HOME}` if the agent did not escape them.
const SCRATCH: &str = "/srv/a %n ${HOME}";

#[tokio::test]
async fn each_process_runs_as_a_system_unit_or_a_user_unit() {
    let system = System::unpack();
    for program in ["redoubt-agent", "redoubt-proxy", "redoubt-replay"] {
        fs::copy(binary(program), system.path("/usr/bin").join(program)).unwrap();
    }
    let machine = Machine::boot(&system);
    // From here on this thread sees only the machine's loopback interface.
    let network = fs::File::open(format!("/proc/{}/ns/net", machine.pid())).unwrap();
    move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    machine.run(&format!("mkdir -m 777 '{SCRATCH}' && useradd --uid 1500 redoubt"));
    test_runner_as_user(&machine, 1, "root", "systemctl").await;

    // This system lacks libpam-systemd, which normally sets `XDG_RUNTIME_DIR`.
    machine.write(
        "/usr/lib/systemd/system/user@.service.d/test.conf",
        "[Service]\nEnvironment=XDG_RUNTIME_DIR=/run/user/%i\n",
    );
    machine.run("systemctl daemon-reload && loginctl enable-linger redoubt && systemctl start user@1500");
    let systemctl = "XDG_RUNTIME_DIR=/run/user/1500 setpriv --reuid=1500 systemctl --user";
    test_runner_as_user(&machine, 2, "redoubt", systemctl).await;
}

async fn test_runner_as_user(machine: &Machine, number: u8, user: &str, systemctl: &str) {
    let host = Host::new(&machine.path(SCRATCH), number);
    let agent = format!("redoubt-agent-{number}");
    machine.write(
        "/etc/agent.toml",
        &format!(
            "[agent]\nname = 'a{number}'\nlisten = '127.0.1.{number}:7500'\ndir = '{SCRATCH}/a{number}'"
        ),
    );
    // `systemd-run` returns once the agent has reported that it is ready.
    machine.run(&format!(
        "systemd-run --unit={agent} --uid={user} -E XDG_RUNTIME_DIR=/run/user/1500 -p Type=notify -p WatchdogSec=20 \
         redoubt-agent --config=/etc/agent.toml --runner=systemd --allow-plaintext"
    ));
    let unit = |process: &str| format!("redoubt.a{number}.orders-{process}.service");
    let pids = || {
        ["replay", "server", "proxy"].map(|process| {
            let pid = machine.run(&format!("{systemctl} show -P MainPID {}", unit(process)));
            assert_eq!(pid, host.pid("orders", process).to_string());
            pid
        })
    };
    // No journal node listens at this endpoint, so the processes keep waiting for their journal.
    let cell = |line: &str| {
        let server = json!({ "port": 6379, "endpoints": ["127.0.1.9:7100"], "config": [line] });
        apply("orders", "cell", json!({ "server": server }))
    };

    host.perform(cell("colour red")).await;
    let reason = "server exited with code 1 (last log line: Bad directive";
    host.wait_ended("orders", reason).await;
    host.perform(cell("hz 17")).await;
    wait_for_redis_output(number, &["-p", "6380", "config", "get", "hz"], "17").await;
    let (first, first_pids) = (host.wait_running("orders").await, pids());
    assert_eq!(machine.run(&format!("ps -o user= {}", first_pids[1])), user);
    for process in ["replay", "server", "proxy"] {
        let policy = machine.run(&format!("{systemctl} show -P OOMPolicy {}", unit(process)));
        assert_eq!(policy, "continue", "{process}");
        let mask = machine.run(&format!("{systemctl} show -P UMask {}", unit(process)));
        assert_eq!(mask, "0027", "{process}");
    }

    machine.run(&format!("systemctl restart {agent}"));
    let last_report = format!("systemctl show -P WatchdogTimestampMonotonic {agent}");
    let first_report: u64 = machine.run(&last_report).parse().unwrap();
    assert_eq!(host.container("orders").await.unwrap(), first);
    machine.run(&format!("kill -9 {}", first_pids[2]));
    host.wait_ended("orders", "proxy was killed by signal 9").await;
    host.perform(revive("orders")).await;
    assert_eq!(host.wait_running("orders").await, first);
    assert_eq!(pids()[..2], first_pids[..2]);

    // A directory at this path makes the write of the pid file fail, as a full disk would.
    let obstacle = format!("'{SCRATCH}/a{number}/workloads/orders/proxy.pid.new'");
    machine.run(&format!("mkdir {obstacle} && kill -9 {}", pids()[2]));
    host.wait_ended("orders", "proxy was killed by signal 9").await;
    host.perform(revive("orders")).await;
    assert_eq!(host.wait_running("orders").await, first);
    machine.run(&format!("rmdir {obstacle}"));

    // Another port changes the units' command lines.
    let moved = json!({ "server": { "port": 7000, "endpoints": ["127.0.1.9:7100"] } });
    host.perform(apply("orders", "cell", moved)).await;
    host.perform(restart("orders", &first)).await;
    assert!(!host.wait_running("orders").await.outdated);
    for pid in pids() {
        machine
            .wait_for_output(&format!("ps -ww -o args= {pid} | grep -c :700"), "1")
            .await;
    }

    host.perform(remove("orders")).await;
    host.wait_removed("orders").await;
    let leftovers =
        format!("{systemctl} list-units --all --no-legend 'redoubt.*'; find /run -name 'redoubt.*'");
    assert_eq!(machine.run(&leftovers), "");
    let has_reported_again = format!("echo $(($({last_report}) > {first_report} + 1000000))");
    machine.wait_for_output(&has_reported_again, "1").await;
}
