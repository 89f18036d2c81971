//! Defines the context and the outcome of a running task, and the steps that several kinds of tasks share.

use crate::context::Context;
use crate::declaration::Instance;
use crate::observed::JournalEnd;
use crate::stored::OperatorStore;
use crate::task::{LastBase, RecordChange};
use redoubt_env::files::remove_if_present;
use redoubt_executor::{Command, Failure};
use redoubt_workload::Token;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long the export of a deleted instance's data may take. The exported RDB file is called the instance's "last base", and it remains
/// after the deletion.
pub(super) const EXPORT_MAX: Duration = Duration::from_secs(3600);

pub(crate) struct TaskContext {
    pub(crate) context: Arc<Context>,
    pub(crate) store: Arc<OperatorStore>,
    pub(crate) instance: Instance,
    pub(crate) token: Token,
}

pub(crate) struct TaskOutcome {
    /// The text that describes the outcome in the task's event.
    pub(crate) text: String,
    pub(crate) effect: RecordChange,
}

pub(super) fn done(text: impl Into<String>, effect: RecordChange) -> Result<TaskOutcome, Failure> {
    Ok(TaskOutcome {
        text: text.into(),
        effect,
    })
}

impl TaskContext {
    pub(super) async fn run<T: Send, A>(
        &self,
        command: Command,
        attempt: impl FnMut() -> A + Send,
    ) -> Result<T, Failure>
    where
        A: Future<Output = Result<T, Failure>> + Send,
    {
        self.context.executor.run(command, attempt).await
    }

    /// Fails if this operator's lease has expired. Call it before each command, because a site accepts commands from a replaced operator
    /// until the new operator has contacted that site.
    pub(super) fn check_lease(&self) -> Result<(), Failure> {
        match self.store.lease.is_valid() {
            true => Ok(()),
            false => Err(Failure::transient(
                "this operator's lease has run out, so it is no longer active",
            )),
        }
    }

    /// Returns the path of the RDB file that keeps the instance's data after its deletion. Creates the file's directory.
    pub(super) async fn base_path(&self, suffix: &str) -> Result<PathBuf, Failure> {
        let dir = self.context.flags.bases_dir.clone();
        let file = format!("{}-{suffix}.rdb", self.instance.name);
        self.context
            .on_disk(dir, move |files, dir| {
                let dir = std::path::absolute(dir)?;
                files.create_dir(&dir).map(|()| dir.join(file))
            })
            .await
    }

    /// Runs a subcommand of `redoubt` that builds an RDB file with a temporary server. `args` lacks the flags for the nodes and for that
    /// server.
    pub(super) async fn build_rdb(&self, command: Command, mut args: Vec<OsString>) -> Result<(), Failure> {
        let flags = &self.context.flags;
        let version = self.instance.server.options.version;
        // An operator in Kubernetes has no directory of servers.
        let declared = version
            .map(|version| version.program(&flags.servers_dir))
            .filter(|program| program.exists());
        args.extend([
            "--redis-server".into(),
            declared.unwrap_or_else(|| flags.redis_server.clone()).into(),
        ]);
        for module in &flags.redis_module {
            args.extend(["--redis-module".into(), module.into()]);
        }
        self.run_redoubt(command, args).await
    }

    /// Runs a subcommand of `redoubt`. `args` lacks the flags for the nodes.
    pub(super) async fn run_redoubt(&self, command: Command, mut args: Vec<OsString>) -> Result<(), Failure> {
        args.extend(["--endpoints".into(), self.context.endpoints().join(",").into()]);
        args.extend(self.context.flags.tls.arguments());
        let sibling = std::env::current_exe().map(|operator| operator.with_file_name("redoubt"));
        let program = sibling.ok().filter(|path| path.exists());
        let program = program.unwrap_or_else(|| "redoubt".into());
        let command = command.lasting(EXPORT_MAX).once();
        self.context
            .executor
            .run_program(command, &program, &args)
            .await
            .map(drop)
    }

    /// Removes a file, which need not exist.
    pub(super) async fn remove_file(&self, path: PathBuf) -> Result<(), Failure> {
        self.context.on_disk(path, remove_if_present).await
    }

    pub(super) fn export_outcome(
        &self,
        path: &Path,
        end: Option<JournalEnd>,
    ) -> Result<TaskOutcome, Failure> {
        let place = format!("{} on {}", path.display(), self.context.flags.name);
        done(place.clone(), RecordChange::Exported(LastBase { place, end }))
    }
}
