//! `redoubt journal list`, and its summary for `redoubt status`.

use crate::connect::{REQUEST_TIMEOUT, cluster_of};
use crate::failure::Failure;
use crate::output::{self, Output, size};
use redoubt_client::{Client, JournalList, ListedJournal, Writer};
use redoubt_env::Env;
use redoubt_types::RegionRole;
use serde::Serialize;

pub(super) const UNCONFIRMED: &str = "no quorum confirms the list of journals: the nodes must be bootstrapped, and a majority must run and reach each other";

/// The JSON output. docs/reference/command-line.md explains the fields.
#[derive(Serialize)]
struct ListView<'a> {
    confirmed: bool,
    silent_nodes: &'a [String],
    journals: Vec<JournalView<'a>>,
}

#[derive(Serialize)]
struct JournalView<'a> {
    name: &'a str,
    number: u64,
    cluster: Option<String>,
    leader: Option<&'a str>,
    tail: Option<u64>,
    writer: Option<&'a str>,
    disk_bytes: Option<u64>,
    disk_quota: Option<u64>,
    rate_quota: Option<u64>,
    members_done: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    region_role: Option<&'static str>,
    troubles: Vec<String>,
    copies: Vec<CopyView<'a>>,
}

#[derive(Serialize)]
struct CopyView<'a> {
    node: &'a str,
    role: &'a str,
    tail: u64,
    disk_bytes: u64,
    condition: &'a str,
}

impl<'a> JournalView<'a> {
    fn new(journal: &'a ListedJournal) -> Self {
        let described = journal.described();
        let writer = described.and_then(|copy| copy.writer.as_ref());
        let copies = journal.copies.iter().map(|copy| CopyView {
            node: &copy.node,
            role: &copy.role,
            tail: copy.tail.get(),
            disk_bytes: copy.disk_bytes,
            condition: &copy.condition,
        });
        JournalView {
            name: journal.name.as_str(),
            number: journal.number,
            cluster: cluster_of(journal).map(|cluster| cluster.to_string()),
            leader: journal.leader().map(|copy| copy.node.as_str()),
            tail: described.map(|copy| copy.tail.get()),
            writer: writer.filter(|w| may_be_live(w)).map(|w| w.holder_name.as_str()),
            disk_bytes: disk_bytes(journal),
            disk_quota: journal.quota.disk_bytes,
            rate_quota: journal.quota.bytes_per_second,
            members_done: journal.members_done,
            region_role: journal.region_role().map(RegionRole::name),
            troubles: troubles(journal),
            copies: copies.collect(),
        }
    }
}

/// Whether the writer may still hold its lease. Only the leader knows that a lease has lapsed.
pub(super) fn may_be_live(writer: &Writer) -> bool {
    writer.epoch.is_some() && !writer.released && writer.lease_remaining.is_none_or(|left| !left.is_zero())
}

/// Returns the size of the largest copy.
pub(super) fn disk_bytes(journal: &ListedJournal) -> Option<u64> {
    journal.copies.iter().map(|copy| copy.disk_bytes).max()
}

fn is_at_quota(journal: &ListedJournal) -> bool {
    let used = journal.leader().map(|copy| copy.disk_bytes);
    used.zip(journal.quota.disk_bytes)
        .is_some_and(|(used, quota)| used >= quota)
}

/// Whether the journal's quota or its leader's disk leaves no space for a write.
pub(crate) fn is_full(journal: &ListedJournal) -> bool {
    is_at_quota(journal) || journal.leader().is_some_and(|copy| copy.condition == "full")
}

/// Returns a sentence for each problem of a journal.
fn troubles(journal: &ListedJournal) -> Vec<String> {
    let leaderless = journal.leader().is_none().then(|| "no leader answers".to_owned());
    let closed = journal
        .closed
        .iter()
        .map(|copy| format!("{}: {}", copy.node, copy.why));
    let unwell = journal.copies.iter().filter_map(|copy| {
        let why = match copy.condition.as_str() {
            _ if copy.cluster.is_none() => "this node has not joined the journal's Raft group yet".to_owned(),
            "" | "well" => return None,
            condition => format!("its disk reports the condition `{condition}`"),
        };
        Some(format!("{}: {why}", copy.node))
    });
    let fenced = journal.region_role().filter(|role| *role == RegionRole::Fenced);
    leaderless
        .into_iter()
        .chain(is_at_quota(journal).then(|| "it has reached its disk quota".to_owned()))
        .chain(fenced.and_then(RegionRole::why_read_only).map(str::to_owned))
        .chain(closed)
        .chain(unwell)
        .collect()
}

pub(super) async fn run(env: &Env, nodes: &Client, output: Output) -> Result<(), Failure> {
    let list = crate::election::list_journals(env, nodes, REQUEST_TIMEOUT / 2).await;
    let list = list.map_err(|e| Failure::from_client_error("can't list the journals", &e))?;
    let view = ListView {
        confirmed: list.confirmed,
        silent_nodes: &list.silent,
        journals: list.journals.iter().map(JournalView::new).collect(),
    };
    match output {
        Output::Json => output::print_json(&view)?,
        Output::Table => print(&view),
    }
    list.confirmed
        .then_some(())
        .ok_or_else(|| Failure::unavailable(UNCONFIRMED))
}

fn print(view: &ListView<'_>) {
    let mut table = output::headed_table([
        "JOURNAL",
        "LEADER",
        "WRITER",
        "TAIL",
        "DISK",
        "DISK QUOTA",
        "RATE QUOTA",
        "STATE",
    ]);
    for journal in &view.journals {
        let state = match (journal.troubles.is_empty(), journal.members_done) {
            (false, _) => "in trouble",
            (true, Some(false)) => "changing members",
            (true, _) => "well",
        };
        let row = [
            Some(journal.name.to_owned()),
            journal.leader.map(str::to_owned),
            journal
                .writer
                .map(str::to_owned)
                .or(journal.region_role.map(|role| format!("({role})"))),
            journal.tail.map(|tail| tail.to_string()),
            journal.disk_bytes.map(size),
            journal.disk_quota.map(size),
            journal.rate_quota.map(|rate| size(rate) + "/s"),
            Some(state.to_owned()),
        ];
        table.add_row(row.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
    }
    output::line(&output::table(&table));
    for journal in view.journals.iter().filter(|j| !j.troubles.is_empty()) {
        output::line(&format!(" {}: {}", journal.name, journal.troubles.join("; ")));
    }
    if !view.silent_nodes.is_empty() {
        output::line(&format!(" no answer from {}", view.silent_nodes.join(", ")));
    }
}

/// The summary of the named journals in `redoubt status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Summary {
    named: usize,
    in_trouble: Vec<Remark>,
    members_done: Vec<String>,
    members_pending: Vec<Remark>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Remark {
    name: String,
    message: String,
}

/// The maximum number of journals that one row of the status table names.
const NAMES_SHOWN_MAX: usize = 10;

impl Summary {
    /// Returns the summary, or `None` if there are no named journals.
    pub(crate) fn from_list(list: &JournalList) -> Option<Summary> {
        let named = || list.journals.iter().filter(|journal| !journal.name.is_default());
        let with_members = |done| named().filter(move |journal| journal.members_done == Some(done));
        let remark = |journal: &ListedJournal, message| Remark {
            name: journal.name.to_string(),
            message,
        };
        let troubled = named().map(|journal| remark(journal, troubles(journal).join("; ")));
        named().next().map(|_| Summary {
            named: named().count(),
            in_trouble: troubled.filter(|remark| !remark.message.is_empty()).collect(),
            members_done: with_members(true)
                .map(|journal| journal.name.to_string())
                .collect(),
            members_pending: with_members(false)
                .map(|j| remark(j, j.members_note.clone()))
                .collect(),
        })
    }

    /// Returns rows for the status table, each a label and a text.
    pub(crate) fn rows(&self) -> Vec<(&'static str, String)> {
        let remarks = |all: &[Remark]| {
            let lines = all.iter().map(|r| match r.message.is_empty() {
                true => r.name.clone(),
                false => format!("{}: {}", r.name, r.message),
            });
            shortened(lines.collect()).join("\n")
        };
        let (named, troubled) = (self.named, self.in_trouble.len());
        let counts = format!("{named} named journals, {troubled} in trouble (redoubt journal list)");
        let mut rows = vec![("journals", counts)];
        if troubled > 0 {
            rows.push(("in trouble", remarks(&self.in_trouble)));
        }
        if !self.members_pending.is_empty() {
            let done = self.members_done.len();
            let progress =
                format!("changing: {done} of {named} named journals have applied the change of members");
            rows.push(("members", progress));
            if done > 0 {
                rows.push(("done", shortened(self.members_done.clone()).join(", ")));
            }
            rows.push(("not done", remarks(&self.members_pending)));
        }
        rows
    }
}

fn shortened(mut items: Vec<String>) -> Vec<String> {
    if items.len() > NAMES_SHOWN_MAX {
        let more = items.split_off(NAMES_SHOWN_MAX).len();
        items.push(format!("and {more} more"));
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::{JournalName, Quota};

    #[test]
    fn the_summary_says_which_journals_have_changed_their_members() {
        let journal = |name, done, note: &str| ListedJournal {
            name: JournalName::parse(name).unwrap(),
            number: 0,
            quota: Quota::default(),
            copies: Vec::new(),
            closed: Vec::new(),
            members_done: Some(done),
            members_note: note.to_owned(),
        };
        let mut list = JournalList {
            confirmed: true,
            journals: vec![journal("default", true, "")],
            silent: Vec::new(),
        };
        assert_eq!(Summary::from_list(&list), None);
        list.journals.extend([
            journal("a", true, ""),
            journal("b", false, "n4 learns"),
            journal("c", false, ""),
        ]);
        let rows = Summary::from_list(&list).unwrap().rows();
        assert!(rows[1].1.starts_with("a: no leader answers"), "{rows:?}");
        assert_eq!(
            rows[3..],
            [
                ("done", "a".to_owned()),
                ("not done", "b: n4 learns\nc".to_owned())
            ]
        );
    }
}
