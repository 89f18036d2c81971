//! Parses the command line, and runs the operator or one of its reports.

use crate::context::{Context, HostSites};
use crate::flags::{Flags, ReportCommand};
use crate::{report, service};
use redoubt_client::printable_lines;
use redoubt_config::{Program, Service, Source, StopSignals};
use redoubt_env::Env;
use redoubt_executor::ExecutorFlags;
use redoubt_security::Reloads;
use std::error::Error;
use std::io::Write;
use std::process::ExitCode;

/// The exit code of `plan --exit-code` while something is not as declared. An error exits with 1, and wrong usage with 2.
const NOT_AS_DECLARED: u8 = 3;

/// Runs the program `redoubt-operator`.
pub fn main() -> ExitCode {
    let (flags, source) = match redoubt_config::arguments::<Flags>(Program::Operator) {
        Ok(arguments) => arguments,
        Err(exit) => return exit,
    };
    let _log = redoubt_config::LogGuard;
    match redoubt_config::block_on(run_on_this_machine(flags, source)) {
        Ok(code) => code,
        Err(error) => {
            let text = error.to_string();
            redoubt_config::write_to_log(format!("error: {}\n", printable_lines(&text)).as_bytes());
            ExitCode::FAILURE
        }
    }
}

/// Runs an operator in `env` until `stop` is ready. The operator reaches the declared hosts through `hosts`, and not through their agents.
/// It ignores a command in `flags`.
///
/// # Errors
/// When the flags or the declaration are unusable, or a part of the operator panics.
pub async fn run(
    flags: Flags,
    env: Env,
    hosts: HostSites,
    stop: impl Future<Output = ()>,
) -> Result<(), String> {
    let reloads = Reloads::default();
    let context = Context::new(&env, flags, &reloads, Some(hosts)).map_err(|error| error.to_string())?;
    let served = service::run(context, reloads, stop).await;
    served.map_err(|error| error.to_string())
}

async fn run_on_this_machine(mut flags: Flags, source: Source) -> Result<ExitCode, Box<dyn Error>> {
    let env = Env::real();
    // Each instance takes a few connections.
    redoubt_env::raise_open_files()?;
    let Some(report) = flags.command else {
        let (reloads, _reloading) = Service::start(source).reload_at_hangup(&env)?;
        let context = Context::new(&env, flags, &reloads, None)?;
        let signals = StopSignals::listen()?;
        let stop = async move {
            signals.wait().await;
        };
        service::run(context, reloads, stop).await?;
        return Ok(ExitCode::SUCCESS);
    };
    // Reset the executor's flags, so that a report command raises no alarms.
    flags.executor = ExecutorFlags::default();
    let context = Context::new(&env, flags, &Reloads::default(), None)?;
    let (text, is_settled) = match report {
        ReportCommand::Plan => report::plan(&context).await?,
        ReportCommand::Events => (report::events(&context).await?, true),
    };
    // Ignore errors: the reader may close the pipe early, as in `events | head`.
    let _ = std::io::stdout().write_all(text.as_bytes());
    match context.flags.exit_code && !is_settled {
        true => Ok(ExitCode::from(NOT_AS_DECLARED)),
        false => Ok(ExitCode::SUCCESS),
    }
}
