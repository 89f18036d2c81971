//! Injects the faults of processes, hosts and clocks.

use super::{Injection, Target};
use crate::check::{clocks, verdict};
use crate::cluster::Cluster;
use crate::machine::host::Host;
use crate::machine::network;
use crate::machine::process::{self, Pid};
use crate::plan::Program;
use std::time::Duration;

/// The most that a clock drifts, in microseconds a second. The lease's margin allows two clocks to differ by 10 %.
const DRIFT_MAX: i32 = 40_000;

pub(crate) fn power_off(cluster: &Cluster, host: Host) {
    host.power_off();
    for service in cluster.services_on(host) {
        service.kill();
        service.disk.lock().power_cut();
    }
}

/// Corrects every wrong wall clock once a second, for ever. A wrong clock is a fault, and ends only when NTP sets it.
pub(crate) async fn run_ntp(env: &redoubt_env::Env) {
    loop {
        for host in Host::all() {
            if host.correct_wall_time(Duration::from_secs(2)) {
                crate::machine::count(super::CLOCK_JUMPS);
            }
        }
        env.sleep(Duration::from_secs(1)).await;
    }
}

impl Injection {
    pub(super) async fn kill(&self) {
        self.begin(&format!("{} is killed", self.service.name));
        self.service.retire();
        let _check = match (self.target, self.fault.program) {
            (Target::Cell(cell), Program::Replay) => {
                let check = verdict::check_dead_replay(self.cluster, self.journal, cell);
                Some(self.cluster.env.spawn(check))
            }
            _ => None,
        };
        self.last().await;
        self.service.release();
    }

    /// Kills a majority of the nodes.
    pub(super) async fn lose_quorum(&mut self) {
        let mut nodes = self.journal.members.get();
        let (first, count) = (self.random.below(nodes.len()), nodes.len());
        nodes.rotate_left(first);
        nodes.truncate(count / 2 + 1);
        self.begin(&format!("{} of {count} nodes are killed", nodes.len()));
        nodes.iter().for_each(|node| node.retire());
        self.last().await;
        nodes.iter().for_each(|node| node.release());
    }

    pub(super) async fn stop(&self) {
        self.begin(&format!("{} gets SIGTERM", self.service.name));
        self.service.hold();
        self.service.stop();
        self.last().await;
        self.service.release();
    }

    pub(super) async fn pause_all(&self, pids: Vec<Pid>) {
        pids.iter().copied().for_each(process::pause);
        self.last().await;
        pids.into_iter().for_each(process::resume);
    }

    pub(super) async fn pause(&self) {
        self.begin(&format!("{} is paused", self.service.name));
        self.pause_all(Vec::from_iter(self.service.pid())).await;
    }

    /// Pauses a whole host. The host's clock may stop during the pause, but only if the proxies use quorum reads.
    pub(super) async fn pause_host(&mut self) {
        let stops_clock = self.cluster.setup.quorum_reads && self.random.one_in(2);
        let clock = if stops_clock { "stops" } else { "runs" };
        self.begin(&format!(
            "the host of {} is paused, and its clock {clock}",
            self.service.name
        ));
        if stops_clock {
            self.host.stop_clock();
        }
        self.pause_all(process::running_on(self.host)).await;
        if stops_clock {
            self.restart_clock(self.host);
        }
    }

    /// Restarts the clock. The host's programs treat old reports as fresh until their timeouts pass, so the verdict gets new time.
    fn restart_clock(&self, host: Host) {
        host.restart_clock();
        self.restart_outages(Duration::ZERO);
    }

    /// Pauses the hosts of the leader and of the serving cell together. Their clocks stop if the proxies use quorum reads. In half of the cases,
    /// they then run for a second before they hear of their successors.
    pub(super) async fn pause_leaders(&mut self) {
        let pair = self.leading_hosts();
        self.begin("the hosts of the leader and of the serving cell are paused");
        let stopped = &pair[..if self.cluster.setup.quorum_reads { 2 } else { 0 }];
        let others = self
            .nodes_and_cells()
            .into_iter()
            .filter(|host| !pair.contains(host));
        let mut links = Vec::from_iter(
            others
                .flat_map(|other| pair.map(|host| [(host, other), (other, host)]))
                .flatten(),
        );
        links.truncate(if self.random.one_in(2) { 0 } else { links.len() });
        links
            .iter()
            .for_each(|(from, to)| network::change_link(*from, *to, |link| link.cuts += 1));
        stopped.iter().for_each(|host| host.stop_clock());
        self.pause_all(pair.into_iter().flat_map(process::running_on).collect())
            .await;
        stopped.iter().for_each(|host| self.restart_clock(*host));
        self.cluster.env.sleep(Duration::from_secs(1)).await;
        links
            .iter()
            .for_each(|(from, to)| network::change_link(*from, *to, |link| link.cuts -= 1));
    }

    pub(super) async fn cut_power_of(&self, hosts: &[Host]) {
        hosts.iter().for_each(|host| power_off(self.cluster, *host));
        self.last().await;
        hosts.iter().for_each(|host| host.power_on());
    }

    pub(super) async fn cut_power(&self) {
        self.begin(&format!("the host of {} loses its power", self.service.name));
        self.cut_power_of(&[self.host]).await;
    }

    pub(super) async fn cut_power_everywhere(&self) {
        self.begin("all hosts lose their power");
        let has_services = |host: &Host| !self.cluster.services_on(*host).is_empty();
        self.cut_power_of(&Vec::from_iter(Host::all().filter(has_services)))
            .await;
    }

    pub(super) fn drift_clock(&mut self) {
        let ppm = self.random.pick(&[-DRIFT_MAX, DRIFT_MAX]);
        self.begin(&format!("the clock of {} drifts by {ppm} ppm", self.service.name));
        self.host.change_clock(|clock| clock.drift(ppm));
    }

    /// Sets the wall clock. Under quorum reads the boot-time clock may jump too, since no guarantee depends on it then.
    pub(super) async fn jump_clock(&mut self) {
        crate::machine::count(super::CLOCK_JUMPS);
        if self.cluster.setup.has_wrong_clocks {
            return self.set_wrong_clock().await;
        }
        let seconds = self.random.scaled(1..=4000);
        if self.cluster.setup.quorum_reads && self.random.one_in(2) {
            self.begin(&format!(
                "both clocks of {} jump by {seconds} s",
                self.service.name
            ));
            return self
                .host
                .change_clock(|clock| clock.jump(Duration::from_secs(seconds)));
        }
        let seconds = seconds as i64 * self.random.pick(&[-1, 1]);
        self.begin(&format!(
            "the wall clock of {} is set by {seconds} s",
            self.service.name
        ));
        self.host.change_clock(|clock| clock.step_wall_time(seconds));
        self.last().await;
        self.host.change_clock(|clock| clock.step_wall_time(-seconds));
    }

    /// Sets the wall clock of a node, a cell or the archiver by seconds to years. The archiver's clock also gives the store its times.
    async fn set_wrong_clock(&mut self) {
        let archiver = self
            .cluster
            .services
            .get()
            .into_iter()
            .find(|it| it.name.starts_with("archiver"));
        let archiver = archiver.filter(|_| self.random.one_in(4));
        let (name, host) = match (archiver, self.target) {
            (Some(archiver), _) => (None, archiver.host),
            (_, Target::Cell(cell)) => (Some(format!("cell {}", cell.name)), self.host),
            _ => (Some(format!("node {}", self.service.name)), self.host),
        };
        let seconds = match self.random.one_in(4) {
            true => self.random.within(2..=90),
            false => self.random.scaled(60..=10 * 365 * 86_400),
        } as i64
            * self.random.pick(&[-1, 1]);
        self.begin(&format!("the wall clock of {} is set by {seconds} s", host.ip()));
        host.change_clock(|clock| clock.step_wall_time(seconds));
        let check = clocks::check_verdict(self.cluster, name, seconds);
        let check = self.cluster.env.spawn(check);
        self.last().await;
        drop(check);
        host.correct_wall_time(Duration::ZERO);
    }
}
