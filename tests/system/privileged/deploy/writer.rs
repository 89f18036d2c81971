//! An application that writes through the TLS port of each cell, and records which writes were acknowledged.
//!
//! Each write has its own key, `write:HOST:NUMBER`, and its own connection. So a write logs in with the options of that moment.

use crate::privileged::packages::SOON;
use crate::privileged::packages::machine::Machine;
use redoubt_tests::{ensure, eventually};
use std::collections::BTreeSet;
use std::fmt::Display;

/// The arguments are the hosts. Each has its own loop, so a silent host delays no other.
const SCRIPT: &str = r#"
cd /root
for host; do
    while sleep 0.1; do
        key=write:$host:$(date +%s%N)
        reply=$(timeout 5 redis-cli --tls -p 6380 -h $host $(cat writer-options) set $key 1 2>&1)
        if [ "$reply" = OK ]; then echo $key >> acknowledged; else echo $key $reply >> refused; fi
    done &
done
wait
"#;

/// The methods take the machine on which the writer was started.
pub(crate) struct Writer {
    hosts: String,
}

impl Writer {
    /// `options` are further options of redis-cli: the CA and the login.
    pub(crate) fn start(client: &Machine, options: &str, hosts: &[impl Display]) -> Writer {
        let writer = Writer {
            hosts: hosts.iter().map(|host| format!("{host} ")).collect(),
        };
        client.write("/root/writer", SCRIPT);
        client.run("touch acknowledged refused");
        writer.set_options(client, options);
        writer.resume(client);
        writer
    }

    /// The shell expands `options` once, now.
    pub(crate) fn set_options(&self, client: &Machine, options: &str) {
        client.run(&format!(
            "echo --no-auth-warning {options} > options.new && mv options.new writer-options"
        ));
    }

    pub(crate) fn pause(&self, client: &Machine) {
        client.run("systemctl stop writer");
    }

    pub(crate) fn resume(&self, client: &Machine) {
        client.run(&format!(
            "systemd-run --unit writer sh /root/writer {}",
            self.hosts
        ));
    }

    /// Returns the keys of the acknowledged writes.
    pub(crate) fn acknowledged(&self, client: &Machine) -> Vec<String> {
        let text = std::fs::read_to_string(client.path("/root/acknowledged")).unwrap();
        // The last line may be incomplete.
        let lines = text
            .split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'));
        lines.map(str::to_owned).collect()
    }

    /// Waits until each of these hosts has acknowledged three more writes.
    pub(crate) async fn wait_for_more(&self, client: &Machine, hosts: &[impl Display]) {
        let before = self.acknowledged(client).len();
        eventually("more writes", SOON, || async {
            let new = self.acknowledged(client).split_off(before);
            for host in hosts {
                let prefix = format!("write:{host}:");
                let count = new.iter().filter(|key| key.starts_with(&prefix)).count();
                let refused = std::fs::read_to_string(client.path("/root/refused")).unwrap();
                let last = refused.lines().rfind(|line| line.starts_with(&prefix));
                ensure(
                    count >= 3,
                    format!("{count} through {host}; the last refusal: {last:?}"),
                )?;
            }
            Ok::<(), String>(())
        })
        .await;
    }

    /// Runs a command as this application, and returns redis-cli's output.
    pub(crate) fn ask(&self, client: &Machine, host: &str, command: &str) -> String {
        client.run(&format!(
            "timeout 60 redis-cli --tls -p 6380 -h {host} $(cat writer-options) {command}"
        ))
    }

    /// Returns the acknowledged writes that a client of `host` does not find.
    pub(crate) fn lost(&self, client: &Machine, host: &str) -> Vec<String> {
        let mut acknowledged = self.acknowledged(client);
        assert!(!acknowledged.is_empty(), "no write was acknowledged");
        let stored = self.ask(client, host, "keys 'write:*'");
        let stored: BTreeSet<&str> = stored.lines().collect();
        acknowledged.retain(|key| !stored.contains(key.as_str()));
        acknowledged
    }

    pub(crate) fn assert_nothing_lost(&self, client: &Machine, host: &str) {
        let lost = self.lost(client, host);
        assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    }
}
