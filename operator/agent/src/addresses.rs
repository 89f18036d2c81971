//! Configures [`redoubt_vip`] with this host's virtual IPs, which come from the agent's flags and from its workloads.

mod flags;

pub(crate) use flags::AddressFlags;

use crate::directory::exclude_agent;
use redoubt_env::Env;
use redoubt_types::JournalName;
use redoubt_vip::{Authority, Keeper, Mark, MasterQuery, Settings, VirtualIp};
use redoubt_workload::{Kind, ParsedWorkload, master_key};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use tokio::sync::watch;

/// The virtual IPs of this host.
pub(crate) struct Addresses {
    pub(crate) keeper: Keeper,
    from_flags: Vec<VirtualIp>,
}

impl Addresses {
    /// Starts the keeper, the task that adds and removes addresses. It touches no address until [`Addresses::follow`] runs. `dir` must
    /// exist.
    pub(crate) fn start(env: &Env, host: &str, dir: &Path, flags: &AddressFlags) -> io::Result<Addresses> {
        let settings = Settings {
            host: host.to_owned(),
            mark: mark(dir)?,
            interface: flags.interface.clone(),
            sentinel_password: flags.sentinel_password(env)?,
            leave_on_stop: flags.leave_addresses,
        };
        Ok(Addresses {
            from_flags: flags.virtual_ips().map_err(io::Error::other)?,
            keeper: Keeper::start(env, settings)?,
        })
    }

    /// Gives the keeper the virtual IPs of the current workloads after each change. The keeper removes the addresses of workloads that are
    /// no longer listed. Runs until the sender of `workloads` is dropped.
    pub(crate) async fn follow(&self, mut workloads: watch::Receiver<Vec<ParsedWorkload>>) {
        workloads.mark_changed();
        while workloads.changed().await.is_ok() {
            let workloads = workloads.borrow_and_update();
            let mut wanted = self.from_flags.clone();
            wanted.extend(workloads.iter().filter_map(virtual_ips).flatten());
            self.keeper.set(wanted);
        }
    }

    /// Removes the addresses that an earlier agent with the directory `dir` added to this host. Addresses which that agent deliberately
    /// left in place for maintenance stay. Does nothing if an agent is using `dir` now.
    pub(crate) async fn release(env: &Env, dir: &Path) -> io::Result<()> {
        let _lock = match exclude_agent(env, dir).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                tracing::info!("a running agent uses this directory, so its virtual IPs are not removed");
                return Ok(());
            }
            // If locking fails for another reason, continue without the lock. The addresses must be removed even if the disk is broken.
            locked => locked.ok(),
        };
        redoubt_vip::release(env, mark(dir)?).await
    }
}

/// Returns the mark, a number that the kernel stores with each address that this agent adds. The mark is derived from the agent's
/// directory, so several agents on one host can each recognize their own addresses.
fn mark(dir: &Path) -> io::Result<Mark> {
    let explain = |error| io::Error::other(format!("--dir {}: {error}", dir.display()));
    let dir = dir.canonicalize().map_err(explain)?;
    Ok(Mark::of(dir.as_os_str().as_bytes()))
}

fn virtual_ips(workload: &ParsedWorkload) -> Option<impl Iterator<Item = VirtualIp>> {
    let name = &workload.name;
    let (server, query) = match &workload.kind {
        Kind::Cell(cell) => (&cell.server, MasterQuery::Writer(JournalName::parse(name).ok()?)),
        Kind::Plain(server) => (server, MasterQuery::Store(master_key(name))),
        Kind::Node(_) | Kind::Etcd(_) => return None,
    };
    let authority = authority(&server.endpoints, query);
    Some(server.addresses.iter().map(move |address| VirtualIp {
        instance: name.clone(),
        ip: address.ip,
        prefix: address.prefix,
        authority: authority.clone(),
    }))
}

fn authority(voters: &[String], question: MasterQuery) -> Authority {
    // A list may end in a comma.
    let voters = voters.iter().filter(|voter| !voter.is_empty()).cloned().collect();
    Authority { voters, question }
}
