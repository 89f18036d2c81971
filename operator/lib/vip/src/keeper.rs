//! Provides a handle to the keeper. The keeper is the task that adds, renews and removes all virtual IPs of a host.

mod rounds;

use crate::kernel::{Kernel, Mark};
use crate::settings::{Settings, VirtualIp};
use redoubt_env::{Env, Task};
use redoubt_metrics::{Page, Value};
use rounds::{AddressReport, KeeperLoop};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use tokio::sync::watch;

/// Keeps the virtual IPs of a host. If the keeper is dropped, the addresses expire.
pub struct Keeper {
    wanted: watch::Sender<Vec<VirtualIp>>,
    reports: watch::Receiver<BTreeMap<IpAddr, AddressReport>>,
    task: Task<()>,
}

impl Keeper {
    /// Starts a keeper. The keeper changes no address before the first [`Keeper::set`].
    ///
    /// # Errors
    /// When no netlink socket can be opened.
    pub fn start(env: &Env, settings: Settings) -> io::Result<Keeper> {
        let (wanted, changes) = watch::channel(Vec::new());
        let (reporter, reports) = watch::channel(BTreeMap::new());
        let task = env.spawn(KeeperLoop::new(env, settings, reporter)?.run(changes));
        Ok(Keeper {
            wanted,
            reports,
            task,
        })
    }

    /// Replaces the list of virtual IPs. Any other address with this keeper's mark is removed, even if an earlier process added it.
    pub fn set(&self, wanted: Vec<VirtualIp>) {
        self.wanted.send_replace(wanted);
    }

    /// Returns a handle that reads the keeper's metrics.
    pub fn metrics(&self) -> Metrics {
        Metrics(self.reports.clone())
    }

    /// Removes the addresses, or makes them permanent if [`Settings::leave_on_stop`] is set.
    pub async fn stop(self) {
        drop(self.wanted);
        self.task.await;
    }
}

/// Reads the state of a [`Keeper`].
pub struct Metrics(watch::Receiver<BTreeMap<IpAddr, AddressReport>>);

impl Metrics {
    /// Returns the reason why an address of `instance` does not work on this host, or would not work if the master moved here.
    pub fn problem(&self, instance: &str) -> Option<String> {
        let reports = self.0.borrow();
        let mut instance_reports = reports.iter().filter(|(_, report)| report.instance == instance);
        instance_reports.find_map(|(ip, report)| Some(format!("{ip}: {}", report.problem.as_ref()?)))
    }

    /// Adds the state of each virtual IP to `page`.
    pub fn add_to(&self, page: &mut Page) {
        let reports = self.0.borrow();
        let labelled = reports.iter().map(|(ip, report)| {
            let labels = vec![("name", report.instance.clone()), ("address", ip.to_string())];
            (labels, report)
        });
        let values = |value: fn(&AddressReport) -> bool| {
            let all = labelled.clone();
            all.map(move |(labels, report)| (labels, value(report).into()))
        };
        page.gauges(
            "virtual_ip_held",
            "Whether this host has the address on a working interface",
            values(|report| report.is_held),
        );
        page.gauges(
            "virtual_ip_failing",
            "Whether this host can't find an interface for the address, add it or announce it",
            values(|report| report.problem.is_some()),
        );
        page.gauges(
            "virtual_ip_verdict",
            "Where the virtual IP's master is, as far as this host can tell",
            labelled.map(|(mut labels, report)| {
                labels.push(("verdict", report.master_location.name().to_owned()));
                (labels, Value::Whole(1))
            }),
        );
    }
}

/// Removes the addresses of a keeper that has ended. Addresses that the keeper made permanent stay in place.
///
/// # Errors
/// When a request to the kernel fails.
pub async fn release(env: &Env, mark: Mark) -> io::Result<()> {
    let mut kernel = Kernel::open(env, mark)?;
    let network = kernel.read().await?;
    for address in &network.marked {
        if !address.is_permanent {
            kernel.reset_and_remove(address, &network).await?;
        }
    }
    Ok(())
}
