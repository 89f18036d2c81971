//! Decides which calls fail, and when the power fails.

use std::collections::BTreeMap;
use std::io;

/// A kind of call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// `open` of a file that exists.
    Open,
    /// `open` that creates a file, or `create_dir`.
    Create,
    /// `read_at`, `len`.
    Read,
    /// `write_at`, `set_len`.
    Write,
    /// `allocate`.
    Allocate,
    /// `sync_data`.
    Sync,
    /// `list`.
    List,
    /// `rename`.
    Rename,
    /// `remove`.
    Remove,
    /// `sync_dir`.
    SyncDir,
    /// `lock_dir`.
    Lock,
}

impl Call {
    const fn is_modifying(self) -> bool {
        !matches!(self, Call::Open | Call::Read | Call::List | Call::Lock)
    }
}

/// How a call fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `EIO`.
    Io,
    /// `ENOSPC`.
    NoSpace,
    /// `EDQUOT`.
    Quota,
}

impl Fault {
    pub(super) fn error(self) -> io::Error {
        match self {
            Fault::Io => rustix::io::Errno::IO.into(),
            Fault::NoSpace => rustix::io::Errno::NOSPC.into(),
            Fault::Quota => rustix::io::Errno::DQUOT.into(),
        }
    }
}

/// The outcome of a call.
pub(super) struct CallOutcome {
    /// The injected error, or `Ok` if no fault is injected. After `Ok`, the operation can still fail for its own reasons.
    pub(super) result: io::Result<()>,
    /// Whether the call takes effect. A call may take effect even though it returns an error.
    pub(super) takes_effect: bool,
}

struct PlannedFault {
    /// `None` for any kind.
    call: Option<Call>,
    nth: u64,
    fault: Fault,
}

#[derive(Default)]
pub(super) struct Faults {
    pub(super) random: Random,
    calls: BTreeMap<Call, u64>,
    planned: Vec<PlannedFault>,
    pub(super) failed: Vec<(Call, Fault)>,
    /// The number of modifying calls that remain before the power fails.
    calls_until_power_off: Option<u64>,
    off: bool,
}

impl Faults {
    pub(super) fn new(seed: u64) -> Self {
        Faults {
            random: Random::new(seed),
            ..Faults::default()
        }
    }

    pub(super) fn fail_nth(&mut self, call: Option<Call>, nth: u64, fault: Fault) {
        let nth = self.calls(call) + nth;
        self.planned.push(PlannedFault { call, nth, fault });
    }

    pub(super) fn power_off_after(&mut self, calls: u64) {
        self.calls_until_power_off = Some(calls);
    }

    pub(super) fn power_on(&mut self) {
        self.calls_until_power_off = None;
        self.off = false;
    }

    pub(super) const fn is_off(&self) -> bool {
        self.off
    }

    pub(super) fn calls(&self, call: Option<Call>) -> u64 {
        match call {
            Some(call) => self.calls.get(&call).copied().unwrap_or(0),
            None => self.calls.values().sum(),
        }
    }

    /// Counts a call and decides its outcome.
    pub(super) fn begin(&mut self, call: Call) -> CallOutcome {
        let off_before = self.off;
        if call.is_modifying() && !self.off {
            match &mut self.calls_until_power_off {
                Some(0) => self.off = true,
                Some(left) => *left -= 1,
                None => {}
            }
        }
        if self.off {
            return CallOutcome {
                result: Err(power_off_error()),
                takes_effect: !off_before && self.random.below(2) == 0,
            };
        }
        *self.calls.entry(call).or_insert(0) += 1;
        let (calls_of_kind, all_calls) = (self.calls(Some(call)), self.calls(None));
        let due = |plan: &PlannedFault| match plan.call {
            Some(kind) => kind == call && plan.nth == calls_of_kind,
            None => plan.nth == all_calls,
        };
        let position = self.planned.iter().position(due);
        let fault = position.map(|at| self.planned.swap_remove(at).fault);
        self.failed.extend(fault.map(|fault| (call, fault)));
        CallOutcome {
            result: fault.map_or(Ok(()), |fault| Err(fault.error())),
            takes_effect: fault.is_none() || self.random.below(2) == 0,
        }
    }
}

pub(super) fn power_off_error() -> io::Error {
    io::Error::other("the power is off")
}

/// SplitMix64 (Steele, Lea and Flood, 2014): small, and the same on every machine.
#[derive(Default)]
pub(super) struct Random(u64);

impl Random {
    pub(super) const fn new(seed: u64) -> Self {
        Random(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number below `n`, which must not be 0.
    pub(super) fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }
}
