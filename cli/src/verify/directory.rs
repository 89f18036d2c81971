//! `redoubt verify PATH`: checks one node's data directory for damage.

use super::as_named_copy;
use crate::failure::Failure;
use crate::output::{self, Output, progress_bar, set_progress};
use redoubt_env::Env;
use redoubt_journal::storage::OpenError;
use redoubt_journal::verify::{NamedCopy, Progress, Report, directory, is_damage};
use serde::Serialize;
use std::io::ErrorKind;
use std::path::Path;

/// The command's output. Offsets and sizes are in bytes.
#[derive(Debug, Default, Serialize)]
struct DirectoryCheckView {
    /// The journal's name. It is absent for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<String>,
    /// True if neither this journal nor any of the named journals is damaged.
    whole: bool,
    name: Option<String>,
    node: Option<String>,
    cluster: Option<String>,
    bytes: u64,
    /// The index after the log's last record, and the index after the last record that this node knows to be committed.
    log_end: u64,
    committed_end: u64,
    /// The end of the committed journal, or null if a part of it can't be read.
    tail: Option<u64>,
    chain: Option<String>,
    txid: Option<u64>,
    /// A sentence for each damaged part.
    damage: Vec<String>,
    /// The reason that a named journal could not be checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    unchecked: Option<String>,
    /// The named journals.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    journals: Vec<DirectoryCheckView>,
}

impl DirectoryCheckView {
    fn from_report(report: &Report) -> DirectoryCheckView {
        DirectoryCheckView {
            whole: report.damage.is_empty(),
            name: Some(report.name.clone()),
            node: Some(report.node.to_string()),
            cluster: report.cluster.map(|c| c.to_string()),
            bytes: report.bytes,
            log_end: report.log_end,
            committed_end: report.committed_end,
            tail: report.position.map(|p| p.tail.get()),
            chain: report.position.map(|p| p.tail_chain.to_string()),
            txid: report.position.map(|p| p.groups),
            damage: report.damage.clone(),
            ..DirectoryCheckView::default()
        }
    }
}

/// Checks the directory at `path`. It is either a node's directory with all its journals, or the directory of one named journal.
///
/// # Errors
/// When the directory is damaged or can't be checked.
pub(crate) fn run(env: &Env, path: &Path, output: Output) -> Result<(), Failure> {
    let copies = |dir: &Path| NamedCopy::all_in(env, dir).map_err(|e| Failure::unchecked(unchecked(dir, &e)));
    let show = |path: &Path, view: DirectoryCheckView| {
        if output == Output::Table {
            print(path, &view);
        }
        view
    };
    let view = if let Some((whole, copy_dir)) = as_named_copy(path) {
        let copy = copies(&whole)?.into_iter().find(|copy| copy.dir == copy_dir);
        let copy = copy.ok_or_else(|| Failure::unchecked(format!("{} is gone", path.display())))?;
        show(path, check_copy(&copy))
    } else {
        let mut view = show(path, check(env, path).map_err(Failure::unchecked)?);
        view.journals = copies(path)?
            .iter()
            .map(|copy| show(&copy.dir, check_copy(copy)))
            .collect();
        view.whole &= view.journals.iter().all(|journal| journal.whole);
        view
    };
    if output == Output::Json {
        output::print_json(&view)?;
    }
    let all = || std::iter::once(&view).chain(&view.journals);
    match all().map(|view| view.damage.len()).sum::<usize>() {
        0 => all()
            .find_map(|view| view.unchecked.as_ref())
            .map_or(Ok(()), |why| Err(Failure::unchecked(why))),
        n => Err(Failure::failed(format!(
            "{} is damaged in {n} places",
            path.display()
        ))),
    }
}

fn check_copy(copy: &NamedCopy) -> DirectoryCheckView {
    let checked = check(&copy.env, &copy.dir);
    DirectoryCheckView {
        journal: output::name_of(&copy.name),
        ..checked.unwrap_or_else(|why| DirectoryCheckView {
            unchecked: Some(why),
            ..DirectoryCheckView::default()
        })
    }
}

/// Checks one journal. The error says why it can't be checked.
fn check(env: &Env, path: &Path) -> Result<DirectoryCheckView, String> {
    let bar = progress_bar("reading");
    let progress = |at: Progress| {
        set_progress(&bar, at.bytes, at.of);
        if at.replayed > 0 {
            bar.set_message(format!("{} records replayed", at.replayed));
        }
    };
    let checked = directory(env, path, progress);
    bar.finish_and_clear();
    match checked {
        Ok(report) => Ok(DirectoryCheckView::from_report(&report)),
        Err(e) if is_damage(&e) => Ok(DirectoryCheckView {
            damage: vec![e.to_string()],
            ..DirectoryCheckView::default()
        }),
        Err(e) => Err(unchecked(path, &e)),
    }
}

fn print(path: &Path, view: &DirectoryCheckView) {
    if let Some(journal) = &view.journal {
        output::line(&format!("\njournal {journal}"));
    }
    if let Some(why) = &view.unchecked {
        output::line(&format!("  not checked: {why}"));
    }
    if let (Some(name), Some(node)) = (&view.name, &view.node) {
        let cluster = view.cluster.as_deref().unwrap_or("(none yet)");
        output::line(&format!(
            "{}: node {name} ({node}), cluster {cluster}",
            path.display()
        ));
        output::line(&format!(
            "  {} bytes of editlogs; {} records were written so far, of which {} are known to be committed",
            view.bytes, view.log_end, view.committed_end
        ));
    }
    if let (Some(tail), Some(chain), Some(txid)) = (view.tail, &view.chain, view.txid) {
        output::line(&format!(
            "  journal up to offset {tail}, transaction number {txid}, chain (checksum) {chain}"
        ));
    }
    for problem in &view.damage {
        output::line(&format!("  damage: {problem}"));
    }
    if view.whole {
        output::line("  whole: every checksum is right, and the committed entries can be replayed");
    }
}

fn unchecked(path: &Path, error: &OpenError) -> String {
    let path = path.display();
    match error {
        OpenError::Io { source, .. } if source.kind() == ErrorKind::NotFound => {
            format!("{path} is not a data directory of a journal node: it has no identity file")
        }
        OpenError::Locked { .. } => format!("{path} is in use: stop the node, then check it"),
        OpenError::Io { source, .. } => format!("{error}: {source}"),
        other => other.to_string(),
    }
}
