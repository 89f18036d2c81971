//! Defines what the operator asks a *site* to run, and what the site reports. A site is one host with its agent, or one Kubernetes cluster.
//!
//! Other crates decide which workloads the operator needs, and how a site runs them.

mod fleet;
mod options;
mod poller;
mod read_replica;
mod shard;
mod site;
mod spec;
mod toml_file;

pub use fleet::{Fleet, PollResult, PollResults};
pub use options::{Options, ParsedWorkload, Version};
pub use poller::{ANSWER_LIFE, Poller};
pub use site::{Action, Container, Deployed, SettingsCheck, Site, Status, Token};
pub use spec::{Address, Cell, Etcd, Kind, Node, Server, Settings, Workload, check_name, master_key};
pub use toml_file::from_toml;
