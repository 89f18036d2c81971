//! Describes the observed state of one instance. These types are the planner's only source of information about the outside world.

mod restore;

pub(crate) use restore::{RESTORE_WRITER, has_had_a_master, restore_state};

use redoubt_types::Quota;
use redoubt_workload::{Container, Deployed, Options, Status};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct ObservedInstance {
    /// Every declared site.
    pub(crate) sites: BTreeMap<String, ObservedSite>,
    /// The instance's containers. For a site that does not answer, these are the last known containers.
    pub(crate) containers: Vec<ObservedContainer>,
    pub(crate) journal: JournalState,
    /// The fault that the serving cell's probe has found.
    pub(crate) fault: Option<ServiceFault>,
    /// The journal's quotas, if they are known.
    pub(crate) quota: Option<Quota>,
    pub(crate) restore: RestoreState,
    /// The newest server that has written the instance's data, such as `redis 7.4.1`. An older server can't read that data.
    pub(crate) data_version: Option<String>,
    /// The journal nodes.
    pub(crate) endpoints: Vec<String>,
    /// The virtual IPs that sites hold for other instances, each with the name of its instance.
    pub(crate) other_virtual_ips: BTreeMap<IpAddr, String>,
    /// How long this operator has watched the instance.
    pub(crate) watched_for: Duration,
}

/// A serving cell's report that its clients are not served, or that their writes fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceFault {
    pub(crate) cell: String,
    /// Whether reads fail too.
    pub(crate) is_outage: bool,
    /// The cell's warning, with its remedy.
    pub(crate) text: String,
}

/// Whether a restore may write to the instance's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreState {
    /// The journal is empty, holds only a complete restore, or has not answered.
    Allowed,
    /// The journal holds only a part of a restore.
    Unfinished,
    /// The journal holds other data.
    Forbidden,
}

#[derive(Clone, Debug)]
pub(crate) struct ObservedSite {
    pub(crate) state: SiteState,
    /// The options of the site's workload. `None` if the site reports no workload, or one with an invalid option.
    pub(crate) options: Option<Options>,
    /// How long the site has been silent without interruption. For a site that answers, how long it has answered without interruption.
    pub(crate) unchanged_for: Duration,
    /// How many other instances the site runs.
    pub(crate) load: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SiteState {
    Silent(String),
    /// The site has no workload of this instance.
    Empty,
    Deployed(Box<Deployed>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JournalState {
    /// The instance has plain servers: stock servers without a proxy or a journal.
    Unused,
    Unavailable(String),
    Missing,
    Found(FoundJournal),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FoundJournal {
    /// The cell that serves with a valid lease.
    pub(crate) writer: Option<String>,
    /// The cell that released its lease, either in the current epoch or just before that epoch began. Its successor may not serve yet.
    pub(crate) released_by: Option<String>,
    pub(crate) end: JournalEnd,
    /// The cells whose proxy has just reported to this journal.
    pub(crate) reporting_cells: BTreeSet<String>,
    /// Whether the journal belongs to a pair of regions that neither journal has left.
    pub(crate) is_paired: bool,
    /// Whether the journal has any role but the source's. No cell serves then.
    pub(crate) is_mirror: bool,
    /// Whether the other region was promoted, and the journal has not rejoined it.
    pub(crate) is_fenced: bool,
    /// Whether a replay reports that the master may have the only copy of a write.
    pub(crate) has_unique_master: bool,
}

/// The tail of one particular journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JournalEnd {
    pub(crate) cluster: String,
    pub(crate) offset: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct ObservedContainer {
    pub(crate) site: String,
    pub(crate) report: Container,
    /// Whether `report` is current. It is false while the site does not answer.
    pub(crate) is_reported: bool,
    /// Whether the site runs the container as a read replica, which never takes over.
    pub(crate) is_read_replica: bool,
    pub(crate) role: Role,
    /// The time since the last change of the role, the status or the incarnation, or since an address problem appeared or disappeared.
    pub(crate) unchanged_for: Duration,
    /// The product and version of its server, if they are known.
    pub(crate) version: Option<String>,
    /// The state that a plain server reported.
    pub(crate) probe: Option<ServerState>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Master,
    /// The container follows the master. It could take over, unless it is a read replica.
    Replica {
        offset: u64,
    },
    /// The container can't take over or serve reads, but there is no evidence that the container hangs.
    Unready(String),
    /// The container does not respond.
    Silent(String),
}

/// The state of a plain server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerState {
    pub(crate) run_id: String,
    pub(crate) version: Option<String>,
    /// The address of its master. `None` if it is a master.
    pub(crate) master_address: Option<String>,
    /// Whether the server is in sync with that master, and has just received data from it.
    pub(crate) hears_master: bool,
    pub(crate) offset: u64,
    pub(crate) keys: u64,
    /// Whether it is loading a dataset. If so, `offset` and `keys` are meaningless.
    pub(crate) is_loading: bool,
    /// Whether it is rewriting its append-only file. After a full sync, its disk holds the previous dataset until the rewrite ends.
    pub(crate) is_saving: bool,
}

impl ServerState {
    /// Returns the server's role, given the address of the instance's master.
    pub(crate) fn role(&self, master: Option<&str>) -> Role {
        match self.master_address.as_deref() {
            None => Role::Master,
            _ if self.is_loading => Role::Unready("it is loading its data".to_owned()),
            other if other != master => Role::Unready("it does not follow the master".to_owned()),
            _ if self.hears_master => Role::Replica { offset: self.offset },
            _ => Role::Unready("it is not in sync with the master".to_owned()),
        }
    }
}

impl ObservedInstance {
    pub(crate) fn container(&self, name: &str) -> Option<&ObservedContainer> {
        self.containers.iter().find(|container| container.name() == name)
    }

    /// Whether the master belongs in another region.
    pub(crate) fn is_mirror(&self) -> bool {
        matches!(&self.journal, JournalState::Found(journal) if journal.is_mirror)
    }

    /// Whether the master may have the only copy of a write, which the stream does not reproduce.
    pub(crate) fn has_unique_master(&self) -> bool {
        matches!(&self.journal, JournalState::Found(journal) if journal.has_unique_master)
    }

    /// Whether the site is declared, and answers.
    pub(crate) fn answers(&self, site: &str) -> bool {
        self.sites.get(site).is_some_and(|site| !site.is_silent())
    }

    /// Whether the container `name` is the only observed master.
    pub(crate) fn is_only_master(&self, name: &str) -> bool {
        let all = self.containers.iter();
        let masters = all.filter(|container| container.role == Role::Master);
        masters.map(ObservedContainer::name).eq([name])
    }
}

impl ObservedSite {
    pub(crate) fn new(state: SiteState, load: usize) -> ObservedSite {
        let mut site = ObservedSite {
            state,
            options: None,
            unchanged_for: Duration::ZERO,
            load,
        };
        site.options = site
            .deployed()
            .and_then(|deployed| deployed.workload.server()?.parse_options().ok());
        site
    }

    pub(crate) fn is_silent(&self) -> bool {
        matches!(self.state, SiteState::Silent(_))
    }

    pub(crate) fn deployed(&self) -> Option<&Deployed> {
        match &self.state {
            SiteState::Deployed(deployed) => Some(deployed),
            _ => None,
        }
    }
}

impl ObservedContainer {
    pub(crate) fn name(&self) -> &str {
        &self.report.name
    }

    pub(crate) fn run_id(&self) -> Option<&String> {
        self.probe.as_ref().map(|probe| &probe.run_id)
    }

    /// Returns a plain server's reported state, unless it is still loading its data.
    pub(crate) fn loaded_state(&self) -> Option<&ServerState> {
        self.probe.as_ref().filter(|probe| !probe.is_loading)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_reported && self.report.status == Status::Running
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.is_reported && matches!(self.report.status, Status::Ended(_))
    }

    pub(crate) fn is_replica(&self) -> bool {
        matches!(self.role, Role::Replica { .. })
    }
}
