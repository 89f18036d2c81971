//! Decides from the probe's results when a fault is reported, and when the cell gives way. This module is pure.
//!
//! A fault that no standby can foresee may hit every cell in turn. Say that cell A gives way at 0 s, B fails too and gives way at 4 s, and
//! A fails again at once. A must now stay, or the handovers would never end. So a cell gives way only for a fault that begins some time
//! after its last handover for a fault of that kind, and that time doubles with each such handover.

use super::fault::Fault;
use redoubt_env::planted;
use redoubt_types::BootTime;
use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// A cell that has not given way for this long beyond its pause begins with the first pause again.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// Limits how often a cell gives way. It outlasts the cell's sessions.
#[derive(Clone, Debug, Default)]
pub(crate) struct GiveWayLimit(Vec<GaveWay>);

/// The last handover for one kind of fault.
#[derive(Clone, Debug)]
struct GaveWay {
    fault: Fault,
    /// Such a fault causes no handover if it begins earlier.
    not_before: BootTime,
    pause: Duration,
}

impl GiveWayLimit {
    /// Records that the cell has given way because of `fault`.
    pub(crate) fn record(&mut self, fault: Fault, now: BootTime) {
        let is_alike = |earlier: &mut GaveWay| earlier.fault.is_like(&fault);
        let earlier = self.0.extract_if(.., is_alike).next();
        let earlier = earlier.filter(|earlier| now.since(earlier.not_before) <= FORGET_AFTER);
        let pause = earlier.map_or(FIRST_PAUSE, |earlier| earlier.pause * 2);
        let not_before = now.plus(pause);
        self.0.push(GaveWay {
            fault,
            not_before,
            pause,
        });
    }

    fn allows(&self, fault: &Fault, since: BootTime) -> bool {
        let mut alike = self.0.iter().filter(|earlier| earlier.fault.is_like(fault));
        alike.all(|earlier| since >= earlier.not_before)
    }
}

/// Follows the probes of one session.
#[derive(Debug)]
pub(super) struct Meter {
    limit: GiveWayLimit,
    failing: Option<Failing>,
    /// The fault that is reported.
    reported: Option<Fault>,
    /// Whether any probe of the session has passed.
    has_passed: bool,
}

/// An unbroken series of failed probes.
#[derive(Debug)]
struct Failing {
    since: BootTime,
    fault: Fault,
    /// When the probes began to fail with the newest fault.
    same_since: BootTime,
}

/// A fault that has lasted too long.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Lasting<'a> {
    pub(super) fault: &'a Fault,
    pub(super) gives_way: bool,
    /// Whether only the limit keeps the cell from giving way.
    pub(super) is_held_back: bool,
}

impl Meter {
    pub(super) fn new(limit: GiveWayLimit) -> Self {
        Meter {
            limit,
            failing: None,
            reported: None,
            has_passed: false,
        }
    }

    /// Takes the result of a probe that ran from `began` until `now`.
    pub(super) fn record(
        &mut self,
        result: Result<(), Fault>,
        began: BootTime,
        now: BootTime,
    ) -> Option<Lasting<'_>> {
        let earlier = self.failing.take();
        let fault = match result {
            Err(fault) => fault,
            Ok(()) if planted::on("outage_is_never_cleared") => earlier
                .as_ref()
                .filter(|it| began.since(it.since) > it.fault.patience())?
                .fault
                .clone(),
            Ok(()) => {
                // One success does not end a reported fault. The clients that it releases may cause the next one, which would go
                // unreported for seconds.
                self.has_passed = true;
                self.reported.take_if(|_| earlier.is_none());
                let fault = self.reported.as_ref()?;
                return Some(Lasting {
                    fault,
                    gives_way: false,
                    is_held_back: false,
                });
            }
        };
        let since = earlier.as_ref().map_or(began, |earlier| earlier.since);
        // One failed probe never causes a handover, because the proxy itself may have been paused meanwhile.
        let repeated_since =
            earlier.and_then(|earlier| earlier.fault.is_like(&fault).then_some(earlier.same_since));
        let is_allowed = self.limit.allows(&fault, since);
        let is_due =
            fault.is_local() && repeated_since.is_some_and(|first| now.since(first) >= fault.patience());
        let same_since = repeated_since.unwrap_or(began);
        let failing = Failing {
            since,
            fault,
            same_since,
        };
        let fault = &self.failing.insert(failing).fault;
        // If a session begins with such a refusal, the takeover has ended no outage.
        let is_from_start = !self.has_passed && fault.needs_an_administrator();
        let is_reported = is_from_start || self.reported.is_some() || now.since(since) >= fault.patience();
        self.reported = is_reported.then(|| fault.clone());
        self.reported.as_ref().map(|fault| Lasting {
            fault,
            gives_way: is_due && is_allowed,
            is_held_back: is_due && !is_allowed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cell::service::fault::Refusal;
    use crate::session::upstream::cause::Diagnosis;

    fn at(ms: u64) -> BootTime {
        BootTime::new(Duration::from_millis(ms))
    }

    fn refused(refusal: Refusal) -> Fault {
        Fault::Refused(refusal, String::new())
    }

    /// Fails a probe every 500 ms for a minute from `from_ms` on. Returns after how many milliseconds the fault is reported, and the cell
    /// gives way.
    fn fail(limit: GiveWayLimit, fault: &Fault, from_ms: u64) -> (Option<u64>, Option<u64>) {
        let (mut meter, mut reported) = (Meter::new(limit), None);
        meter.record(Ok(()), at(from_ms), at(from_ms));
        for ms in (0..60_000).step_by(500) {
            let now = at(from_ms + ms);
            if let Some(lasting) = meter.record(Err(fault.clone()), now, now) {
                reported.get_or_insert(ms);
                if lasting.gives_way {
                    return (reported, Some(ms));
                }
            }
        }
        (reported, None)
    }

    fn no_new_connection(reply: &str) -> Fault {
        Fault::NoNewConnection(Diagnosis::of_reply(reply, reply))
    }

    #[test]
    fn every_lasting_fault_is_reported_and_only_a_local_one_causes_a_handover() {
        let too_many = no_new_connection("ERR max number of clients reached");
        for (fault, expected) in [
            (refused(Refusal::Misconf), (Some(1000), Some(1000))),
            (refused(Refusal::ClusterDown), (Some(3000), Some(3000))),
            (Fault::WritesHeld, (Some(3000), Some(3000))),
            (refused(Refusal::Oom), (Some(1000), None)),
            (Fault::Busy, (Some(3000), None)),
            (Fault::NoCommit, (Some(3000), None)),
            (too_many, (Some(3000), None)),
            (no_new_connection("Too many open files"), (Some(3000), None)),
            (no_new_connection("WRONGPASS"), (Some(3000), Some(3000))),
            (Fault::LateAcks(String::new()), (Some(3000), None)),
        ] {
            assert_eq!(fail(GiveWayLimit::default(), &fault, 0), expected, "{fault:?}");
        }
    }

    #[test]
    fn a_new_cause_needs_its_own_time_and_two_successes_end_the_fault() {
        let mut meter = Meter::new(GiveWayLimit::default());
        let mut record = |result, began, now| meter.record(result, at(began), at(now)).map(|it| it.gives_way);
        assert_eq!(record(Err(Fault::NoBarrier), 0, 9000), Some(false));
        assert_eq!(record(Err(refused(Refusal::NoReplicas)), 9500, 9500), Some(false));
        assert_eq!(
            record(Err(refused(Refusal::NoReplicas)), 10_000, 10_000),
            Some(false)
        );
        assert_eq!(record(Ok(()), 10_100, 10_100), Some(false));
        assert_eq!(record(Err(Fault::Busy), 10_200, 10_200), Some(false));
        assert_eq!(record(Ok(()), 10_500, 10_500), Some(false));
        assert_eq!(record(Ok(()), 11_000, 11_000), None);
        assert_eq!(record(Err(Fault::Busy), 11_500, 11_500), None);
        assert_eq!(record(Ok(()), 12_000, 12_000), None);
    }

    #[test]
    fn a_session_that_begins_with_a_lasting_refusal_reports_it_at_once() {
        for (refusal, expected) in [(Refusal::Misconf, Some(false)), (Refusal::NoReplicas, None)] {
            let mut meter = Meter::new(GiveWayLimit::default());
            let lasting = meter.record(Err(refused(refusal)), at(0), at(0));
            assert_eq!(lasting.map(|it| it.gives_way), expected, "{refusal:?}");
        }
    }

    #[test]
    fn a_fault_that_follows_the_writer_stops_causing_handovers() {
        for cells in 2..=5 {
            let (mut limits, mut now_ms, mut handovers) = (vec![GiveWayLimit::default(); cells], 0, 0);
            while let (_, Some(after_ms)) =
                fail(limits[handovers % cells].clone(), &Fault::WritesHeld, now_ms)
            {
                now_ms += after_ms + 500;
                limits[handovers % cells].record(Fault::WritesHeld, at(now_ms));
                handovers += 1;
                assert!(handovers <= 2 * cells, "{cells} cells");
            }
            // The cell gives way again for another fault, and for the same fault if that begins later.
            let limit = &limits[handovers % cells];
            assert!(
                fail(limit.clone(), &refused(Refusal::NoReplicas), now_ms)
                    .1
                    .is_some()
            );
            assert!(
                fail(limit.clone(), &Fault::WritesHeld, now_ms + 60_000)
                    .1
                    .is_some()
            );
        }
    }
}
