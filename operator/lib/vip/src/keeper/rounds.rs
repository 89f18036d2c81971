//! Runs the keeper's loop. Each round reads the interfaces, and then adds, renews or removes each virtual IP. Voters (journal nodes or
//! Sentinels) report where the master is. A round uses their latest votes, and never waits for a voter.

use crate::authority::Watches;
use crate::decide::{AddressState, Decision, MasterLocation, decide, overlap_end};
use crate::kernel::Kernel;
use crate::limits::{COUNT_VOTES_EVERY, FAILURE_MEMORY, RENEW_EVERY};
use crate::network::Network;
use crate::settings::{Settings, VirtualIp};
use redoubt_env::Env;
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use tokio::sync::watch;

/// The action that a round took on an address.
#[derive(Clone)]
pub(super) struct AddressReport {
    pub(super) instance: String,
    pub(super) master_location: MasterLocation,
    pub(super) is_held: bool,
    pub(super) problem: Option<String>,
    announced_at: Option<BootTime>,
    overlap_end: Option<BootTime>,
    /// When and why the last try to add the address failed.
    failure: Option<(BootTime, String)>,
}

pub(super) struct KeeperLoop {
    env: Env,
    settings: Settings,
    kernel: Kernel,
    /// The interfaces and addresses at the start of the last round.
    network: Network,
    watches: Watches,
    wanted: Vec<VirtualIp>,
    reports: watch::Sender<BTreeMap<IpAddr, AddressReport>>,
}

impl KeeperLoop {
    pub(super) fn new(
        env: &Env,
        settings: Settings,
        reports: watch::Sender<BTreeMap<IpAddr, AddressReport>>,
    ) -> io::Result<KeeperLoop> {
        Ok(KeeperLoop {
            env: env.clone(),
            kernel: Kernel::open(env, settings.mark)?,
            settings,
            network: Network::default(),
            watches: Watches::default(),
            wanted: Vec::new(),
            reports,
        })
    }

    /// Runs until the sender of `changes` is dropped.
    pub(super) async fn run(mut self, mut changes: watch::Receiver<Vec<VirtualIp>>) {
        let mut is_failing = false;
        loop {
            tokio::select! {
                biased;
                changed = changes.changed() => match changed {
                    Ok(()) => self.set_wanted(&changes.borrow_and_update()),
                    Err(_) => break,
                },
                () = self.next_round(), if is_failing || !self.wanted.is_empty() => {}
            }
            let outcome = self.round().await;
            if !is_failing && let Err(error) = &outcome {
                tracing::error!(%error, "can't update this host's virtual IPs, and will try again");
            }
            is_failing = outcome.is_err();
        }
        if let Err(error) = self.finish().await {
            tracing::error!(%error, "the agent is stopping, and can't remove its virtual IPs (or keep them, if so configured)");
        }
    }

    fn set_wanted(&mut self, wanted: &[VirtualIp]) {
        self.wanted.clear();
        for vip in wanted {
            match self.wanted.iter().find(|first| first.ip == vip.ip) {
                Some(first) => {
                    tracing::warn!(ip = %vip.ip, follows = first.instance, ignored = vip.instance, "two instances share a virtual IP: it follows only the first")
                }
                None => self.wanted.push(vip.clone()),
            }
        }
        let authorities = self.wanted.iter().map(|vip| &vip.authority);
        self.watches
            .set_authorities(&self.env, &self.settings, authorities);
    }

    /// Waits until the votes give a new result, an overlap ends, or the renewals are due. An overlap is the time after a handover in which
    /// the old and the new host both hold the address.
    async fn next_round(&mut self) {
        let due = self.env.now().plus(RENEW_EVERY);
        loop {
            self.env.sleep(COUNT_VOTES_EVERY).await;
            let (now, reports) = (self.env.now(), self.reports.borrow());
            let has_changed = |vip: &VirtualIp| {
                let master_location = self.watches.master_location(&vip.authority, &self.network, now);
                reports.get(&vip.ip).is_some_and(|last| {
                    last.master_location != master_location
                        || (last.is_held && last.overlap_end.is_some_and(|end| now >= end))
                })
            };
            if now >= due || self.wanted.iter().any(has_changed) {
                return;
            }
        }
    }

    async fn round(&mut self) -> io::Result<()> {
        self.network = self.kernel.read().await?;
        let (mut reports, mut kept) = (BTreeMap::new(), Vec::new());
        for vip in self.wanted.clone() {
            let last = self.reports.borrow().get(&vip.ip).cloned();
            let (report, link) = self.maintain_address(&vip, last.as_ref()).await;
            report.log_changes(vip.ip, last.as_ref());
            reports.insert(vip.ip, report);
            kept.extend(link.map(|link| (link, vip.ip)));
        }
        self.reports.send_replace(reports);
        for address in &self.network.marked {
            if !kept.iter().any(|(_, ip)| *ip == address.ip) {
                self.kernel.reset_and_remove(address, &self.network).await?;
            } else if !kept.contains(&(address.link, address.ip)) {
                // The address has moved to another interface. Its connections continue there, so don't reset them.
                self.kernel.remove(address.link, address.ip).await?;
            }
        }
        Ok(())
    }

    /// Decides whether this host should hold an address. If so, it adds or renews the address, and announces it when needed. Returns the
    /// report, and the interface on which the address must stay, if any.
    async fn maintain_address(
        &mut self,
        vip: &VirtualIp,
        last: Option<&AddressReport>,
    ) -> (AddressReport, Option<u32>) {
        let (ip, now, network) = (vip.ip, self.env.now(), &self.network);
        let link = network.link_for(ip, vip.prefix, self.settings.interface.as_deref());
        let mut marked = network.marked.iter();
        let is_present = marked.any(|found| found.ip == ip && link == Ok(found.link));
        let master_location = self.watches.master_location(&vip.authority, network, now);
        // While the master is elsewhere, forget the last announcement: another host may have announced the address since.
        let announced_at = last
            .and_then(|last| last.announced_at)
            .filter(|_| master_location != MasterLocation::Elsewhere);
        let previous_end = last.and_then(|last| last.overlap_end);
        let overlap_end = overlap_end(&vip.authority.question, previous_end, master_location, now);
        let state = AddressState {
            master_location,
            has_link: link.is_ok(),
            is_present,
            announced_at,
            overlap_end,
        };
        let decision = decide(state, now);
        let mut report = AddressReport {
            instance: vip.instance.clone(),
            master_location,
            is_held: false,
            problem: link.clone().err(),
            announced_at,
            overlap_end,
            failure: last
                .and_then(|last| last.failure.clone())
                .filter(|(at, _)| now.since(*at) < FAILURE_MEMORY),
        };
        let (Ok(link), Decision::Keep | Decision::Announce) = (link, decision) else {
            let remembered = report.failure.clone().map(|(_, why)| why);
            report.problem = report.problem.or(self.check_privileges().err()).or(remembered);
            return (report, None);
        };
        let added = match is_present {
            true => self.kernel.renew(link, ip).await,
            false => self.kernel.add(link, ip).await,
        };
        report.is_held = added.is_ok();
        report.problem = added.err().map(|error| problem("add", "CAP_NET_ADMIN", &error));
        report.failure = report.problem.clone().map(|why| (now, why));
        if report.is_held && decision == Decision::Announce {
            match self.kernel.announce(link, ip) {
                Ok(()) => report.announced_at = Some(now),
                Err(error) => report.problem = Some(problem("announce", "CAP_NET_RAW", &error)),
            }
        }
        (report, Some(link))
    }

    /// Checks that the process may add and announce addresses. A standby must report a missing privilege before it is chosen as the master.
    fn check_privileges(&mut self) -> Result<(), String> {
        Kernel::may_add().map_err(|error| problem("add", "CAP_NET_ADMIN", &error))?;
        let opened = self.kernel.packet_socket().map(drop);
        opened.map_err(|error| problem("announce", "CAP_NET_RAW", &error))
    }

    async fn finish(&mut self) -> io::Result<()> {
        let network = self.kernel.read().await?;
        for address in &network.marked {
            if self.settings.leave_on_stop {
                self.kernel.make_permanent(address.link, address.ip).await?;
                tracing::info!(ip = %address.ip, "the stopping agent left the virtual IP in place");
            } else {
                self.kernel.reset_and_remove(address, &network).await?;
            }
        }
        Ok(())
    }
}

impl AddressReport {
    fn log_changes(&self, ip: IpAddr, last: Option<&AddressReport>) {
        let (instance, held) = (&self.instance, self.is_held);
        if last.is_none_or(|last| (last.master_location, last.is_held) != (self.master_location, held)) {
            tracing::info!(%ip, instance, verdict = self.master_location.name(), held, "the virtual IP's state has changed (verdict: where its master is; held: is the IP here)");
        }
        if let Some(why) = &self.problem
            && last.is_none_or(|last| last.problem != self.problem)
        {
            tracing::warn!(%ip, instance, why, "the virtual IP does not work on this host");
        }
    }
}

fn problem(verb: &str, capability: &str, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => format!("can't {verb} the IP without {capability}: {error}"),
        _ => format!("can't {verb} the IP: {error}"),
    }
}
