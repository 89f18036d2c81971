//! Implements a [`Site`](redoubt_workload::Site) that is one namespace of a Kubernetes cluster.
//!
//! ```text
//! perform ─▶ RedoubtWorkload ─▶ control ─▶ StatefulSet, Services, PodDisruptionBudget ─▶ Pods ─▶ observe
//! ```
//!
//! The pure cores are `resource`, `objects`, `pod` and `report`. This crate never talks to a server or to the journal, and does not know
//! why a container is the master.

mod actions;
mod api;
mod config;
mod controller;
mod objects;
mod observer;
mod pod;
mod reconcile;
mod report;
mod resource;
mod site;
#[cfg(test)]
mod tests;

pub use config::{AntiAffinity, KubernetesConfig, Requirements, Resources, ServiceType, TlsKeys};
pub use site::KubernetesSite;
