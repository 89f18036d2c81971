//! Decides what happens at the named points inside the programs, where they allow a delay or a rare but legal event.
//!
//! The programs mark a point with `redoubt_env::simulation::delay_at` or `injects`. Nothing happens there until a fault arms the point.

use super::{process, random};
use std::cell::RefCell;
use std::time::Duration;

/// Arms about half of all points, in every process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Armed {
    /// Selects the points.
    pub(crate) seed: u64,
    /// An armed point fires at one of this many passes.
    pub(crate) one_in: usize,
    pub(crate) delay_millis_max: u64,
}

thread_local! {
    static ARMED: RefCell<Vec<Armed>> = RefCell::default();
}

pub(crate) fn arm(armed: Armed) {
    ARMED.with_borrow_mut(|all| all.push(armed));
}

pub(crate) fn disarm(armed: Armed) {
    ARMED.with_borrow_mut(|all| all.retain(|other| *other != armed));
}

/// Returns a delay if `point` fires now.
pub(super) fn fire(point: &'static str) -> Option<Duration> {
    let selects = |armed: &&Armed| random::hash((armed.seed, point)).is_multiple_of(2);
    let armed = ARMED.with_borrow(|all| all.iter().find(selects).copied())?;
    let delay = process::draw(point, |random| {
        random
            .one_in(armed.one_in)
            .then(|| random.millis(1..=armed.delay_millis_max))
    })?;
    super::count(point);
    tracing::debug!("POINT: {point}");
    Some(delay)
}
