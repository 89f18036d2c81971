#![allow(unused, missing_docs)] // SKELETON
use redoubt_env::Env;
use redoubt_executor::{Executor, Failure};
use redoubt_workload::{Fleet, Token};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    Journal,
    Etcd,
}

/// Displays as what is done: "add journal-4 as a learner".
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Step {}
impl Step {
    /// False only for steps that bring the journal into being or back, which any operator may take with `Token::NONE`.
    pub fn needs_lease(&self) -> bool {
        todo!()
    }
}
impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        todo!()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// The members match the file, and all are well.
    Settled,
    Take {
        step: Step,
        why: String,
    },
    /// Nothing can safely be done now, and why.
    Wait(String),
    /// The file is unreadable or would destroy the quorum, and why.
    Refuse(String),
}

pub struct Quorum {}
impl Quorum {
    /// `env` reaches journal nodes with TLS already, if `tls` is set.
    pub fn new(
        env: &Env,
        executor: &Executor,
        fleet: &Fleet,
        tls: &redoubt_security::ClusterTls,
        service: Service,
        file: &std::path::Path,
    ) -> Self {
        todo!()
    }
    /// Reads the file, observes, decides. Changes nothing. Takes a few seconds at most. The operator calls it twice a second, with or without the lease.
    pub async fn plan(&mut self) -> Plan {
        todo!()
    }
    /// Returns the outcome, for the event. May be dropped at any point.
    pub async fn perform(&mut self, step: &Step, token: Token) -> Result<String, Failure> {
        todo!()
    }
    /// Sorted addresses of the voters as `plan` last saw them confirmed; before that, of the members that run or are listed.
    pub fn endpoints(&self) -> Vec<String> {
        todo!()
    }
}
