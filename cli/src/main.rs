//! The `redoubt` command. It administers a journal's cluster, and runs whole clusters on one machine.
//!
//! | exit code | meaning |
//! |---|---|
//! | 0 | Success |
//! | 1 | The command was refused or failed, or `health` found a degraded journal |
//! | 2 | The command line is invalid, `verify` could not run its check, or `health` found a journal down |
//! | 3 | No answer in time: there is no quorum, nothing listens, or the cluster did not become healthy |
//! | 130 | Ctrl-C aborted the command. `dev up` aborts only at the second Ctrl-C |

mod adopt;
mod age;
mod archive;
mod args;
mod bootstrap;
mod certs;
mod compact;
mod connect;
mod declared;
mod dev;
mod drill;
mod duration;
mod election;
mod events;
mod failover;
mod failure;
mod health;
mod journal;
mod journal_name;
mod kubernetes;
mod leader;
mod member;
mod mirror;
mod operator;
mod output;
mod quote;
mod recover;
mod repair;
mod restore;
mod settings;
mod setup;
mod shards;
mod small_files;
mod status;
mod tail;
mod timestamp;
mod ui;
mod verify;

use archive::reader;
use args::{ArchiveCommand, Args, Command, DevCommand, Journal};
use connect::{client, current_client, default_journal_of};
use dev::Request;
use failure::Failure;
use redoubt_client::RepairTask;
use redoubt_config::Program;
use redoubt_env::Env;
use redoubt_replay::{Moment, skipping_failed_commands};
use redoubt_security::ClusterTls;
use std::process::ExitCode;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    redoubt_config::record_commit!();
    if let Some(arguments) = operator::arguments(std::env::args_os().skip(1).collect()) {
        return report(&operator::execute(&arguments));
    }
    let (args, _) = match redoubt_config::arguments::<Args>(Program::Cli) {
        Ok(parsed) => parsed,
        Err(exit) => return exit,
    };
    // Each command reports its own errors, so the libraries log only if `REDOUBT_LOG` is set.
    let filter = std::env::var("REDOUBT_LOG")
        .ok()
        .and_then(|text| text.parse::<Targets>().ok());
    tracing_subscriber::registry()
        .with(filter.unwrap_or_default())
        .with(tracing_subscriber::fmt::layer().with_writer(std::io::stderr))
        .init();
    let run = async {
        // `dev`, `certs` and `setup` use their own certificates, or none.
        let env = match args.command {
            Command::Dev { .. } | Command::Certs(_) | Command::Setup(_) => Env::real(),
            _ => args
                .tls
                .towards_nodes(&Env::real())
                .map_err(|e| Failure::io("use TLS", &e))?,
        };
        let skips_failed_commands = args.command.skips_failed_commands();
        let work = Box::pin(run(&env, &args.tls, args.command));
        match skips_failed_commands {
            true => skipping_failed_commands(output::note, work).await,
            false => work.await,
        }
    };
    match run.await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report(&failure),
    }
}

fn report(failure: &Failure) -> ExitCode {
    output::note(&format!("redoubt: {failure}"));
    failure.exit_code()
}

async fn run(env: &Env, tls: &ClusterTls, command: Command) -> Result<(), Failure> {
    match command {
        Command::Setup(args) => setup::run(env, args).await,
        Command::Status { journal, output } => status::run(env, journal, output).await,
        Command::Health { journals, output } => health::run(env, &journals, output).await,
        Command::Ui(args) => ui::run(env, args).await,
        Command::Tail(args) => tail::run(env, args).await,
        Command::Rebuild {
            source,
            into,
            old_data,
            ..
        } => {
            let client = reader(env, source).await?;
            age::refuse_old(env, &client, Moment::Tail, old_data).await?;
            restore::rebuild::run(env, client, into, Moment::Tail, "").await
        }
        Command::Restore(args) => restore::run(env, *args).await,
        Command::Export(args) => restore::export(env, args).await,
        Command::Adopt(args) => adopt::run(env, args).await,
        Command::Verify {
            path: Some(path),
            output,
            ..
        } => verify::directory::run(env, &path, output),
        Command::Verify {
            path: None,
            endpoints,
            journal,
            cluster,
            output,
        } => {
            let journal = Journal {
                endpoints: endpoints.clone().into(),
                journal,
                cluster,
            };
            verify::cluster::run(&client(env, journal), &endpoints, output).await
        }
        Command::Bootstrap { journal, timeout } => {
            bootstrap::run(&client(env, default_journal_of(env, journal).await?), timeout).await
        }
        Command::Journal { command } => journal::run(env, command).await,
        Command::Shards { command } => shards::run(env, command).await,
        Command::Settings { command } => settings::run(env, command).await,
        Command::Mirror { command, dataset } => mirror::run(env, command, dataset).await,
        Command::Member { command } => member::run(env, command).await,
        Command::Recover(recover_args) => recover::run(env, recover_args).await,
        Command::Compact {
            journal,
            timeout,
            from_master,
            skip_failed_commands,
        } => {
            let client = &current_client(env, journal).await;
            match (from_master, skip_failed_commands) {
                (true, _) => repair::make_base(env, client, RepairTask::BaseFromMaster, timeout).await,
                (_, true) => repair::make_base(env, client, RepairTask::SkipFailedCommands, timeout).await,
                _ => compact::run(env, client, timeout).await,
            }
        }
        Command::RepairKeys(args) => repair::repair_keys(env, args).await,
        Command::Events(args) => events::run(env, tls, args).await,
        Command::Failover { journal, to, consent } => {
            failover::run(env, journal, to.as_deref(), consent).await
        }
        Command::Archive { command } => match command {
            ArchiveCommand::List(of) => archive::list(env, of).await,
            ArchiveCommand::Verify(of) => archive::verify(env, of).await,
            ArchiveCommand::Drill(args) => drill::run(env, args).await,
        },
        Command::Operator { arguments } => Err(operator::execute(&arguments)),
        Command::Certs(certs) => certs::issue_and_revoke(env, &certs),
        Command::Dev { command } => match command {
            DevCommand::Up(up) => dev::up::up(env, up).await,
            DevCommand::Start { name, dir } => dev::send_request(&dir.dir, &Request::Start { name }).await,
            DevCommand::Stop { name, dir } => dev::send_request(&dir.dir, &Request::Stop { name }).await,
            DevCommand::Down { dir } => dev::down(env, &dir.dir).await,
        },
    }
}
