//! Holds the state that the actions, the observer and the controller share. Their work on the API server goes through the executor.

mod observer;

use crate::api::{Api, Error, without_kube_log};
use crate::backlog::Backlog;
use crate::pod_settings::SiteConfig;
use observer::Observer;
use redoubt_env::Env;
use redoubt_executor::{Command, Executor, Failure, Pool};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// The maximum number of immediate retries after a conflict, within one try of the executor. Conflicts are normal, since each write of a
/// status changes the resource's version.
const CONFLICTS_MAX: u32 = 8;

pub(crate) struct Cluster {
    pub(crate) env: Env,
    pub(crate) name: String,
    pub(crate) config: SiteConfig,
    pub(crate) observer: Observer,
    pub(crate) backlog: Backlog,
    /// The `status.declared` of each workload, as far as this operator has reported it.
    pub(crate) declared: Mutex<BTreeMap<String, Value>>,
    executor: Executor,
    clients: Pool<Api>,
}

impl Cluster {
    pub(crate) fn new(env: &Env, executor: &Executor, name: &str, config: SiteConfig) -> Self {
        Cluster {
            env: env.clone(),
            name: name.to_owned(),
            config,
            observer: Observer::default(),
            backlog: Backlog::default(),
            declared: Mutex::default(),
            executor: executor.clone(),
            clients: Pool::default(),
        }
    }

    /// Runs `work` as one command. A failure drops the client, so the next try reads the credentials again.
    pub(crate) async fn run<T, A>(
        &self,
        command: Command,
        work: impl Fn(Api) -> A + Sync,
    ) -> Result<T, Failure>
    where
        T: Send,
        A: Future<Output = Result<T, Error>> + Send,
    {
        let work = &work;
        let attempt = |idle: Option<Api>| async move {
            let api = match idle {
                Some(api) => api,
                None => Api::open(&self.config).await?,
            };
            let mut conflicts = 0;
            loop {
                match without_kube_log(work(api.clone())).await {
                    Err(Error::Conflict(_)) if conflicts < CONFLICTS_MAX => conflicts += 1,
                    outcome => return Ok((outcome?, api)),
                }
            }
        };
        self.executor.run_pooled(command, &self.clients, attempt).await
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Conflict(why) | Error::Unavailable(why) => Failure::Transient(why),
            Error::Refused(why) => Failure::Refused(why),
        }
    }
}
