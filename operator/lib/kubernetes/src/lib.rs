//! Implements a [`Site`](redoubt_workload::Site) that is one namespace of a Kubernetes cluster.
//!
//! ```text
//! perform ─▶ RedoubtWorkload ─▶ control ─▶ StatefulSet, Services, PodDisruptionBudget ─▶ Pods ─▶ observe
//! ```
//!
//! The modules `resource`, `objects`, `pod` and `report` are pure: they do no I/O. This crate never talks to a Redis server or to the
//! journal, and it does not decide which container is the master.

mod actions;
mod api;
mod backlog;
mod cluster;
mod config;
mod controller;
mod group;
mod objects;
mod pod;
mod pod_settings;
mod reconcile;
mod report;
mod resource;
mod site;
#[cfg(test)]
mod tests;

pub use config::{AntiAffinity, KubernetesConfig, Requirements, Resources, ServiceType, TlsKeys};
pub use pod_settings::PodSettings;
pub use site::KubernetesSite;
