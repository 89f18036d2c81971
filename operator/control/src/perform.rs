//! Carries out one task, by sending it to a site, the journal or a server.

mod cells;
mod plain;
mod restore;
mod settings;

pub(crate) use restore::restore_state;

use crate::context::Context;
use crate::declaration::Instance;
use crate::record::{JournalEnd, LastBase};
use crate::stored::OperatorStore;
use crate::task::{RecordChange, Task};
use redoubt_executor::{Command, Failure, Weight};
use redoubt_types::Quota;
use redoubt_workload::{Action, SettingsCheck, Site, Token};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long the export of a deleted instance's data may take. The exported RDB file is called the instance's "last base", and it remains
/// after the deletion.
const EXPORT_MAX: Duration = Duration::from_secs(3600);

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

fn done(text: impl Into<String>, effect: RecordChange) -> Result<TaskOutcome, Failure> {
    Ok(TaskOutcome {
        text: text.into(),
        effect,
    })
}

/// Returns the text with which events and `plan` report a wrong setting.
pub(crate) fn settings_refusal(site: &str, why: &str) -> String {
    format!("{site} refuses the settings, so nothing changes there: {why}")
}

impl TaskContext {
    pub(crate) async fn perform(self, task: Task) -> Result<TaskOutcome, Failure> {
        let (workload, has_journal) = (self.instance.name.clone(), self.instance.journal);
        match task {
            Task::Deploy { site, workload } => {
                // The check comes first, because a site gives an applied description to the next process that it starts.
                if let SettingsCheck::Refused(why) = self.site(&site)?.check(&workload).await? {
                    return Err(Failure::Refused(settings_refusal(&site, &why)));
                }
                self.send(site, Weight::Normal, Action::Apply(workload)).await
            }
            Task::Shrink { site, workload } => self.send(site, Weight::Normal, Action::Apply(workload)).await,
            Task::Revive { site } => self.send(site, Weight::High, Action::Revive { workload }).await,
            Task::Restart {
                site,
                container,
                incarnation,
                ..
            } => {
                let action = Action::Restart {
                    workload,
                    container,
                    incarnation,
                };
                self.send(site, Weight::High, action).await
            }
            Task::Route { site, master } => {
                self.send(site, Weight::Critical, Action::Route { workload, master })
                    .await
            }
            Task::Remove { site } => self.send(site, Weight::Normal, Action::Remove { workload }).await,
            Task::CreateJournal => cells::create_journal(&self).await,
            Task::Restore { source } => restore::run(&self, &source).await,
            Task::SetQuota {
                disk_bytes,
                bytes_per_second,
            } => {
                cells::set_quota(
                    &self,
                    Quota {
                        disk_bytes,
                        bytes_per_second,
                    },
                )
                .await
            }
            Task::Failover { to, .. } if has_journal => cells::await_takeover(&self, to).await,
            Task::Failover { from, to } => plain::promote(&self, from, to).await,
            Task::Handover { to, .. } if has_journal => cells::hand_over(&self, to).await,
            Task::Handover { from, to } => plain::hand_over(&self, &from, to).await,
            Task::Follow { replica, master } => plain::follow(&self, &replica, &master).await,
            Task::ExportJournal => cells::export(&self).await,
            Task::ExportServer { master } => plain::export(&self, &master).await,
            Task::Thaw { server } => plain::allow_writes(&self, &server).await,
            Task::Delete { base: None } => done("it had no data to keep", RecordChange::Deleted),
            Task::Delete { base: Some(base) } => {
                if let Some(end) = &base.end {
                    cells::delete_journal(&self, end).await?;
                }
                done(format!("its last base is {}", base.place), RecordChange::Deleted)
            }
        }
    }

    fn site(&self, name: &str) -> Result<Arc<dyn Site>, Failure> {
        let site = self.context.fleet.site(name);
        site.ok_or_else(|| Failure::Refused(format!("{name} is no longer declared")))
    }

    async fn send(&self, name: String, weight: Weight, action: Action) -> Result<TaskOutcome, Failure> {
        let site = self.site(&name)?;
        self.check_lease()?;
        site.perform(self.token, weight, &action).await?;
        let text = format!("{name} has accepted it");
        match action {
            Action::Apply(_) => done(text, RecordChange::Deployed(name)),
            Action::Remove { .. } => done(text, RecordChange::Removed(name)),
            _ => done(text, RecordChange::None),
        }
    }

    async fn run<T: Send, A>(&self, command: Command, attempt: impl FnMut() -> A + Send) -> Result<T, Failure>
    where
        A: Future<Output = Result<T, Failure>> + Send,
    {
        self.context.executor.run(command, attempt).await
    }

    /// Fails if this operator's lease has expired. Call it before each command, because a site accepts commands from a replaced operator
    /// until the new operator has contacted that site.
    fn check_lease(&self) -> Result<(), Failure> {
        match self.store.lease.is_valid() {
            true => Ok(()),
            false => Err(Failure::Transient("this operator's lease has run out".to_owned())),
        }
    }

    /// Returns the path of the RDB file that keeps the instance's data after its deletion. Creates the file's directory.
    async fn base_path(&self, suffix: &str) -> Result<PathBuf, Failure> {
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
    async fn build_rdb(&self, command: Command, mut args: Vec<OsString>) -> Result<(), Failure> {
        let flags = &self.context.flags;
        let version = self.instance.server.options().version;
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
    async fn run_redoubt(&self, command: Command, mut args: Vec<OsString>) -> Result<(), Failure> {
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
    async fn remove_file(&self, path: PathBuf) -> Result<(), Failure> {
        let removed = self
            .context
            .on_disk(path, |files, path| match files.remove(path) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                result => result,
            });
        removed.await
    }

    fn export_outcome(&self, path: &Path, end: Option<JournalEnd>) -> Result<TaskOutcome, Failure> {
        let place = format!("{} on {}", path.display(), self.context.flags.name);
        done(place.clone(), RecordChange::Exported(LastBase { place, end }))
    }
}
