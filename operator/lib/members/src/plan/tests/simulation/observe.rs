//! Builds the operator's observations from the state of the simulation.

use super::{HOSTS, Server, Simulation};
use crate::observed::{Health, Member, MemberResponse, Observation, Peer, Process, Roster, ServiceReport};
use crate::plan::Planner;
use crate::step::Plan;
use crate::{Service, flags};
use redoubt_workload::{Container, Status};
use std::time::Duration;

impl Simulation {
    /// Returns an observation that describes only the hosts and their processes. The service's report is left empty.
    pub(crate) fn observe_hosts(&self) -> Observation {
        let is_responding = |host: &String| !self.silent.contains(host) && !self.cut_off.contains(host);
        let process = |server: &Server| {
            let (address, client) = flags::addresses(self.service, &server.workload).unwrap();
            let running = server.running.as_ref();
            Process {
                host: server.host.clone(),
                address: address.clone(),
                client: client.clone(),
                workload: server.workload.clone(),
                removing: false,
                container: Container {
                    name: server.host.clone(),
                    incarnation: server.incarnation.to_string(),
                    address: None,
                    status: running.map_or(Status::Ended("it exited".to_owned()), |_| Status::Running),
                    outdated: running.is_some_and(|running| *running != server.workload),
                    has_data: server.disk.is_some(),
                    address_problem: None,
                    leaves_addresses: false,
                    is_unready: false,
                },
            }
        };
        let hosts = (1..=HOSTS).map(|n| format!("h{n}"));
        let servers = self.servers.iter().filter(|server| is_responding(&server.host));
        Observation {
            service: self.service,
            hosts: hosts.map(|host| (host.clone(), is_responding(&host))).collect(),
            processes: servers.map(process).collect(),
            has_instances: self.has_instances,
            report: ServiceReport::default(),
        }
    }

    /// Adds the service's current report to `observed`, and returns the plan for the result. `observed` comes from `observe_hosts`.
    pub(crate) fn plan(&mut self, mut observed: Observation) -> Plan {
        let has_quorum = self.service == Service::Journal && self.has_quorum(&self.voters());
        let is_reached =
            |server: &&Server| self.is_responding(server) && !self.firewalled.contains(&server.host);
        for server in self.servers.iter().filter(is_reached) {
            let disk = server.disk.as_ref().unwrap();
            let address = self.address(server.running.as_ref().unwrap());
            let response = MemberResponse {
                id: disk.id,
                address: address.clone(),
                cluster: disk.cluster.map(|id| id.to_string()),
                known_members: disk.known_members.clone(),
            };
            let is_confirmed = match disk.cluster {
                Some(cluster) if cluster == self.cluster => has_quorum && self.voters().contains(&disk.id),
                other => other.is_some_and(|cluster| self.roster(cluster, &self.lost_members).is_some()),
            };
            let confirmed = response.cluster.clone().filter(|_| is_confirmed);
            observed.report.quorums.extend(confirmed);
            observed.report.responses.insert(address, response);
        }
        observed.report.roster = self
            .roster(self.cluster, &self.members)
            .or_else(|| self.roster(self.cluster.checked_sub(1)?, &self.lost_members));
        self.memory.track_cluster(Some(&self.file), &mut observed);
        self.memory
            .record_observation(&self.file, &observed, Duration::from_secs(1));
        let planner = Planner {
            file: &self.file,
            observed: &observed,
            memory: &self.memory,
            nonce: self.last_id,
        };
        planner.plan()
    }

    /// Returns a cluster's roster, if the cluster has a quorum and the operator reaches its leader. The first working voter is the leader.
    fn roster(&self, cluster: u64, members: &[(Peer, bool)]) -> Option<Roster> {
        let working = |peer: &Peer| self.working_server_in(cluster, peer.id);
        let voters = || members.iter().filter(|(_, votes)| *votes);
        let working_voters: Vec<_> = voters().filter_map(|(peer, _)| working(peer)).collect();
        if 2 * working_voters.len() <= voters().count() || self.firewalled.contains(&working_voters[0].host) {
            return None;
        }
        let member = |(peer, votes): &(Peer, bool)| {
            let node = working(peer).filter(|_| *votes && self.service == Service::Journal);
            let closed = node.into_iter().flat_map(|server| &server.closed);
            Member {
                peer: peer.clone(),
                client: None,
                is_voter: *votes,
                health: match working(peer) {
                    Some(server) if server.lags => Health::Uncertain,
                    Some(_) => Health::Healthy,
                    None => Health::Down,
                },
                failed_copies: closed
                    .map(|name| (name.to_string(), "a copy has failed".to_owned()))
                    .collect(),
            }
        };
        let members: Vec<_> = members.iter().map(member).collect();
        let lagging_journal =
            (self.catch_up_seconds > 0).then(|| ("z".to_owned(), "a named journal is behind".to_owned()));
        let failed_copies = members.iter().flat_map(|member| member.failed_copies.clone());
        Some(Roster {
            cluster: cluster.to_string(),
            lagging_journals: failed_copies.chain(lagging_journal).collect(),
            members,
        })
    }
}
