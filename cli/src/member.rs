//! `redoubt member`: lists and changes the members of the cluster.

use crate::args::MemberCommand;
use crate::bootstrap::even_voters_warning;
use crate::connect::{REQUEST_TIMEOUT, client, default_journal_of, leave_out_old_nodes, plain_client};
use crate::duration;
use crate::failure::{Failure, USE_ADMIN, cause_of};
use crate::kubernetes;
use crate::output::{self, Output};
use redoubt_client::{
    Client, ClientError, Follows, Member, MemberChange, MemberStanding, NodeIdentity, NodeStatus, Reason,
    Replacing, WriterError,
};
use redoubt_env::Env;
use redoubt_types::ClusterId;
use serde::Serialize;
use std::slice;
use std::time::Duration;

/// The interval at which the leader is asked for the next step.
const STEP_INTERVAL: Duration = Duration::from_millis(300);
/// The usual configuration of CoreDNS keeps an answer for 30 s.
const DNS_CACHE_WAIT: Duration = Duration::from_secs(45);

/// Runs the subcommand.
///
/// # Errors
/// When the change is refused or not complete in time. After a timeout, running the same command again continues the change.
pub(crate) async fn run(env: &Env, command: MemberCommand) -> Result<(), Failure> {
    let (MemberCommand::List { journal, .. }
    | MemberCommand::Add { journal, .. }
    | MemberCommand::Remove { journal, .. }
    | MemberCommand::Move { journal, .. }
    | MemberCommand::Replace { journal, .. }) = &command;
    // The command changes the members of the journal `default`. All named journals then adopt the same members.
    let journal = default_journal_of(env, leave_out_old_nodes(env, journal.clone()).await).await?;
    let client = client(env, journal.clone());
    match command {
        MemberCommand::List { output, .. } => list(&client, journal.cluster, output).await?,
        MemberCommand::Add { new, timeout, .. } => {
            let member = join(env, &client, &new, None).await?;
            let shown = shown(&member);
            let change = MemberChange::Add(member);
            let request = async || client.change_member(&change, REQUEST_TIMEOUT).await;
            drive_change(env, request, timeout, &format!("{new} has not been added")).await?;
            output::line(&format!("{shown} is a member"));
            warn_if_voters_are_even(&client).await;
        }
        MemberCommand::Remove { name, timeout, .. } => {
            let change = MemberChange::Remove(name.clone());
            let request = async || client.change_member(&change, REQUEST_TIMEOUT).await;
            drive_change(env, request, timeout, &format!("{name} has not been removed")).await?;
            output::line(&format!(
                "{name} is no longer a member: stop its process, if it still runs"
            ));
            warn_if_voters_are_even(&client).await;
        }
        MemberCommand::Move {
            name, to, timeout, ..
        } => {
            let identity = identify(env, &to)
                .await
                .map_err(|e| Failure::unavailable(format!("no journal node answers at {to}: {e}")))?;
            let at = Member::from(identity);
            let shown = shown(&at);
            let change = MemberChange::Move {
                name: name.clone(),
                at,
            };
            let request = async || client.change_member(&change, REQUEST_TIMEOUT).await;
            drive_change(env, request, timeout, &format!("{name} has not been moved")).await?;
            output::line(&format!("the address of {name} is now {shown}"));
        }
        MemberCommand::Replace {
            old, new, timeout, ..
        } => {
            let member = join(env, &client, &new, Some(&old)).await?;
            let request = async || client.replace_member(&old, &member, REQUEST_TIMEOUT).await;
            drive_change(env, request, timeout, &format!("{old} has not been replaced")).await?;
            output::line(&format!("{} is a member, and replaces {old}", shown(&member)));
        }
    }
    Ok(())
}

fn shown(member: &Member) -> String {
    format!("{} ({}, {})", member.name, member.address, member.node)
}

/// Asks the node at `address` who it is. A Pod's name may lead to its former address for a while, or to none.
async fn identify(env: &Env, address: &str) -> Result<NodeIdentity, ClientError> {
    let ask = async || plain_client(env, &[address.to_owned()]).identify(address).await;
    let first = ask().await;
    if first.is_ok() || !kubernetes::is_pod(address) {
        return first;
    }
    output::note(&format!(
        "  {address} does not answer yet: waiting until DNS caches have the Pod's address"
    ));
    env.poll_until(env.now().plus(DNS_CACHE_WAIT), STEP_INTERVAL, ask)
        .await
}

/// Prepares the node at `new` to be added. A node that is already a member stays one. `old` is the member that it will replace.
async fn join(env: &Env, client: &Client, new: &str, old: Option<&str>) -> Result<Member, Failure> {
    let unavailable = |e: &dyn std::fmt::Display| Failure::unavailable(format!("nothing was changed: {e}"));
    let described = client.describe_for_join(REQUEST_TIMEOUT).await;
    let described = described.map_err(|e| unavailable(&e))?;
    let Some(first) = described.lineage.steps().next().map(|step| step.replid) else {
        return Err(unavailable(&"the journal has no replication id yet"));
    };
    let node = plain_client(env, &[new.to_owned()]);
    let identity = identify(env, new)
        .await
        .map_err(|e| unavailable(&format!("no journal node answers at {new}: {}", cause_of(&e))))?;
    if let Some(cluster) = identity.cluster.filter(|cluster| *cluster != described.cluster) {
        return Err(Failure::failed(format!(
            "{new} belongs to another cluster, {cluster}: to add it here, start it on an empty directory"
        )));
    }
    if let Some(old) = old {
        refuse_likely_mistake(env, client, old, &identity).await?;
    }
    // The node syncs several files before it answers, which takes longer than one request on a busy disk. A repeated request is harmless.
    let until = env.now().plus(REQUEST_TIMEOUT);
    let refused = |e: ClientError| Failure::failed(format!("{new} can't join the cluster: {e}"));
    let ask = async || match node.join(new, described.cluster, first, identity.node).await {
        Err(ClientError::Refused {
            reason: Reason::Forbidden,
            ..
        }) => Ok(Err(Failure::failed(format!(
            "nothing was changed, because this certificate lacks the role admin: {USE_ADMIN}"
        )))),
        Err(error @ ClientError::Unavailable(_)) => Err(refused(error)),
        answer => Ok(answer.map_err(refused)),
    };
    env.poll_until(until, STEP_INTERVAL, ask).await.flatten()?;
    Ok(Member::from(identity))
}

/// Refuses to replace a working member with the namesake of a missing one. The user has probably mixed up their names.
async fn refuse_likely_mistake(
    env: &Env,
    client: &Client,
    old: &str,
    new: &NodeIdentity,
) -> Result<(), Failure> {
    let mut voters = member_states(client, None).await;
    voters.retain(|standing| standing.votes);
    // The command repeats a change that is complete, or that the leader refuses.
    if voters.iter().any(|voter| voter.member.node == new.node) {
        return Ok(());
    }
    let answers = async |member: &Member| {
        let node = plain_client(env, slice::from_ref(&member.address));
        let identity = node.identify(&member.address).await;
        identity.is_ok_and(|identity| identity.node == member.node)
    };
    let is_old = |voter: &MemberStanding| voter.member.name == old || voter.member.node.to_string() == old;
    let (named, mut others): (Vec<_>, Vec<_>) = voters.into_iter().partition(is_old);
    let Some(named) = named.first().filter(|named| named.follows() != Follows::Missing) else {
        return Ok(());
    };
    others.retain(|other| other.member.name == new.name || other.member.address == new.address);
    for other in others {
        if !answers(&other.member).await && answers(&named.member).await {
            let (missing, address) = (other.member.name, &new.address);
            return Err(Failure::failed(format!(
                "nothing was changed, because {old} works and {missing} is missing. You probably mean `redoubt member replace {missing} \
                 {address}`. To replace {old}, give the new node another name and address than those of {missing}"
            )));
        }
    }
    Ok(())
}

/// Repeats the request until the leader has completed the change. The error message starts with `error_prefix`.
async fn drive_change(
    env: &Env,
    request: impl AsyncFn() -> Result<Replacing, WriterError>,
    timeout: Duration,
    error_prefix: &str,
) -> Result<(), Failure> {
    let until = env.now().plus(timeout);
    let mut last_progress = String::new();
    loop {
        let text = match request().await {
            Ok(Replacing::Done) => return Ok(()),
            Ok(Replacing::GoesOn(progress)) => progress,
            Err(WriterError::Refused {
                reason: Reason::Forbidden,
                message,
                ..
            }) => {
                return Err(Failure::failed(format!(
                    "{error_prefix}: {message}\nTo change members, {USE_ADMIN}"
                )));
            }
            Err(WriterError::Refused {
                reason: Reason::Invalid | Reason::WrongCluster,
                message,
                ..
            }) => return Err(Failure::failed(format!("{error_prefix}: {message}"))),
            Err(e) => e.to_string(),
        };
        if until.since(env.now()).is_zero() {
            return Err(Failure::unavailable(format!(
                "{error_prefix} after {}: {text}; run the same command to continue",
                duration::format(timeout)
            )));
        }
        if text != last_progress {
            output::note(&format!("  {text}"));
            last_progress = text;
        }
        env.sleep(STEP_INTERVAL).await;
    }
}

/// Returns the leader's view of the members. It is empty if the leader does not answer, or does not belong to `cluster`.
async fn member_states(client: &Client, cluster: Option<ClusterId>) -> Vec<MemberStanding> {
    let statuses = client.status().await.into_iter();
    let is_ours = |status: &NodeStatus| cluster.is_none() || status.identity.cluster == cluster;
    let member_states = statuses.filter_map(|(_, status)| Some(status.ok().filter(is_ours)?.standings));
    member_states.max_by_key(Vec::len).unwrap_or_default()
}

async fn warn_if_voters_are_even(client: &Client) {
    let members = member_states(client, None).await;
    let voters = members.iter().filter(|s| s.votes).count();
    if let Some(warning) = even_voters_warning(voters) {
        output::note(&format!("warning: {warning}"));
    }
}

/// A member in the JSON output.
#[derive(Serialize)]
struct MemberView {
    name: String,
    address: String,
    /// 16 hexadecimal digits.
    node: String,
    votes: bool,
    /// `level`, `lags` or `missing`.
    follows: &'static str,
    /// The number of log entries that it lacks, or null if unknown.
    lacks_entries: Option<u64>,
    /// The time since it last answered the leader, or null if it never has.
    heard_ms_ago: Option<u64>,
}

/// Returns the word for how well a member keeps up with the leader.
pub(crate) fn follows_word(member: &MemberStanding) -> &'static str {
    match member.follows() {
        Follows::Level => "level",
        Follows::Lags => "lags",
        Follows::Missing => "missing",
    }
}

fn view(s: MemberStanding) -> MemberView {
    MemberView {
        follows: follows_word(&s),
        name: s.member.name,
        address: s.member.address,
        node: s.member.node.to_string(),
        votes: s.votes,
        lacks_entries: s.lacks,
        heard_ms_ago: s.heard.map(duration::ms),
    }
}

async fn list(client: &Client, cluster: Option<ClusterId>, output: Output) -> Result<(), Failure> {
    let members = member_states(client, cluster).await;
    let members: Vec<_> = members.into_iter().map(view).collect();
    if members.is_empty() {
        let error = client.describe(REQUEST_TIMEOUT).await.err();
        let why = error.map(|e| format!(": {e}")).unwrap_or_default();
        return Err(Failure::unavailable(format!(
            "can't list the members, because no leader answers{why}"
        )));
    }
    if output == Output::Json {
        output::line(&serde_json::to_string(&members).unwrap_or_default());
        return Ok(());
    }
    let mut table = output::headed_table(["MEMBER", "ADDRESS", "ID", "VOTES", "FOLLOWS"]);
    for m in members {
        let follows = match (m.follows, m.lacks_entries, m.heard_ms_ago) {
            ("lags", Some(lacks), _) => format!("lags by {lacks} entries"),
            ("missing", _, Some(ms)) => {
                format!("missing for {}", duration::format(Duration::from_millis(ms)))
            }
            (word, ..) => word.to_owned(),
        };
        let votes = if m.votes { "yes" } else { "no" };
        table.add_row([m.name.as_str(), &m.address, &m.node, votes, &follows]);
    }
    output::line(&output::table(&table));
    Ok(())
}
