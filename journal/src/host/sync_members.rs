//! Keeps the voters of each named journal equal to the voters of the journal `default`. This task runs on the leader of `default`, and
//! changes one journal at a time.
//!
//! The task stores no state. It derives each step from the latest survey (a poll of all voters' copies), so a new leader continues where
//! the old one stopped. The task only requests a step. The named journal's own leader carries the step out, under the rules of
//! `members.rs`. A request that is based on an outdated survey can therefore waste time, but can never lose data.

use super::Host;
use super::survey::{MemberSync, Plan};
use crate::raft::call_within;
use crate::warnings::failing_loop;
use redoubt_proto::v1::groups_client::GroupsClient;
use redoubt_proto::v1::{AlignGroupRequest, AlignGroupResponse, JoinGroupRequest, RaftEnvelope};
use redoubt_types::JournalName;
use redoubt_types::limits::RPC_DEADLINE;
use std::convert::Infallible;
use std::time::Duration;
use tonic::Status;

/// The pause between two steps.
const STEP_EVERY: Duration = Duration::from_millis(25);
/// The deadline of a step. It is long, because the journal's leader calls its members during a step, and may have to wait for dead members.
const STEP_DEADLINE: Duration = RPC_DEADLINE.saturating_mul(5);
/// How long a journal may show no progress before this task moves on to the next journal.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// The longest time that this task spends on one journal before it moves on.
const TIME_PER_JOURNAL_MAX: Duration = Duration::from_secs(60);
const STUCK_REMEDY: &str = "Find the affected journal with `redoubt journal list`. Start redoubt-journal on each member that is \
                            down, and free space on each full disk. If a member's disk is gone, run \
                            `redoubt member replace NAME HOST:PORT`.";

/// After every survey, works on each journal whose voters still differ from those of `default`.
pub(crate) async fn run(host: &Host) -> Infallible {
    let mut surveys = host.surveys.latest.subscribe();
    let mut retry = host.env.retry();
    loop {
        drop(surveys.changed().await);
        let Some(survey) = host.latest_survey() else {
            retry.succeeded();
            continue;
        };
        let unfinished: Vec<u64> = survey.unfinished().map(|(number, _)| number).collect();
        host.surveys
            .notes
            .send_modify(|notes| notes.retain(|number, _| unfinished.contains(number)));
        let mut stuck = None;
        for number in unfinished {
            stuck = sync_journal(host, number).await.err().or(stuck);
        }
        match stuck {
            None => retry.succeeded(),
            Some(note) => {
                let cause = format!("the voters of a named journal can't be changed: {note}");
                let warning = failing_loop(&JournalName::default(), &cause, STUCK_REMEDY);
                retry.failed(host.env.now(), warning);
            }
        }
    }
}

/// Returns the last note as an error if the change makes no progress.
async fn sync_journal(host: &Host, number: u64) -> Result<(), String> {
    let began = host.env.now();
    let (mut last_note, mut last_progress) = (String::new(), began);
    while let Some(Plan::Align(alignment)) = host.latest_survey().map(|survey| survey.plan(number)) {
        let stepped = call_within(&host.env, STEP_DEADLINE, step(host, number, alignment));
        let note = match stepped.await {
            Ok(response) if response.done => break,
            Ok(response) => response.note,
            Err(why) => why,
        };
        let now = host.env.now();
        if note != last_note {
            host.surveys
                .notes
                .send_modify(|notes| drop(notes.insert(number, note.clone())));
            (last_note, last_progress) = (note, now);
        }
        if now.since(last_progress) >= STUCK_AFTER {
            return Err(last_note);
        }
        if now.since(began) >= TIME_PER_JOURNAL_MAX {
            break;
        }
        host.env.sleep(STEP_EVERY + now.since(last_progress) / 4).await;
    }
    Ok(())
}

async fn step(host: &Host, number: u64, alignment: MemberSync) -> Result<AlignGroupResponse, Status> {
    let client_at = |address: &str| GroupsClient::new(host.peers.channel(address));
    for (address, join) in alignment.joins {
        let request = JoinGroupRequest {
            number,
            join: Some(join),
        };
        let joined = client_at(&address).join_group(request).await?;
        if let Some(why) = joined.into_inner().refused {
            return Err(Status::unavailable(format!("{address}: {why}")));
        }
    }
    let request = AlignGroupRequest {
        envelope: Some(RaftEnvelope {
            cluster_id: alignment.cluster_id,
            from_node: 0,
            to_node: alignment.leader.node_id,
        }),
        voters: alignment.voters,
    };
    let mut leader = client_at(&alignment.leader.address);
    Ok(leader.align_group(request).await?.into_inner())
}
