//! Compacts the journal into a new base, while normal operation continues.
//!
//! A temporary *scratch* server gets the journal's base and the stream after it over a replica link, up to one exact offset (H20). It
//! writes its RDB while it is still a replica, because otherwise the RDB would lack the selected database. A *live* server (a running
//! replica or the master) must then hold the same data at the same offset (H19); comparing a scratch server with itself would prove
//! nothing. Only then is the RDB uploaded to the nodes and committed as the base. If any step fails, the old base and all editlogs are
//! unchanged, and the scratch directory is removed.
//!
//! In data-path order: [`schedule`] waits until the leader picks this replay to compact, [`candidates`] and [`choose`] select the live
//! server, [`live_replica`] reads its dataset and offset, and [`build`] runs all the steps.

mod build;
mod candidates;
mod choose;
mod counters;
mod live_replica;
mod schedule;

pub(crate) use counters::CompactionCounters;
pub(crate) use schedule::run_compactions;
