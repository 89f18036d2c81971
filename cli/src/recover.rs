//! `redoubt recover`: inspects the surviving nodes of a cluster that has permanently lost its majority, and makes a new cluster from one of
//! those nodes.

mod named;
mod owner;

use crate::args::Recover;
use crate::failure::Failure;
use crate::output::{self, Output, progress_bar, set_progress};
use crate::timestamp;
use named::NamedJournal;
use redoubt_env::Env;
use redoubt_env::net::{host_of, is_loopback};
use redoubt_journal::recover::{Survivor, SurvivorError, furthest, probe_members};
use redoubt_journal::storage::{OpenError, Salvage};
use redoubt_types::{ClusterId, JournalName};
use serde::Serialize;
use std::io::ErrorKind;
use std::path::Path;

/// The command's output. Offsets are in bytes.
#[derive(Serialize)]
struct RecoveryReport {
    directories: Vec<DirectoryView>,
    /// The directory with the most complete log. It is null if the first directory is already a new cluster, and so can't be compared.
    furthest: Option<String>,
    /// The new cluster's id, or null if none was made.
    new_cluster: Option<String>,
    /// The named journals. The other fields describe the journal `default`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    journals: Vec<NamedJournal>,
}

#[derive(Debug, Serialize)]
struct DirectoryView {
    path: String,
    name: String,
    node: String,
    cluster: String,
    /// Raft's term and index of the log's last record.
    last_term: u64,
    last_index: u64,
    /// The index after the last record that the node knew to be committed, and the journal's tail at that index.
    committed_end: u64,
    committed_tail: u64,
    /// The journal's tail if the whole log is applied.
    tail: u64,
    txid: u64,
    /// The time, in UTC, at which the journal's newest bytes were captured from the master.
    captured: Option<String>,
    /// The writes in the minute before `captured`.
    last_minute: LastMinute,
    members: Vec<Member>,
    /// The name of the journal's base, if this directory lacks that base.
    lacks_base: Option<String>,
    damage: Vec<String>,
}

#[derive(Debug, Serialize)]
struct LastMinute {
    bytes: u64,
    transactions: u64,
    seconds: u64,
}

#[derive(Debug, Serialize)]
struct Member {
    name: String,
    address: String,
    votes: bool,
}

impl DirectoryView {
    fn new(path: &Path, s: &Survivor) -> DirectoryView {
        let members = s.members.iter().map(|(_, peer, votes)| Member {
            name: peer.name.clone(),
            address: peer.address.clone(),
            votes: *votes,
        });
        DirectoryView {
            path: path.display().to_string(),
            name: s.name.clone(),
            node: s.node.to_string(),
            cluster: s.cluster.to_string(),
            last_term: s.end.term,
            last_index: s.end.index,
            committed_end: s.committed_end,
            committed_tail: s.committed.tail.get(),
            tail: s.position.tail.get(),
            txid: s.position.groups,
            captured: s.captured.map(timestamp::format),
            last_minute: LastMinute {
                bytes: s.pace.bytes,
                transactions: s.pace.groups,
                seconds: s.pace.seconds,
            },
            members: members.collect(),
            lacks_base: s.lacks_base.map(|name| name.to_string()),
            damage: s.damage.clone(),
        }
    }

    /// Returns a reason to refuse if a part of this log can't be read. The comparison of the logs saw only the records before that part.
    fn unknown_end(&self) -> Option<String> {
        Some(format!(
            "{} may have more writes than the first directory, but a part of its log can't be read: {}. Start all remaining nodes, \
             which repair each other even without a majority",
            self.path,
            self.damage.first()?
        ))
    }
}

/// Prints what the directories hold. With `--force-new-cluster`, also makes a new cluster from the first directory.
///
/// # Errors
/// When a directory can't be read, or when a check refuses to make a cluster from the first directory. Nothing is changed in those cases.
pub(crate) async fn run(env: &Env, args: Recover) -> Result<(), Failure> {
    let found = args.dirs.iter().map(|dir| read_node_directory(env, dir));
    let (survivors, public_ids): (Vec<_>, Vec<_>) = found.collect::<Result<_, _>>()?;
    let is_done = args.force_new_cluster && survivors[0].is_alone();
    let best = match furthest(&survivors) {
        Ok(best) => Some(best),
        // An earlier run of this command has already made the first directory a new cluster. So its log can't be compared with the others,
        // and no comparison is needed.
        Err(_) if is_done => None,
        Err(why) => return Err(Failure::failed(why)),
    };
    // The most complete directory may list journals that the first directory does not know.
    let catalog = [0, best.unwrap_or_default()]
        .into_iter()
        .flat_map(|at| survivors[at].catalog.journals());
    let catalog = catalog
        .map(|(number, entry)| (*number, entry.name.clone()))
        .collect();
    let paths = args.dirs.iter().zip(&survivors);
    let mut view = RecoveryReport {
        directories: paths.map(|(path, s)| DirectoryView::new(path, s)).collect(),
        furthest: best.map(|best| args.dirs[best].display().to_string()),
        new_cluster: None,
        journals: named::read_all(env, &args.dirs, &catalog)?,
    };
    let best = best.unwrap_or_default();
    if args.output == Output::Table {
        print_found(&view, &args.dirs[best]);
    }
    if args.force_new_cluster {
        force_new_cluster(env, &args, &survivors, best, public_ids[0], &mut view).await?;
    } else if args.output == Output::Table {
        print_losses(&view, &survivors[best]);
        output::line("nothing was changed: add --force-new-cluster to make a new cluster of this one node");
    }
    match args.output {
        Output::Json => output::print_json(&view),
        Output::Table => Ok(()),
    }
}

/// Makes a separate new cluster for each journal in the first directory. Runs all checks before it writes anything.
async fn force_new_cluster(
    env: &Env,
    args: &Recover,
    survivors: &[Survivor],
    best: usize,
    old_id: ClusterId,
    view: &mut RecoveryReport,
) -> Result<(), Failure> {
    let (dir, survivor) = (&args.dirs[0], &survivors[0]);
    let is_done = survivor.is_alone() && view.journals.iter().all(|j| j.pending().is_none());
    if !is_done {
        // A node that was removed from the journal `default` may still be a member of a named journal.
        let named = view.journals.iter().filter_map(NamedJournal::pending);
        // The most complete directory may list members that joined later.
        let copies = [survivor, &survivors[best]].into_iter();
        let copies = Vec::from_iter(copies.chain(named.map(|(_, copy)| copy)));
        let unverified_members = refuse_if_member_answers(env, &copies).await?;
        refuse_damaged(dir, survivor)?;
        view.journals.iter().try_for_each(NamedJournal::refuse_damaged)?;
        if !args.accept_loss {
            refuse_loss(view, best, is_majority(survivors), unverified_members)?;
        }
    }
    let address = args.address.as_deref().or_else(|| survivor.address());
    let address = address.ok_or_else(|| {
        Failure::failed(format!(
            "{} had been removed from its cluster, so its address is unknown: pass --address",
            survivor.name
        ))
    })?;
    // Convert `default` last. If this run is interrupted, the next run needs the old members of `default` for the checks above.
    let converted = view
        .journals
        .iter_mut()
        .try_for_each(|journal| journal.make_new_cluster(address))
        .and_then(|()| {
            let cluster = match survivor.is_alone() {
                true => Survivor::forget_revert(env, dir).map(|()| old_id),
                false => survivor.make_new_cluster(env, dir, address),
            };
            cluster.map_err(|e| directory_failure(dir, &e))
        });
    // A failed conversion may have created files too.
    let returned = owner::return_to_owner(env, dir);
    let new_cluster = converted?;
    returned?;
    view.new_cluster = Some(new_cluster.to_string());
    if is_done {
        output::note(&format!(
            "{} is the only voter of its cluster, and needs no recovery: start it as usual",
            survivor.name
        ));
    } else if args.output == Output::Table {
        // No other host can reach such a node, so it serves only to read a copy.
        let is_local = |address: &str| is_loopback(host_of(address));
        if is_local(address) && survivor.address().is_some_and(|old| !is_local(old)) {
            output::line(&format!(
                "To read this journal, start a node on it at {address}, and run `redoubt export` there."
            ));
            return Ok(());
        }
        print_losses(view, survivor);
        print_next_steps(survivor, old_id, new_cluster, address);
    }
    Ok(())
}

/// Fails if a node of the old cluster may answer at the address of a member of the logs `copies`. Otherwise returns a sentence for each
/// member that may still be running.
async fn refuse_if_member_answers(env: &Env, copies: &[&Survivor]) -> Result<Vec<String>, Failure> {
    // The command needs no endpoints, so it has not read the host's file.
    let with_host_tls = redoubt_config::host_tls().and_then(|tls| tls.towards_nodes(env).ok());
    let envs = Vec::from_iter([Some(env.clone()), with_host_tls].into_iter().flatten());
    let live = probe_members(&envs, &Env::real(), copies).await;
    if !live.answering.is_empty() {
        return Err(Failure::failed(format!(
            "can't recover while another node runs: {} still answers. If the remaining nodes are a majority, start this node again and \
             replace the lost ones (redoubt member replace). Otherwise stop them all, and pass their directories to this command too",
            live.answering.join(", ")
        )));
    }
    if !live.with_tls.is_empty() {
        return Err(Failure::failed(format!(
            "a process that requires TLS listens at the address of {}, so that node may still run. Pass a valid certificate \
             (--cluster-ca, --cluster-cert, --cluster-key) to identify it, or stop it. If it is another service, block its address in this \
             host's firewall",
            live.with_tls.join(", ")
        )));
    }
    Ok(live.unknown)
}

fn print_next_steps(survivor: &Survivor, old_id: ClusterId, cluster: ClusterId, address: &str) {
    let name = &survivor.name;
    let steps: [&str; 8] = [
        &format!("{name} is now the only node of cluster {cluster}. Next:"),
        &format!("1. Start it as usual, at {address}. Under systemd: systemctl start redoubt-journal"),
        "2. Restart every replay and proxy, with the new id if they have the setting `cluster`. Under systemd: systemctl restart \
         redoubt-replay redoubt-proxy",
        "   Don't restart a redis-server: it may hold the lost writes. Its replay or proxy then saves it in its --aside-dir, and logs the \
         file's name.",
        "3. Once a cell serves, look for such a file. Under systemd: journalctl --unit 'redoubt-*' | grep 'restore --saved'",
        &format!(
            "   Bring its writes back: redoubt restore --saved FILE {}",
            crate::setup::target_flags(&JournalName::default())
        ),
        &format!(
            "4. If this node was down before the others, their archive has more writes and settings. docs/run/disasters.md brings them back: \
             OLD-ID is {old_id}, and OFFSET is {}",
            survivor.position.tail
        ),
        "5. Add new nodes: redoubt member add HOST:PORT",
    ];
    steps.into_iter().for_each(output::line);
}

fn print_found(view: &RecoveryReport, best: &Path) {
    let compares = view.directories.len() > 1;
    view.directories.iter().for_each(print);
    view.journals
        .iter()
        .for_each(|journal| journal.print_copies(compares));
    let Some(path) = view.furthest.as_ref().filter(|_| compares) else {
        return;
    };
    if view.journals.iter().all(|journal| journal.is_complete_in(best)) {
        output::line(&format!(
            "{path} has the most complete copy: it has every acknowledged write that the other directories have"
        ));
    } else {
        output::line(&format!(
            "{path} has the most complete copy of the default journal, but NOT of every journal. All journals are recovered \
             from the first directory that you name: see docs/run/recovery.md"
        ));
    }
}

fn print_losses(view: &RecoveryReport, default: &Survivor) {
    let name = if view.journals.is_empty() {
        ""
    } else {
        "journal default: "
    };
    output::line(&format!("{name}{}", describe_loss(default)));
    for journal in &view.journals {
        journal.print_outcome(&view.directories[0].path);
    }
}

fn read_node_directory(env: &Env, dir: &Path) -> Result<(Survivor, ClusterId), Failure> {
    if let Some((node_dir, _)) = crate::verify::as_named_copy(dir) {
        return Err(Failure::failed(format!(
            "{} holds only one journal, but a node's journals are recovered together: pass its data directory {}",
            dir.display(),
            node_dir.display()
        )));
    }
    read(env, dir).map_err(|e| directory_failure(dir, &e))
}

/// Also returns the cluster id that clients and archives use.
fn read(env: &Env, dir: &Path) -> Result<(Survivor, ClusterId), SurvivorError> {
    let bar = progress_bar("reading");
    // If the directory can't be listed, the next step reports the error.
    let total_bytes = Salvage::bytes_in(env, dir).unwrap_or_default();
    let mut bytes = 0;
    let found = Survivor::with_region(env, dir, &mut |more| {
        bytes += more;
        set_progress(&bar, bytes, total_bytes);
    });
    bar.finish_and_clear();
    let (survivor, region) = found?;
    if region.partner.is_some() {
        output::note(&format!(
            "warning: the journal in {} is paired with another region, which may have more writes. Compare the txid in `redoubt status` \
             there first: see docs/run/regions.md",
            dir.display()
        ));
    }
    let public_id = survivor.cluster.after_rejoins(region.rejoins);
    Ok((survivor, public_id))
}

fn directory_failure(dir: &Path, error: &SurvivorError) -> Failure {
    let dir = dir.display();
    Failure::failed(match error {
        SurvivorError::Open(OpenError::Locked { .. }) => {
            format!("{dir} is in use: stop its node first. Under systemd: systemctl stop redoubt-journal")
        }
        SurvivorError::Open(OpenError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
            format!("{dir} is not a data directory of a journal node: it has no identity file")
        }
        SurvivorError::Open(OpenError::Io { source, .. }) => format!("{dir}: {error}: {source}"),
        error => format!("{dir}: {error}"),
    })
}

/// Whether the nodes of these directories could elect a leader of the old cluster.
fn is_majority(survivors: &[Survivor]) -> bool {
    let voters = || survivors[0].members.iter().filter(|(.., votes)| *votes);
    // A directory whose conversion to a new cluster was interrupted already has the new cluster id, so its node no longer votes with the
    // others. Count only nodes that have the same cluster id towards a majority.
    survivors.iter().any(|candidate| {
        let has_survived = |id| {
            survivors
                .iter()
                .any(|s| s.node == id && s.cluster == candidate.cluster)
        };
        2 * voters().filter(|(id, ..)| has_survived(*id)).count() > voters().count()
    })
}

/// Refuses a log with an unreadable part. The records after that part would be lost too, and other survivors may have them.
fn refuse_damaged(dir: &Path, survivor: &Survivor) -> Result<(), Failure> {
    let Some(damage) = survivor.damage.first() else {
        return Ok(());
    };
    Err(Failure::failed(format!(
        "{}: {damage}. Start all remaining nodes, including this one: they repair each other even without a majority. When this \
         node's log reports the repair, stop them and repeat this command. Or use another directory, or an archive",
        dir.display()
    )))
}

/// Refuses a recovery that would lose more data than necessary.
fn refuse_loss(
    view: &RecoveryReport,
    best: usize,
    is_majority: bool,
    unverified_members: Vec<String>,
) -> Result<(), Failure> {
    let (first, further) = (&view.directories[0], &view.directories[best]);
    let mut why = unverified_members;
    if is_majority {
        why.push(
            "no recovery is needed: these nodes are a majority; just restart them, no data is lost"
                .to_owned(),
        );
    }
    if (first.last_term, first.last_index) != (further.last_term, further.last_index) {
        why.push(format!(
            "{} has more acknowledged writes than the first directory: list that directory first",
            further.path
        ));
    }
    why.extend(
        view.directories[1..]
            .iter()
            .filter_map(DirectoryView::unknown_end),
    );
    if let Some(base) = &first.lacks_base {
        why.push(format!(
            "{} lacks the journal's base {base}, without which no node can join: copy the base's two files from the \
             bases/ directory of another node",
            first.path
        ));
    }
    why.extend(view.journals.iter().flat_map(|j| j.losses(&first.path)));
    if why.is_empty() {
        return Ok(());
    }
    let text = format!("{}. To recover anyway, add --accept-loss", why.join("; "));
    Err(Failure::failed(text))
}

fn print(d: &DirectoryView) {
    output::line(&format!(
        "{}: node {} ({}), cluster {}",
        d.path, d.name, d.node, d.cluster
    ));
    let known = match d.committed_end {
        end if end > d.last_index => "all entries are known to be committed".to_owned(),
        end => format!(
            "the entries before entry {end} are known to be committed, up to offset {}",
            d.committed_tail
        ),
    };
    output::line(&format!(
        "  the Raft log ends with entry {} of term {}; {known}",
        d.last_index, d.last_term
    ));
    let captured = d.captured.as_ref().map(|at| format!(", captured {at}"));
    let (tail, txid, captured) = (d.tail, d.txid, captured.unwrap_or_default());
    output::line(&format!(
        "  the journal ends at offset {tail}, transaction {txid}{captured}"
    ));
    let members = d.members.iter().map(|m| format!("{} ({})", m.name, m.address));
    output::line(&format!("  members: {}", members.collect::<Vec<_>>().join(", ")));
    if let Some(base) = &d.lacks_base {
        output::line(&format!("  the journal's base {base} is missing"));
    }
    for problem in &d.damage {
        output::line(&format!("  {problem}"));
    }
}

/// Returns a sentence that describes the loss as far as it is known.
fn describe_loss(survivor: &Survivor) -> String {
    let write_rate = survivor.pace;
    let rate = match write_rate.seconds {
        0 => String::new(),
        s => format!(
            "; in the journal's last {s} s, clients wrote {} bytes and {} transactions per second",
            write_rate.bytes / s,
            write_rate.groups / s
        ),
    };
    let since = survivor.captured.map_or("that".to_owned(), timestamp::format);
    format!(
        "The journal lacks the writes that the lost nodes acknowledged after {since}. A server may still hold them. It is unknown how many \
         there were{rate}"
    )
}
