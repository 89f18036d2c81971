#![allow(unused, missing_docs)] // SKELETON
use redoubt_env::Env;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    /** Observations. */
    Low,
    /** Creating, changing, deleting. */
    Normal,
    /** Restarts, members. */
    High,
    /** Failovers. */
    Critical,
}

#[derive(Clone, Debug)]
pub struct Command {
    pub target: String,
    pub what: String,
    pub weight: Weight,
}
impl Command {
    /// `target` is the host or cluster that may hang; `what` is verb and object.
    pub fn new(weight: Weight, target: impl Into<String>, what: impl Into<String>) -> Self {
        Command {
            target: target.into(),
            what: what.into(),
            weight,
        }
    }
    /// For work that is long by nature: adds this to each timeout and to the limit of time.
    pub fn lasting(self, extra: Duration) -> Self {
        self
    }
    /// For polls, which the caller repeats anyway: one try.
    pub fn once(self) -> Self {
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Another try may succeed. As a result of `run`: the executor gave up, and the command may or may not have taken effect.
    #[error("{0}")]
    Transient(String),
    /// The target refused. It is not tried again.
    #[error("{0}")]
    Refused(String),
}

#[derive(Clone, Debug, Default, clap::Args)]
pub struct ExecutorFlags {}

/// Idle connections, by weight and target. Cheap to clone.
pub struct Pool<C>(std::marker::PhantomData<fn() -> C>);
impl<C> Default for Pool<C> {
    fn default() -> Self {
        Pool(std::marker::PhantomData)
    }
}
impl<C> Clone for Pool<C> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

#[derive(Clone)]
pub struct Executor(Env);
impl Executor {
    pub fn new(env: &Env, flags: &ExecutorFlags) -> std::io::Result<Self> {
        Ok(Executor(env.clone()))
    }
    /// Calls `attempt` for each try, and drops its future at the timeout. Cancel-safe.
    pub async fn run<T, F, A>(&self, command: Command, mut attempt: F) -> Result<T, Failure>
    where
        F: FnMut() -> A + Send,
        A: Future<Output = Result<T, Failure>> + Send,
        T: Send,
    {
        todo!()
    }
    /// As `run`. `attempt` gets an idle connection of the command's weight and target if there is one, connects otherwise, and gives it back on success.
    pub async fn run_pooled<C, T, F, A>(
        &self,
        command: Command,
        pool: &Pool<C>,
        mut attempt: F,
    ) -> Result<T, Failure>
    where
        F: FnMut(Option<C>) -> A + Send,
        A: Future<Output = Result<(T, C), Failure>> + Send,
        T: Send,
        C: Send + 'static,
    {
        todo!()
    }
    /// Runs a local program, returns its standard output. A non-zero exit is transient. A timeout or a drop kills its process group.
    pub async fn run_program(
        &self,
        command: Command,
        program: &std::path::Path,
        args: &[std::ffi::OsString],
    ) -> Result<String, Failure> {
        todo!()
    }
    pub fn add_metrics(&self, page: &mut redoubt_metrics::Page) {}
}
