//! Tests of the planner against a simulated journal and a simulated etcd.

mod properties;
mod rows;
mod simulation;
