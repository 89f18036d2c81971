//! Notices a silent server, and ends the session early when the server has stopped and a standby can take over.
//!
//! A hung server sends no reply that needs a barrier. So this module requests a barrier, whose time limit then ends the session.
//!
//! A server that does not reply may be running a long command, and a failover would only move that command to the next server. So if the
//! server is merely silent, the session ends only after the release deadline (`--release-deadline-ms`). But a silent server that also uses
//! no CPU time is not running a command, and counts as stopped.
//!
//! The proxy reads the CPU time from `/proc`. The server can be on another host or in another container, so its process id may belong to a
//! different process in the proxy's `/proc`. The proxy therefore uses the id only if the process in `/proc` has the age and the CPU time
//! that the server reports.

use crate::cell::observe::ServerObservation;
use crate::cell::service::standbys::fit_standbys;
use crate::session::context::CellContext;
use crate::session::upstream::{OWN, prove};
use crate::session::{EndReason, Session};
use redoubt_env::files::read_small;
use redoubt_env::{Env, planted};
use redoubt_resp::info::parse_info;
use redoubt_types::limits::PROVE_DEADLINE;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval between two checks. The proxy measures the server's silence by counting checks, and not with a clock. So if the proxy
/// itself is paused, that time does not count as silence.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// After this many checks without a reply, the proxy sends a barrier and watches the server's CPU time.
const SUSPECT_AFTER: u32 = 4;
/// After this many checks without a reply (3.5 s), a server that used no CPU time counts as stopped.
const STOPPED_AFTER: u32 = 14;
/// The unit of the times in `/proc`: Linux fixes `USER_HZ` at 100.
const TICKS_PER_SECOND: f64 = 100.0;

/// Watches one session's server, and runs until it has ended the session.
pub(crate) async fn run(
    context: Arc<CellContext>,
    session: Arc<Session>,
    seen: watch::Receiver<ServerObservation>,
) {
    let env = &context.env;
    let pid = loop {
        match find_process(&session, env).await {
            Ok(pid) => break pid,
            Err(_) => session.hold.request_barrier(),
        }
        env.sleep(PROVE_DEADLINE).await;
    };
    if pid.is_none() {
        tracing::info!(
            "the server's process is not visible in /proc, so a frozen server is noticed only after \
             --release-deadline-ms. For a faster failover, let the proxy share the server's process namespace"
        );
        if planted::on("silent_server_gets_no_barrier") {
            return;
        }
    }
    let (mut last_reply_at, mut silent_checks, mut cpu_ticks) = (None, 0, None);
    loop {
        env.sleep(CHECK_EVERY).await;
        let last = Some(session.hold.busy_tracker().free_at()).max(seen.borrow().at);
        silent_checks = if last > last_reply_at {
            0
        } else {
            silent_checks + 1
        };
        last_reply_at = last_reply_at.max(last);
        if silent_checks < SUSPECT_AFTER {
            continue;
        }
        let process = pid.and_then(|pid| ProcessStat::read(env, pid));
        let now = process.and_then(|process| (!process.is_runnable).then_some(process.cpu_ticks));
        if silent_checks == SUSPECT_AFTER || now.is_none() || now != cpu_ticks {
            (silent_checks, cpu_ticks) = (SUSPECT_AFTER, now);
            session.hold.request_barrier();
        } else if silent_checks >= STOPPED_AFTER
            && let Some((_, standbys)) = fit_standbys(&context).await
            && let Some(standby) = standbys.first()
            && Some(session.hold.busy_tracker().free_at()) <= last_reply_at
        {
            return session.end(EndReason::ServerChanged(format!(
                "it neither answers nor uses CPU time, and {} can take over",
                standby.name
            )));
        }
    }
}

/// Returns the server's process id, if the process with that id in `/proc` really is the server.
async fn find_process(session: &Session, env: &Env) -> io::Result<Option<u64>> {
    let mut control = prove(session, env).await.map_err(io::Error::other)?.control;
    let mut read_report = async || {
        let reply = control
            .call(&[b"INFO", b"server", b"cpu", OWN], PROVE_DEADLINE)
            .await?;
        let report = reply.as_bytes().and_then(ServerReport::parse);
        report.ok_or_else(|| io::Error::other("the server's INFO lacks its process id or CPU time"))
    };
    let before = read_report().await?;
    let process = ProcessStat::read(env, before.pid);
    let (now, after) = (env.now().since_boot(), read_report().await?);
    let is_server = |process: ProcessStat| process.matches(now, &before, &after);
    let is_proxy = before.pid == u64::from(std::process::id());
    Ok((process.is_some_and(is_server) && !is_proxy).then_some(before.pid))
}

/// The server's own report on its process.
struct ServerReport {
    pid: u64,
    uptime_s: f64,
    cpu_s: f64,
}

impl ServerReport {
    fn parse(text: &[u8]) -> Option<Self> {
        let info = parse_info(text);
        let seconds = |name| info.get(name)?.parse::<f64>().ok();
        Some(ServerReport {
            pid: info.number("process_id")?,
            uptime_s: seconds("uptime_in_seconds")?,
            cpu_s: seconds("used_cpu_sys")? + seconds("used_cpu_user")?,
        })
    }
}

/// The kernel's report on a process.
#[derive(Debug, PartialEq, Eq)]
struct ProcessStat {
    /// Whether the process runs, or waits for a core.
    is_runnable: bool,
    cpu_ticks: u64,
    /// The time at which the process started, in ticks since the machine's boot.
    start_ticks: u64,
}

impl ProcessStat {
    fn read(env: &Env, pid: u64) -> Option<Self> {
        let stat = read_small(&**env.files(), Path::new(&format!("/proc/{pid}/stat")), 4096).ok()?;
        Self::parse(&String::from_utf8_lossy(&stat))
    }

    /// Parses `/proc/PID/stat`. The process's name comes before the fields, and may contain any character.
    fn parse(stat: &str) -> Option<Self> {
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
        Some(ProcessStat {
            is_runnable: fields[0] == "R",
            cpu_ticks: number(11)? + number(12)?,
            start_ticks: number(19)?,
        })
    }

    /// Whether the age and the CPU time of this process match the server's reports. `since_boot` is the time at which `/proc` was read. The
    /// server sent the report `before` just before that read, and the report `after` just after it.
    fn matches(&self, since_boot: Duration, before: &ServerReport, after: &ServerReport) -> bool {
        let cpu_s = self.cpu_ticks as f64 / TICKS_PER_SECOND;
        let age_s = since_boot.as_secs_f64() - self.start_ticks as f64 / TICKS_PER_SECOND;
        // Allow for rounding. The kernel rounds both user and system time down to ticks. The server counts its uptime in whole seconds, and
        // begins to count a moment after its process has started.
        (before.cpu_s - 0.03..=after.cpu_s + 0.01).contains(&cpu_s)
            && (before.uptime_s - 2.0..=after.uptime_s + 5.0).contains(&age_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_the_servers_only_if_its_age_and_cpu_time_fit() {
        let stat = "7 (a) R (b) T 1 7 7 0 -1 4194560 90 0 0 0 120 30 0 0 20 0 5 0 40000 1000 2";
        let process = ProcessStat::parse(stat).unwrap();
        assert!(!process.is_runnable);
        for (uptime, user, matches) in [(600, 1.21, true), (600, 9.0, false), (60, 1.21, false)] {
            let info = format!(
                "process_id:7\r\nuptime_in_seconds:{uptime}\r\nused_cpu_sys:0.30\r\nused_cpu_user:{user}\r\n"
            );
            let report = ServerReport::parse(info.as_bytes()).unwrap();
            assert_eq!(
                process.matches(Duration::from_secs(1000), &report, &report),
                matches
            );
        }
    }
}
