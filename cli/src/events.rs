//! `redoubt events`: shows the history of writers, and the reason for each change.

mod actions;
mod repairs;

use crate::args::Events;
use crate::failure::Failure;
use crate::output::{self, Output};
use crate::{small_files, timestamp};
use actions::Actions;
use redoubt_client::{Client, ClientError, EventKind, JournalEvent};
use redoubt_env::Env;
use redoubt_resp::compatibility::{is_older, misread_values};
use redoubt_security::{Caller, ClusterTls, Role};
use redoubt_types::WallTime;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_verdict::product_and_version;
use repairs::Repairs;
use serde::Serialize;
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// After a request to a node fails, the command waits this long before it asks another node.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long the command follows one node before it asks a quorum for the events that this node may lack.
const CONFIRM_EVERY: Duration = Duration::from_secs(3);
/// The time limit for that question.
const CONFIRM_DEADLINE: Duration = Duration::from_secs(15);
/// A followed table prints this many new bases within [`BASE_LINES_PERIOD_MS`]. A busy journal gets a base every few seconds.
const BASE_LINES_MAX: u32 = 10;
const BASE_LINES_PERIOD_MS: u64 = 3_600_000;

/// Counts the new bases of the current period.
#[derive(Clone, Copy, Default)]
struct BaseCount {
    since: WallTime,
    count: u32,
}

impl BaseCount {
    /// Returns the count after a further base at the time `at`.
    fn with_base(self, at: WallTime) -> Self {
        let (since, count) = match at.ms().abs_diff(self.since.ms()) < BASE_LINES_PERIOD_MS {
            true => (self.since, self.count.saturating_add(1)),
            false => (at, 1),
        };
        BaseCount { since, count }
    }
}

/// An event in the form of `--output json`, which prints one object per line.
#[derive(Serialize)]
struct EventView {
    /// The journal's name. It is absent for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<String>,
    /// It is 0 for a repair, which the nodes count as a new base.
    number: u64,
    time: String,
    epoch: Option<u64>,
    offset: u64,
    event: &'static str,
    cell: Option<String>,
    message: String,
}

/// Returns an event's name, the cell that caused it, and a sentence that describes it. `last_server` is the last master's server in the
/// earlier events, and is updated.
pub(crate) fn describe_event<'a>(
    kind: &'a EventKind,
    last_server: &mut String,
) -> (&'static str, Option<&'a str>, String) {
    match kind {
        EventKind::Acquired {
            cell,
            from,
            given_back,
        } => {
            let why = match (from, given_back) {
                (None, _) => "it is the first writer".to_owned(),
                (Some(from), _) if from == cell => "it was also the previous writer".to_owned(),
                (Some(from), true) => format!("{from} had given its lease back"),
                (Some(from), false) => format!("the lease of {from} had ended"),
            };
            ("acquired", Some(cell), format!("{cell} takes over: {why}"))
        }
        EventKind::Released(cell) => ("released", Some(cell), format!("{cell} gave its lease back")),
        EventKind::Serves {
            cell,
            server,
            goes_on,
        } => {
            let verb = if *goes_on { "continues with" } else { "promotes" };
            let former = std::mem::replace(last_server, server.clone());
            let mut remark = match is_older(&former, server) {
                true => format!(
                    ": it is newer than {}, which can no longer take over",
                    product_and_version(&former)
                ),
                false => String::new(),
            };
            remark.extend(misread_values(&former, server).map(|fault| format!(". {fault}")));
            ("serves", Some(cell), format!("{cell} {verb} {server}{remark}"))
        }
        EventKind::Base(bytes) => ("base", None, format!("a new base was stored ({bytes} bytes)")),
        EventKind::Adopted => (
            "adopted",
            None,
            "a running Redis was adopted: its dataset is the journal's first base".to_owned(),
        ),
        EventKind::Unknown => (
            "unknown",
            None,
            "an event that only a later version of redoubt can show".to_owned(),
        ),
    }
}

fn line(journal: Option<String>, event: &JournalEvent, last_server: &mut String, output: Output) -> String {
    let (name, cell, message) = describe_event(&event.what, last_server);
    let view = EventView {
        journal,
        number: event.number,
        time: timestamp::format(event.at),
        epoch: event.epoch.map(|e| e.get()),
        offset: event.offset.get(),
        event: name,
        cell: cell.map(str::to_owned),
        message,
    };
    view.line(output)
}

impl EventView {
    fn line(&self, output: Output) -> String {
        let epoch = self.epoch.map_or("-".to_owned(), |e| e.to_string());
        let journal = self
            .journal
            .as_ref()
            .map_or_else(String::new, |name| format!("  journal {name}"));
        match output {
            Output::Table => format!(
                "{}{journal}  epoch {epoch}  offset {}  {}",
                self.time, self.offset, self.message
            ),
            Output::Json => serde_json::to_string(self).unwrap_or_default(),
        }
    }
}

/// Prints the latest events and admin actions in order of time. With `follow`, it then prints new ones as they happen. JSON output includes
/// the actions only if `admin` is set, because an action's JSON object lacks fields that scripts expect.
///
/// # Errors
/// When no node answers. If `follow` is set and an event has already arrived, the command retries instead. If `admin` is set, a certificate
/// without the admin role is also an error.
pub(crate) async fn run(env: &Env, tls: &ClusterTls, args: Events) -> Result<(), Failure> {
    let client = &crate::connect::current_client(env, args.journal).await;
    let (follow, admin, output) = (args.follow, args.admin, args.output);
    let (actions, mut reader) = (Actions::new(client, output), client.audit());
    let wants_actions = admin || (output == Output::Table && may_be_admin(env, tls, client));
    let has_actions = wants_actions && actions.fetch(&mut reader).await;
    if admin && !has_actions {
        return Err(Failure::failed(
            "only an admin may see the admin actions: use an admin's certificate, or leave out --admin",
        ));
    }
    let printed = tokio::select! {
        biased; // Only `print_events` can finish, because `actions.follow` never returns.
        printed = print_events(env, client, follow, output, &actions) => printed,
        never = actions.follow(env, &mut reader), if follow && has_actions => match never {},
    };
    actions.print_all();
    if printed.is_ok() {
        actions.note_missing();
        note_role(env, client).await;
    }
    printed
}

/// A change of the journal's role ends the writer's epoch, but is no event.
async fn note_role(env: &Env, client: &Client) {
    if let Ok((_, Some(region))) = client.describe_with_region(RPC_DEADLINE).await
        && let Some(why) = region.own.role.why_read_only()
    {
        output::note(&format!("note: no cell serves now: {why}"));
        // The events are printed already, so a failure changes no result.
        drop(crate::age::note(env, client).await);
    }
}

/// Returns `false` if the certificate lacks the admin role. The command then does not request the admin actions, because each node would
/// log a warning about the forbidden request.
fn may_be_admin(env: &Env, tls: &ClusterTls, client: &Client) -> bool {
    tls.cluster_cert.as_ref().is_none_or(|path| {
        let caller = small_files::read(env.files().as_ref(), path).and_then(|pem| Caller::of_pem(&pem));
        caller.map_or(true, |caller| {
            caller.may_in(Role::Admin, client.journal().as_str())
        })
    })
}

async fn print_events(
    env: &Env,
    client: &Client,
    follow: bool,
    output: Output,
    actions: &Actions,
) -> Result<(), Failure> {
    let (last, has_received_event) = (Cell::new(0), Cell::new(false));
    let (bases, last_server) = (Cell::new(BaseCount::default()), RefCell::default());
    let repairs = Repairs::new(client, output);
    repairs.fetch().await;
    let print = |event: JournalEvent| {
        repairs.print_before(Some(event.offset));
        last.set(event.number);
        has_received_event.set(true);
        actions.print_until(event.at);
        if follow && output == Output::Table && matches!(event.what, EventKind::Base(_)) {
            bases.set(bases.get().with_base(event.at));
            if bases.get().count == BASE_LINES_MAX + 1 {
                output::note("further new bases are left out for up to an hour: --output json prints all");
            }
            if bases.get().count > BASE_LINES_MAX {
                return true;
            }
        }
        output::line(&line(
            output::name_of(client.journal()),
            &event,
            &mut last_server.borrow_mut(),
            output,
        ));
        true
    };
    let failure = |error| Failure::from_client_error("can't read the events", &error);
    if !follow {
        client.events(0, false, print).await.map_err(failure)?;
        repairs.print_before(None);
        return Ok(());
    }
    loop {
        // A node that was removed or cut off keeps its stream open, and sends nothing. Only a node with a quorum serves a listing.
        let following = client.events(last.get(), true, print);
        let result = match env.timeout(CONFIRM_EVERY, following).await {
            Ok(result) => result,
            Err(_) => {
                repairs.fetch().await;
                repairs.print_before(None);
                let listing = client.events(last.get(), false, print);
                match env.timeout(CONFIRM_DEADLINE, listing).await {
                    Ok(Err(error @ ClientError::Unavailable(_))) => Err(error),
                    _ => continue,
                }
            }
        };
        match result {
            Err(ClientError::Unavailable(_)) if has_received_event.get() => {}
            result => result.map_err(failure)?,
        }
        env.sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base_every_three_seconds_prints_ten_lines_an_hour() {
        let (mut bases, mut lines) = (BaseCount::default(), 0);
        for at in (0..3 * BASE_LINES_PERIOD_MS).step_by(3000) {
            bases = bases.with_base(WallTime::from_ms(1_700_000_000_000 + at));
            lines += u32::from(bases.count <= BASE_LINES_MAX);
        }
        assert_eq!(lines, 30);
    }
}
