//! Implements the site for Kubernetes. All its work on the API server goes through the executor.

use crate::api::{Api, Error, without_kube_log};
use crate::controller::{self, Backlog};
use crate::observer::Observer;
use crate::{KubernetesConfig, actions};
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_executor::{Command, Executor, Failure, Pool, Weight};
use redoubt_workload::{Action, Deployed, Site, Token};

/// The maximum number of immediate retries after a conflict, within one try of the executor. Conflicts are normal, since each write of a
/// status changes the resource's version.
const CONFLICTS_MAX: u32 = 8;

/// One namespace of a Kubernetes cluster. It runs cells and plain servers.
pub struct KubernetesSite {
    pub(crate) env: Env,
    pub(crate) name: String,
    pub(crate) config: KubernetesConfig,
    pub(crate) observer: Observer,
    pub(crate) backlog: Backlog,
    executor: Executor,
    clients: Pool<Api>,
}

impl KubernetesSite {
    /// Creates the site for the cluster that is called `name` in the declaration. Does no I/O.
    pub fn new(env: &Env, executor: &Executor, name: &str, config: &KubernetesConfig) -> Self {
        KubernetesSite {
            env: env.clone(),
            name: name.to_owned(),
            config: config.clone(),
            observer: Observer::default(),
            backlog: Backlog::default(),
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

impl Site for KubernetesSite {
    fn observe(&self) -> BoxFuture<'_, Result<Vec<Deployed>, Failure>> {
        Box::pin(self.observer.observe(self))
    }

    fn perform<'a>(
        &'a self,
        token: Token,
        weight: Weight,
        action: &'a Action,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let (verb, workload) = action.verb_and_workload();
            let command = Command::new(weight, &self.name, format!("{verb} {workload}"));
            let outcome = self
                .run(command, |api| actions::perform(self, api, token, action))
                .await;
            // Invalidate the observer's cache after a failure too, because a failed action may still have taken effect.
            self.observer.invalidate();
            outcome.inspect(|()| self.backlog.add(workload))
        })
    }

    fn control(&self) -> BoxFuture<'_, ()> {
        Box::pin(controller::run(self))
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
