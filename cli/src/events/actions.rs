//! Prints the administrators' actions between the journal's events.

use crate::output::{self, Output};
use crate::{failure, timestamp};
use redoubt_client::{AdminAction, AuditReader, Client};
use redoubt_env::Env;
use redoubt_types::{JournalName, WallTime};
use serde::Serialize;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

/// How often `--follow` asks the nodes for new actions.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// An action in `--output json`.
#[derive(Serialize)]
struct JsonAction<'a> {
    /// The journal's name. It is absent for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<&'a str>,
    time: String,
    event: &'static str,
    caller: Option<&'a str>,
    address: &'a str,
    node: &'a str,
    message: &'a str,
    outcome: &'a str,
}

/// The actions that are fetched and not yet printed.
pub(super) struct Actions {
    /// The journal's name, or `None` for the journal `default`.
    journal: Option<String>,
    output: Output,
    pending: RefCell<VecDeque<AdminAction>>,
    /// Why a node's actions are missing, by endpoint.
    missing: RefCell<BTreeMap<String, String>>,
}

impl Actions {
    pub(super) fn new(client: &Client, output: Output) -> Self {
        Actions {
            journal: output::name_of(client.journal()),
            output,
            pending: RefCell::default(),
            missing: RefCell::default(),
        }
    }

    /// Fetches the new actions. Returns whether the caller's certificate is allowed to read actions.
    pub(super) async fn fetch(&self, reader: &mut AuditReader) -> bool {
        let batch = reader.read().await;
        self.pending.borrow_mut().extend(batch.actions);
        let missing = batch
            .missing
            .into_iter()
            .map(|(node, e)| (node, failure::cause_of(&e)));
        self.missing.replace(missing.collect());
        !batch.is_forbidden
    }

    /// Prints the actions as they happen.
    pub(super) async fn follow(&self, env: &Env, reader: &mut AuditReader) -> Infallible {
        // Wait first, so that the journal's past events have time to arrive. Each past action is then printed at its place among those
        // events.
        env.sleep(POLL_EVERY).await;
        self.note_missing();
        loop {
            self.fetch(reader).await;
            self.print_all();
            env.sleep(POLL_EVERY).await;
        }
    }

    pub(super) fn print_until(&self, time: WallTime) {
        let mut pending = self.pending.borrow_mut();
        let due = pending.iter().take_while(|action| action.at <= time).count();
        pending
            .drain(..due)
            .for_each(|action| output::line(&self.line(&action)));
    }

    pub(super) fn print_all(&self) {
        self.print_until(WallTime::from_ms(u64::MAX));
    }

    pub(super) fn note_missing(&self) {
        for (node, why) in self.missing.take() {
            output::note(&format!(
                "warning: the admin actions of {node} are missing from this list: {why}. Search that node's log for `admin action`"
            ));
        }
    }

    fn line(&self, action: &AdminAction) -> String {
        let AdminAction {
            node,
            address,
            action: message,
            outcome,
            ..
        } = action;
        let time = timestamp::format(action.at);
        match self.output {
            Output::Table => {
                let journal = self.journal.as_ref().map(|name| format!("  journal {name}"));
                let journal = journal.unwrap_or_default();
                let caller = action.caller.as_ref().map(|name| format!("\"{name}\""));
                let caller = caller.as_deref().unwrap_or("(no certificate)");
                format!("{time}{journal}  admin {caller} from {address} at {node}  {message} ({outcome})")
            }
            Output::Json => serde_json::to_string(&JsonAction {
                journal: Some(action.journal.as_str()).filter(|name| *name != JournalName::DEFAULT),
                time,
                event: "admin",
                caller: action.caller.as_deref(),
                address,
                node,
                message,
                outcome,
            })
            .unwrap_or_default(),
        }
    }
}
