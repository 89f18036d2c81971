//! Compacts the journal into a new base, while normal operation continues.
//!
//! A temporary *scratch* server replicates the journal's base and the stream after it, up to one exact offset (H20). The scratch server
//! writes its RDB while it is still a replica, because otherwise the RDB would lack the selected database. The result is then compared with
//! a *live* server (a running replica or the master), which must hold the same data at the same offset (H19). A comparison with the scratch
//! server itself would prove nothing.
//!
//! Only if the data matches is the RDB uploaded to the nodes and committed as the base. If any step fails, the old base and all editlogs
//! are unchanged, and the scratch directory is removed.
//!
//! The [`schedule`] module waits until the leader picks this replay to compact. The [`candidates`] and [`choose`] modules select the live
//! server. The [`build`] module then runs one compaction, and uses [`live_replica`] to read the live server's dataset and offset. The
//! [`trial`] module finds obstacles in advance, and [`remedy`] says how to mend each failure.

mod build;
mod candidates;
mod choose;
mod live_replica;
mod remedy;
mod schedule;
mod trial;

pub(crate) use schedule::run_compactions;
