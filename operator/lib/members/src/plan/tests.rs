//! Tests the planner against a simulated journal and a simulated etcd.

mod fault;
mod properties;
mod rows;
mod simulation;
