//! Builds the operator's observations from the state of the simulation.

use super::{HOSTS, Server, Simulation};
use crate::plan::Planner;
use crate::step::Plan;
use crate::world::{Answer, Health, Member, Peer, Process, Report, Roster, World};
use crate::{Service, flags};
use redoubt_workload::{Container, Status};
use std::time::Duration;

impl Simulation {
    /// Returns the hosts' part of an observation.
    pub(crate) fn look(&self) -> World {
        let answers = |host: &String| !self.silent.contains(host) && !self.cut_off.contains(host);
        let process = |server: &Server| {
            let (address, client) = flags::addresses(self.service, &server.workload).unwrap();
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
                    status: server
                        .running
                        .as_ref()
                        .map_or(Status::Ended("it exited".to_owned()), |_| Status::Running),
                    outdated: server
                        .running
                        .as_ref()
                        .is_some_and(|running| *running != server.workload),
                    has_data: server.disk.is_some(),
                    address_problem: None,
                    leaves_addresses: false,
                    is_unready: false,
                },
            }
        };
        let hosts = (1..=HOSTS).map(|n| format!("h{n}"));
        World {
            service: self.service,
            hosts: hosts.map(|host| (host.clone(), answers(&host))).collect(),
            processes: self
                .servers
                .iter()
                .filter(|server| answers(&server.host))
                .map(process)
                .collect(),
            has_instances: self.has_instances,
            report: Report::default(),
        }
    }

    /// Adds the service's current report to `world`, an observation of the hosts, and returns the plan.
    pub(crate) fn plan(&mut self, mut world: World) -> Plan {
        let has_quorum = self.service == Service::Journal && self.has_quorum(&self.voters());
        let is_reached = |server: &&Server| self.answers(server) && !self.firewalled.contains(&server.host);
        for server in self.servers.iter().filter(is_reached) {
            let (disk, address) = (
                server.disk.as_ref().unwrap(),
                self.address(server.running.as_ref().unwrap()),
            );
            let answer = Answer {
                id: disk.id,
                address: address.clone(),
                cluster: disk.cluster.map(|id| id.to_string()),
                knows: disk.knows.clone(),
            };
            let is_confirmed = match disk.cluster {
                Some(cluster) if cluster == self.cluster => has_quorum && self.voters().contains(&disk.id),
                other => other.is_some_and(|cluster| self.roster(cluster, &self.lost_members).is_some()),
            };
            world
                .report
                .quorums
                .extend(answer.cluster.clone().filter(|_| is_confirmed));
            world.report.answers.insert(address, answer);
        }
        world.report.roster = self
            .roster(self.cluster, &self.members)
            .or_else(|| self.roster(self.cluster.checked_sub(1)?, &self.lost_members));
        self.memory.follow(Some(&self.file), &mut world);
        self.memory.observe(&self.file, &world, Duration::from_secs(1));
        let planner = Planner {
            file: &self.file,
            world: &world,
            memory: &self.memory,
            nonce: self.last_id,
        };
        planner.plan()
    }

    /// Returns a cluster's roster, if the cluster has a quorum and the operator reaches its leader. The first working voter is the leader.
    fn roster(&self, cluster: u64, members: &[(Peer, bool)]) -> Option<Roster> {
        let working = |peer: &Peer| self.working_in(cluster, peer.id);
        let voters = || members.iter().filter(|(_, votes)| *votes);
        let up: Vec<_> = voters().filter_map(|(peer, _)| working(peer)).collect();
        if 2 * up.len() <= voters().count() || self.firewalled.contains(&up[0].host) {
            return None;
        }
        let member = |(peer, votes): &(Peer, bool)| {
            let node = working(peer).filter(|_| *votes && self.service == Service::Journal);
            let closed = node.into_iter().flat_map(|server| &server.closed);
            Member {
                peer: peer.clone(),
                client: None,
                votes: *votes,
                health: match working(peer) {
                    Some(server) if server.lags => Health::Doubtful,
                    Some(_) => Health::Well,
                    None => Health::Down,
                },
                closed: closed
                    .map(|name| (name.to_string(), "a copy has failed".to_owned()))
                    .collect(),
            }
        };
        let members: Vec<_> = members.iter().map(member).collect();
        let behind = (self.unfinished > 0).then(|| ("z".to_owned(), "a named journal is behind".to_owned()));
        Some(Roster {
            cluster: cluster.to_string(),
            unfinished: members
                .iter()
                .flat_map(|member| member.closed.clone())
                .chain(behind)
                .collect(),
            members,
        })
    }
}
