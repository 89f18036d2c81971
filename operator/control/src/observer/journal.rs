//! Asks the leader of an instance's journal for the state of that instance's cells.

use crate::context::Context;
use crate::observed::{
    FoundJournal, JournalEnd, JournalState, RestoreState, Role, ServiceFault, restore_state,
};
use redoubt_client::{Cell, Client, ClientError, Description, EventKind, NodeStatus, Reason, Writer};
use redoubt_executor::Failure;
use redoubt_resp::compatibility::{ServerCapabilities, is_older};
use redoubt_types::warning::Topic;
use redoubt_types::{Epoch, RegionRole, RegionStatus, ServerCondition};
use redoubt_verdict::product_and_version;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const DESCRIBE_DEADLINE: Duration = Duration::from_secs(2);
/// How long a report counts as current. Cells and replays report at least once a second.
const REPORT_AGE_MAX: Duration = Duration::from_millis(2500);

#[derive(Clone)]
pub(super) struct JournalView {
    pub(super) journal: JournalState,
    pub(super) fault: Option<ServiceFault>,
    pub(super) restore: RestoreState,
    pub(super) data_version: Option<String>,
    /// The product and version of each cell's server.
    pub(super) versions: BTreeMap<String, String>,
    roles: BTreeMap<String, Role>,
    /// The cells that report themselves as read replicas.
    read_replicas: BTreeSet<String>,
}

impl JournalView {
    pub(super) fn without_cells(journal: JournalState) -> Self {
        JournalView {
            journal,
            fault: None,
            restore: RestoreState::Allowed,
            data_version: None,
            versions: BTreeMap::new(),
            roles: BTreeMap::new(),
            read_replicas: BTreeSet::new(),
        }
    }

    /// Returns a cell's role. `is_read_replica` says what the cell's site was asked to run.
    pub(super) fn role(&self, cell: &str, is_read_replica: bool) -> Role {
        match &self.journal {
            JournalState::Found(_) => match self.roles.get(cell) {
                Some(Role::Replica { .. }) if !is_read_replica && self.read_replicas.contains(cell) => {
                    Role::Unready(
                        "it should be a standby, but its proxy runs with `--takeover never`".to_owned(),
                    )
                }
                Some(role) => role.clone(),
                None => Role::Silent("its proxy does not report to the journal".to_owned()),
            },
            _ => Role::Unready(
                "its state is unknown, because its journal is missing or does not answer".to_owned(),
            ),
        }
    }
}

/// Reads the journal's state, and reuses its connections between reads.
#[derive(Default)]
pub(super) struct JournalReader {
    nodes: CachedClient,
    /// A client that talks only to the leader. A status request to all nodes would be delayed by any dead node.
    leader: CachedClient,
    /// The result of [`released_by`] for the latest epoch.
    last_release: Option<(Option<Epoch>, Option<String>)>,
}

#[derive(Default)]
struct CachedClient(Option<(Vec<String>, Client)>);

impl CachedClient {
    fn get(&mut self, context: &Context, name: &str, endpoints: Vec<String>) -> Result<&Client, Failure> {
        let client = match self.0.take() {
            Some((known, client)) if known == endpoints => client,
            _ => context.client_at(name, endpoints.clone())?,
        };
        Ok(&self.0.insert((endpoints, client)).1)
    }
}

impl JournalReader {
    pub(super) async fn read(&mut self, context: &Context, name: &str) -> Result<JournalView, Failure> {
        let nodes = self.nodes.get(context, name, context.endpoints())?;
        let (description, region) = match nodes.describe_with_region(DESCRIBE_DEADLINE).await {
            Ok(described) => described,
            Err(ClientError::Refused { reason, message }) => {
                // Drop the cached clients. A client stays bound to the first journal that it has seen, even if a new journal gets the same
                // name.
                *self = JournalReader::default();
                return match reason {
                    Reason::UnknownJournal => Ok(JournalView::without_cells(JournalState::Missing)),
                    _ => Err(Failure::Refused(message)),
                };
            }
            Err(error) => return Err(Failure::transient(error)),
        };
        let no_leader = || Failure::transient("the journal's leader does not answer");
        let address = description.leader.clone().ok_or_else(no_leader)?;
        let leader = self.leader.get(context, name, vec![address])?;
        let survey = leader.survey(leader.journal()).await;
        let mut responses = survey.responses.into_iter().flat_map(|(_, status)| status);
        let status = responses.find(|status| status.is_leader());
        let status = status.ok_or_else(no_leader)?;
        let end = JournalEnd {
            cluster: description.cluster.to_string(),
            offset: description.position.tail.get(),
        };
        let latest = status.description.as_ref().map(|newer| &newer.writer);
        let writer = latest.and_then(serving_cell);
        let epoch = latest.and_then(|writer| writer.epoch);
        if self.last_release.as_ref().map(|(known, _)| *known) != Some(epoch) {
            let response = context.env.timeout(DESCRIBE_DEADLINE, released_by(leader, epoch));
            self.last_release = response.await.ok().and_then(Result::ok).map(|cell| (epoch, cell));
        }
        let released_by = match latest.filter(|writer| writer.released) {
            Some(writer) => Some(writer.holder_name.clone()),
            None => self.last_release.clone().and_then(|(_, cell)| cell),
        };
        let mut roles = roles(&status);
        let reporting_cells = roles.keys().cloned().collect();
        let writer_report = writer.as_deref().and_then(|name| latest_report(&status, name));
        if let Some(name) = &writer {
            roles.insert(name.clone(), role_of_writer(writer_report));
        }
        let fresh = status.cells.iter().filter(|(_, age)| *age < REPORT_AGE_MAX);
        let read_replicas = fresh.clone().filter(|(cell, _)| cell.details.is_read_replica);
        let read_replicas = read_replicas.map(|(cell, _)| cell.name.clone()).collect();
        let versions = fresh.filter_map(|(cell, _)| {
            Some((cell.name.clone(), ServerCapabilities::parse(&cell.server)?.name()))
        });
        Ok(JournalView {
            fault: writer_report.and_then(fault),
            restore: restore_state(&description),
            data_version: data_version(&description),
            versions: versions.collect(),
            journal: JournalState::Found(FoundJournal {
                writer,
                released_by,
                end,
                reporting_cells,
                is_paired: region.as_ref().is_some_and(is_paired),
                is_mirror: is_mirror(region.as_ref()),
                is_fenced: region.is_some_and(|it| it.own.role == RegionRole::Fenced),
                has_unique_master: status
                    .vitals
                    .replay_warnings
                    .iter()
                    .any(|(_, it)| Topic::OF_UNIQUE_MASTER.contains(&it.topic)),
            }),
            roles,
            read_replicas,
        })
    }
}

fn is_paired(region: &RegionStatus) -> bool {
    let was_removed = region
        .remote
        .as_ref()
        .is_some_and(|source| source.partner.is_none());
    region.own.partner.is_some() && !(is_mirror(Some(region)) && was_removed)
}

/// Whether the journal has any role but the source's.
pub(crate) fn is_mirror(region: Option<&RegionStatus>) -> bool {
    region.is_some_and(|region| region.own.role != RegionRole::Source && region.own.partner.is_some())
}

/// Returns the newer of two servers: the last master, and the server that made the newest base.
fn data_version(journal: &Description) -> Option<String> {
    let version = |server: &str| Some(ServerCapabilities::parse(product_and_version(server))?.name());
    let master = version(&journal.writer.session.as_ref()?.server)?;
    let base = journal.base.as_ref().and_then(|base| version(&base.server));
    Some(base.filter(|base| is_older(&master, base)).unwrap_or(master))
}

/// Returns the cell that held the lease just before `epoch` began, if that cell released the lease voluntarily.
async fn released_by(client: &Client, epoch: Option<Epoch>) -> Result<Option<String>, ClientError> {
    let mut cell = None;
    let read = client.events(0, false, |event| {
        if let EventKind::Acquired { from, given_back, .. } = event.what
            && event.epoch == epoch
        {
            cell = from.filter(|_| given_back);
        }
        true
    });
    read.await.map(|()| cell)
}

/// The cell that serves with a valid lease.
pub(crate) fn serving_cell(writer: &Writer) -> Option<String> {
    let has_lease = writer.lease_remaining.is_some_and(|left| !left.is_zero());
    (writer.serves() && has_lease).then(|| writer.holder_name.clone())
}

/// Returns the role of the cell that holds the lease. When a server hangs, its proxy keeps the lease for a while, but the proxy's reports
/// arrive late. So this function uses the latest report, even if that report is old.
fn role_of_writer(latest_report: Option<&Cell>) -> Role {
    match latest_report {
        Some(cell) if cell.details.server == ServerCondition::Silent => Role::Silent(cell.unfit.clone()),
        _ => Role::Master,
    }
}

fn latest_report<'a>(status: &'a NodeStatus, name: &str) -> Option<&'a Cell> {
    let reports = status.cells.iter().filter(|(cell, _)| cell.name == name);
    reports.min_by_key(|(_, age)| *age).map(|(cell, _)| cell)
}

/// Returns the worst fault among a serving cell's warnings.
fn fault(cell: &Cell) -> Option<ServiceFault> {
    let details = &cell.details;
    let outage = details.warning(Topic::Outage);
    Some(ServiceFault {
        cell: cell.name.clone(),
        is_outage: outage.is_some(),
        text: outage.or(details.warning(Topic::WritesFail))?.to_string(),
    })
}

fn roles(status: &NodeStatus) -> BTreeMap<String, Role> {
    let fresh = status.cells.iter().filter(|(_, age)| *age < REPORT_AGE_MAX);
    let roles = fresh.map(|(cell, _)| {
        let mut replays = status.replicas.iter();
        let has_replay = replays.any(|(replay, _, age)| *replay == cell.name && *age < REPORT_AGE_MAX);
        let details = &cell.details;
        let will_answer = matches!(details.server, ServerCondition::Loading | ServerCondition::Busy);
        let is_well = details.fault(&cell.unfit).is_none();
        let role = match (has_replay && !cell.server.is_empty(), is_well) {
            _ if will_answer => Role::Unready(cell.unfit.clone()),
            (true, true) => Role::Replica {
                offset: cell.offset.get(),
            },
            (true, false) => Role::Unready(cell.unfit.clone()),
            (false, true) => Role::Silent("its replay does not report to the journal".to_owned()),
            (false, false) => Role::Silent(cell.unfit.clone()),
        };
        (cell.name.clone(), role)
    });
    roles.collect()
}
