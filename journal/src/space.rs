//! Tracks the space on a node's disk, and divides it between logs, bases and journals.

pub(crate) mod budget;
pub(crate) mod quota;
pub(crate) mod trend;
