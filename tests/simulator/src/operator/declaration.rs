//! Writes the operators' declaration. The declaration puts each host in a separate cluster of hosts. So when the instance's rule names the
//! master's cluster, the rule also names the master's host.

use super::agent::AGENT_PORT;
use crate::cluster::{Cell, PROXY_PORT};
use crate::machine::random;
use redoubt_types::JournalName;

#[derive(Clone)]
pub(crate) struct Declaration {
    instance: JournalName,
    /// The master belongs on the first host.
    pub(crate) hosts: Vec<&'static Cell>,
    /// The number of hosts that should run no cell. These are the last hosts. One cell always stays.
    pub(crate) cells_less: usize,
    /// Each version declares a different value for the servers' `repl-backlog-ttl`.
    pub(crate) version: u64,
    hung_after_seconds: u64,
    failback_after_seconds: u64,
}

impl Declaration {
    pub(super) fn draw(instance: &JournalName, hosts: &[&'static Cell]) -> Declaration {
        random::draw("declaration", |random| Declaration {
            instance: instance.clone(),
            hosts: hosts.to_vec(),
            cells_less: 0,
            version: 0,
            hung_after_seconds: random.pick(&[3, 8, 30]),
            failback_after_seconds: random.pick(&[1, 3]),
        })
    }

    /// Returns the declared line of redis.conf.
    pub(crate) fn setting(&self) -> String {
        format!("repl-backlog-ttl {}", 3600 + self.version)
    }

    /// Returns the declared number of cells.
    pub(crate) fn cells(&self) -> usize {
        self.hosts.len().saturating_sub(self.cells_less).max(1)
    }

    pub(super) fn to_toml(&self) -> String {
        let names = Vec::from_iter(self.hosts.iter().map(|host| host.name.as_str()));
        let mut lines = vec![
            "down-after = \"2s\"".to_owned(),
            format!("hung-after = \"{}s\"", self.hung_after_seconds),
            format!("failback-after = \"{}s\"", self.failback_after_seconds),
            "[rules.rule]".to_owned(),
            format!("master = {:?}", names[0]),
            format!("replicas = {:?}", &names[1..]),
            format!("[instances.{}]", self.instance),
            "rule = \"rule\"".to_owned(),
            format!("containers = {}", self.cells()),
            format!("port = {PROXY_PORT}"),
            "allow-no-password = true".to_owned(),
            format!("config = [{:?}]", self.setting()),
        ];
        for Cell { name, host, .. } in &self.hosts {
            lines.push(format!("[clusters.{name}.hosts]"));
            lines.push(format!("{name} = \"{}:{AGENT_PORT}\"", host.ip()));
        }
        lines.join("\n")
    }
}
