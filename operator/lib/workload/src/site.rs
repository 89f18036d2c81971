//! Defines the contract between the operator and a site.

use crate::Workload;
use redoubt_env::net::BoxFuture;
use redoubt_executor::{Failure, Weight};
use serde::{Deserialize, Serialize};

/// A site is a host or a Kubernetes cluster that runs workloads. Every request to a site MUST go through the executor.
///
/// A site MUST keep its workloads running without the operator, even after the site restarts.
pub trait Site: Send + Sync {
    /// Lists the workloads. The list MUST reflect every action that succeeded before the call.
    fn observe(&self) -> BoxFuture<'_, Result<Vec<Deployed>, Failure>>;

    /// Carries out an action. Success means that the site has stored the action durably, and will finish it by itself. Repeating an action
    /// MUST have no further effect. The site MUST refuse an outdated [`Token`].
    fn perform<'a>(
        &'a self,
        token: Token,
        weight: Weight,
        action: &'a Action,
    ) -> BoxFuture<'a, Result<(), Failure>>;

    /// Asks the site's programs whether they accept the settings of `workload`. The check MUST NOT change a workload, or use the ports,
    /// sockets or data of one. The default checks nothing.
    fn check<'a>(&'a self, _workload: &'a Workload) -> BoxFuture<'a, Result<SettingsCheck, Failure>> {
        let why = "this kind of site can't check settings in advance".to_owned();
        Box::pin(std::future::ready(Ok(SettingsCheck::Skipped(why))))
    }

    /// Runs the site's background work, such as a controller, inside the operator. It runs only while this operator holds the lease, and
    /// never returns.
    fn control(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// The result of [`Site::check`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SettingsCheck {
    /// The programs accept the settings.
    Passed,
    /// A setting is wrong. The text names the setting, and MUST NOT quote a secret.
    Refused(String),
    /// The site can't tell. The text says why.
    Skipped(String),
}

/// A number that orders the actions on one workload. A site remembers the highest token that it has seen for each workload, and refuses
/// lower tokens. So a later action can't be undone by a delayed request, or by an operator that has lost its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Token {
    /// The epoch of the operator's lease.
    pub epoch: u64,
    /// The task's number.
    pub task: u64,
}

impl Token {
    /// The token of an operator that has no lease. The lease is kept in the journal, so an operator must be able to start the journal's
    /// nodes without a lease. This token therefore allows a few actions on journal nodes. It can revive or restart any node. It can create
    /// or change a node only if the site has never seen another token for that node.
    pub const NONE: Token = Token { epoch: 0, task: 0 };
}

/// An action that a site is asked to perform.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Creates or changes a workload. Running containers are not restarted: they become [`Container::outdated`]. Lowering the number of
    /// containers removes the last containers with their data. A workload's kind can't change.
    Apply(Workload),
    /// Immediately restarts those processes of a workload that have ended. The other processes are not affected.
    Revive {
        /// The workload.
        workload: String,
    },
    /// Stops a container, by force if need be, and starts it again with its data and the current description.
    Restart {
        /// The workload.
        workload: String,
        /// The container.
        container: String,
        /// The incarnation to restart. If the container has another incarnation by now, the action succeeds and does nothing.
        incarnation: String,
    },
    /// Directs the site's clients to the master of a plain instance (an instance without a journal). On a host this does nothing, because
    /// the virtual IPs follow the operator's store.
    Route {
        /// The workload.
        workload: String,
        /// The master's container, which may be on another site.
        master: String,
    },
    /// Removes a workload with its containers, addresses and data. The data of a journal node or an etcd member is moved aside instead.
    Remove {
        /// The workload.
        workload: String,
    },
}

impl Action {
    /// Returns the action's verb for messages, and the name of its workload.
    pub fn verb_and_workload(&self) -> (&'static str, &str) {
        match self {
            Action::Apply(workload) => ("apply", &workload.name),
            Action::Revive { workload } => ("revive", workload),
            Action::Restart { workload, .. } => ("restart", workload),
            Action::Route { workload, .. } => ("route", workload),
            Action::Remove { workload } => ("remove", workload),
        }
    }
}

/// The state of a workload on one site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Deployed {
    /// The description that was last applied.
    pub workload: Workload,
    /// Whether its removal is under way.
    pub removing: bool,
    /// The master that [`Action::Route`] last named, or an empty string before the first such action. `None` on a site that needs no route.
    pub route: Option<String>,
    /// One entry for each container of the description, in order, whether it runs or not. The read replicas come last.
    pub containers: Vec<Container>,
}

/// The processes that run together: a Pod, or a workload's processes on a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Container {
    /// The container's name. On a host it is the site's name, and in Kubernetes it is `SITE-ORDINAL` or `SITE-reads-ORDINAL`.
    pub name: String,
    /// An identifier that changes whenever the container is started as a whole.
    pub incarnation: String,
    /// The `host:port` at which clients and other containers reach this container. For a read replica it is the address for reads.
    /// `None` for etcd, and until a Pod has an address.
    pub address: Option<String>,
    /// Whether its processes exist. A process that hangs counts as running.
    pub status: Status,
    /// Whether it needs a restart to match the description.
    pub outdated: bool,
    /// Whether the data directory of a journal node or an etcd member holds anything.
    pub has_data: bool,
    /// The reason why the container's host can't hold one of the workload's virtual IPs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address_problem: Option<String>,
    /// Whether the agent on the container's host keeps the virtual IPs assigned when the agent stops cleanly.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves_addresses: bool,
    /// Whether the container is a cell's Pod that fails its readiness probe. If the cell is a standby, a roll-out waits until the Pod is
    /// ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unready: bool,
}

/// The state of a container's processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Status {
    /// The site is starting or stopping the container. The text says what the site is waiting for.
    Pending(String),
    /// All its processes exist.
    Running,
    /// A process has ended. The text says which one, and why.
    Ended(String),
}
