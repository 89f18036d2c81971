//! `DIR/cluster.json`: lists the components for other tools.
//!
//! Tests and third-party tools rely on its format. The file exists only while the cluster is up. It is first written when all components
//! are healthy, and removed when the shutdown begins.

use crate::args::ComponentKind;
use serde::{Deserialize, Serialize};

/// The file's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cluster {
    /// All components, running or not.
    pub(crate) components: Vec<Component>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Component {
    /// Its name, which is the same after a restart.
    pub(crate) name: String,
    pub(crate) kind: ComponentKind,
    /// Its process id, or null while it does not run.
    pub(crate) pid: Option<u32>,
    /// Its listen address, as `ip:port`.
    pub(crate) address: String,
    /// The absolute path of its log.
    pub(crate) log: String,
    /// Its metrics address, as `ip:port`. Stock servers have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) metrics: Option<String>,
    /// Its cell, such as `cell-1`. Journal nodes have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cell: Option<String>,
    /// The named journal that it serves. Absent for `default` and for journal nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) journal: Option<String>,
    /// Whether its cell never takes over. Absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_read_replica: bool,
    /// 2 in the second region. Absent in the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) region: Option<u16>,
}

impl Cluster {
    /// Returns the file's content: one line of JSON.
    pub(crate) fn to_json(&self) -> String {
        // A struct of strings and numbers always serialises.
        serde_json::to_string(self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_format_stays_stable() {
        let cluster = Cluster {
            components: vec![
                Component {
                    name: "journal-1".into(),
                    kind: ComponentKind::Journal,
                    pid: Some(1),
                    address: "127.0.0.1:7101".into(),
                    log: "/d/journal-1/journal-1.log".into(),
                    metrics: Some("127.0.0.1:7111".into()),
                    cell: None,
                    journal: None,
                    is_read_replica: false,
                    region: None,
                },
                Component {
                    name: "master-1".into(),
                    kind: ComponentKind::Master,
                    pid: None,
                    address: "127.0.0.1:7201".into(),
                    log: "/d/master-1/redis.log".into(),
                    metrics: None,
                    cell: Some("cell-1".into()),
                    journal: None,
                    is_read_replica: false,
                    region: None,
                },
            ],
        };
        assert_eq!(
            cluster.to_json(),
            concat!(
                r#"{"components":[{"name":"journal-1","kind":"journal","pid":1,"address":"127.0.0.1:7101","#,
                r#""log":"/d/journal-1/journal-1.log","metrics":"127.0.0.1:7111"},"#,
                r#"{"name":"master-1","kind":"master","pid":null,"#,
                r#""address":"127.0.0.1:7201","log":"/d/master-1/redis.log","cell":"cell-1"}]}"#
            )
        );
    }
}
