//! Simulates hosts: their addresses, clocks and power.

use super::clock::HostClock;
use super::{process, random, socket};
use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::time::Duration;

const UPCOMING_MAX: usize = 64;

/// A handle on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Host(usize);

struct State {
    ip: Ipv4Addr,
    clock: HostClock,
    /// The number of power cuts that have not ended.
    outages: u32,
    boots: u64,
}

thread_local! {
    static HOSTS: RefCell<Vec<State>> = RefCell::default();
}

fn new_clock(ip: Ipv4Addr) -> HostClock {
    HostClock::after_boot(random::draw(("uptime", ip), |random| {
        random.millis(5_000..=1_000_000)
    }))
}

impl Host {
    pub(crate) fn add(ip: Ipv4Addr) -> Host {
        HOSTS.with_borrow_mut(|hosts| {
            hosts.push(State {
                ip,
                clock: new_clock(ip),
                outages: 0,
                boots: 0,
            });
            Host(hosts.len() - 1)
        })
    }

    /// Returns the host that has this address.
    pub(crate) fn at(ip: Ipv4Addr) -> Option<Host> {
        HOSTS.with_borrow(|hosts| hosts.iter().position(|host| host.ip == ip).map(Host))
    }

    pub(crate) fn all() -> impl Iterator<Item = Host> {
        (0..HOSTS.with_borrow(Vec::len)).map(Host)
    }

    /// Returns the hosts that the seed may still add.
    pub(crate) fn upcoming() -> Vec<Host> {
        Vec::from_iter((HOSTS.with_borrow(Vec::len)..).take(UPCOMING_MAX).map(Host))
    }

    fn with<T>(self, access: impl FnOnce(&mut State) -> T) -> T {
        HOSTS.with_borrow_mut(|hosts| access(&mut hosts[self.0]))
    }

    pub(crate) fn ip(self) -> Ipv4Addr {
        self.with(|host| host.ip)
    }

    /// Gives the host another address. Its power must be off.
    pub(crate) fn set_ip(self, ip: Ipv4Addr) {
        self.with(|host| host.ip = ip);
    }

    pub(super) fn clock(self) -> HostClock {
        self.with(|host| host.clock)
    }

    pub(crate) fn change_clock(self, change: impl FnOnce(&mut HostClock)) {
        self.with(|host| {
            host.clock.settle();
            change(&mut host.clock);
        });
    }

    /// Sets a wrong wall clock, as NTP does. Returns whether the clock was wrong by more than `tolerance`.
    pub(crate) fn correct_wall_time(self, tolerance: Duration) -> bool {
        self.with(|host| host.clock.correct_wall_time(tolerance))
    }

    /// Stops the clock, as some hypervisors do while they pause a machine. Each call needs a call of [`Host::restart_clock`].
    pub(crate) fn stop_clock(self) {
        self.change_clock(|clock| clock.stops += 1);
    }

    pub(crate) fn restart_clock(self) {
        self.change_clock(|clock| clock.stops = clock.stops.saturating_sub(1));
        process::running_on(self)
            .into_iter()
            .for_each(process::schedule_missed);
    }

    pub(crate) fn is_on(self) -> bool {
        self.with(|host| host.outages == 0)
    }

    /// Identifies the host and its current boot.
    pub(super) fn boot_id(self) -> String {
        self.with(|host| format!("{}-{}", self.0, host.boots))
    }

    /// Ends the host's processes and connections. No peer gets a FIN. The caller cuts the power of the host's disks.
    pub(crate) fn power_off(self) {
        socket::drop_all_of(self);
        process::running_on(self).into_iter().for_each(process::kill);
        self.with(|host| {
            host.outages += 1;
            host.boots += 1;
            host.clock = new_clock(host.ip);
        });
    }

    /// Ends one power cut.
    pub(crate) fn power_on(self) {
        self.with(|host| host.outages -= 1);
    }
}
