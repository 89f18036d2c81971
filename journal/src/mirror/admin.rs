//! Checks an administrator's request against this journal, and against a new reading of the other one.

use super::remote::{Remote, read};
use super::{cells, peers, switch};
use crate::admission::{Admission, RegionChange};
use crate::open_copy::OpenCopy;
use crate::region_link::{Reading, leading_rank};
use redoubt_client::RegionAction;
use redoubt_env::blocking::lock;
use redoubt_shards::SlotRecord;
use redoubt_types::RegionRole::{Fenced, Joining, Mirror, Source};
use redoubt_types::{ClusterId, Offset, RegionState, ReplId};
use std::time::Duration;

/// A switch stops the writes until the mirror has caught up, so it begins only below this lag.
const SWITCH_LAG_MAX: Duration = Duration::from_secs(1);
const REACH_REMOTE: &str = "Give every journal node the other region's nodes in `--remote-endpoints`, and with TLS a `--remote-cert` from \
                            `redoubt certs --mirror`";
const RECOVERED: &str = "the source was recovered, and still answers. Run `redoubt mirror remove` there. Then add a new mirror, or repeat this \
                         command to replace that source";
const SHARED_MASTER_NAME: &str = "the former source keeps serving, and both regions' Sentinels use one name for the master. That source's clients \
                                  know this region's Sentinels, so they could write here. Restart this region's proxies with another \
                                  --sentinel-master, or stop the former source's proxies";
const LEADERS_CUT_OFF: &str = "the source still answers, but this region's leader can't reach the source's leader. Repair the link between \
                               those nodes, or stop the source's nodes";
const DIVERGED: &str = "the source lacks writes that the mirror has, for example because its disks came back from a snapshot. `redoubt \
                        health` names the steps";

/// The other journal's answer during the check of a promotion.
pub(super) enum Answer {
    /// Its leader has answered this node.
    Direct {
        state: RegionState,
        has_diverged: bool,
    },
    /// Only one of its followers has answered, or only another node of this region has got an answer.
    Indirect(RegionState),
    Silent,
}

/// Returns the change to commit, or else requests a switch. The error says why the request is refused.
pub(crate) async fn prepare(
    open: &OpenCopy,
    remote: &Remote,
    action: RegionAction,
    (revision, only_check): (u64, bool),
) -> Result<Option<RegionChange>, String> {
    let copy = &open.copy;
    let (own_id, partner) = (copy.consensus.cluster(), copy.state().admission.region().partner);
    let (other, settings_after) = match (action, partner) {
        (RegionAction::BecomeMirrorOf(other) | RegionAction::AddMirror(other), None) => {
            (other, Some(u64::MAX))
        }
        (RegionAction::BecomeMirrorOf(_) | RegionAction::AddMirror(_), Some(partner)) => {
            return Err(format!(
                "the journal is already paired with cluster {partner}. `redoubt mirror remove` at its source ends that pair. If that source is deleted, delete its mirror too"
            ));
        }
        (_, None) => return Err("the journal has no mirror: see `redoubt mirror add`".to_owned()),
        (RegionAction::RemoveMirror, _) => return remove(&copy.state().admission).map(Some),
        (_, Some(partner)) => (partner, None),
    };
    if own_id.is_some_and(|own| own.is_same_journal(other)) {
        return Err("a journal can't be its own mirror: name the nodes of another region".to_owned());
    }
    if action == RegionAction::Promote {
        return prepare_promotion(open, remote, other, revision).await;
    }
    let client = remote.client(copy, other);
    let mut reading = read(&client, own_id, settings_after).await;
    if let (RegionAction::Switch | RegionAction::SwitchToNewerServer, Ok(reading)) = (action, &mut reading)
        && reading.cells.is_none()
    {
        reading.cells = Some(cells::of_earlier_release(&client).await);
    }
    let own = copy.state().admission.clone();
    if own.region().revision != revision {
        return Ok(None);
    }
    let reading = reading.map_err(|why| match partner {
        Some(_) => format!("the other region does not answer: {why}"),
        None => format!(
            "node {} can't read the other region: {why}. {REACH_REMOTE}",
            copy.config().name
        ),
    })?;
    check_shard(&copy.state().shard, action)?;
    if let Some(cell) = open.cells.without_regions(copy.env().now()) {
        return Err(format!(
            "cell {cell} runs a release without mirrors: upgrade it first, with its replay"
        ));
    }
    match action {
        RegionAction::BecomeMirrorOf(source) => become_mirror(&own, source, &reading).map(Some),
        RegionAction::AddMirror(mirror) => add_mirror(&own, mirror, &reading, only_check).map(Some),
        RegionAction::RejoinAt(fork) => rejoin(&own, fork, &reading).map(Some),
        _ => {
            check_switch(&own, &reading)?;
            if let Some(server) = reading
                .state
                .newer_server
                .as_ref()
                .filter(|_| action == RegionAction::Switch)
            {
                return Err(format!(
                    "a cell of the mirror has a newer server ({server}), so this region's master could not take over again. Upgrade this \
                     region's servers first, or use --accept-newer-server"
                ));
            }
            cells::check_switch(&own, &open.cells.for_regions(copy.env().now()), &reading)?;
            if !only_check {
                switch::request(open);
            }
            Ok(None)
        }
    }
}

/// Asks the source's leader, its other nodes, and this node's peers. One recent answer counts against the promotion (R13).
async fn prepare_promotion(
    open: &OpenCopy,
    remote: &Remote,
    source: ClusterId,
    revision: u64,
) -> Result<Option<RegionChange>, String> {
    let (copy, client) = (&open.copy, remote.client(&open.copy, source));
    let of_leader = read(&client, copy.consensus.cluster(), None);
    let (of_leader, of_any_node) = tokio::join!(biased; of_leader, remote.ask_any_node(copy));
    let is_recovered = of_any_node
        .as_ref()
        .is_some_and(|(id, state)| leading_rank(state).is_some() && !id.is_same_journal(source));
    let has_diverged = lock(&copy.consensus.link)
        .last
        .as_ref()
        .is_some_and(|it| it.has_diverged);
    let answer = match (of_leader, of_any_node) {
        (Ok(Reading { state, .. }), _) => Answer::Direct { state, has_diverged },
        (Err(_), Some((id, state))) if id.is_same_journal(source) => Answer::Indirect(state),
        _ => peers::recent_answer(copy)
            .await
            .map_or(Answer::Silent, Answer::Indirect),
    };
    let own = copy.state().admission.clone();
    if own.region().revision != revision {
        return Ok(None);
    }
    if is_recovered && own.region().role != Source {
        return Err(RECOVERED.to_owned());
    }
    let names = open.cells.master_name_crcs(copy.env().now());
    let replid = ReplId::from_random(copy.env().random_bytes());
    check_promotion(&own, &answer, &names)?;
    Ok(Some(RegionChange::Force(replid)))
}

fn check_shard(record: &SlotRecord, action: RegionAction) -> Result<(), &'static str> {
    match action {
        RegionAction::BecomeMirrorOf(_) if record.generation > 0 => Err(
            "the journal is a shard already. `redoubt mirror add` must create it, so run `redoubt shards remove` or `delete` with the \
             mirror's --endpoints. Repeat this command, and then restart that shard's proxies and replays",
        ),
        RegionAction::AddMirror(_) | RegionAction::Switch | RegionAction::SwitchToNewerServer
            if record.is_loading =>
        {
            Err("the shard's restore, adoption or promotion has not finished: repeat that command")
        }
        RegionAction::Switch | RegionAction::SwitchToNewerServer if record.is_moving() => {
            Err("the shard is moving slots: wait until `redoubt shards list` shows no move")
        }
        _ => Ok(()),
    }
}

fn become_mirror(own: &Admission, partner: ClusterId, source: &Reading) -> Result<RegionChange, String> {
    if !own.can_become_mirror() {
        return Err("the journal has data, or a cell has served it. Only a new journal can become a mirror: create it again, and start \
                    its proxies after this command"
            .to_owned());
    }
    match source.state.role {
        Source => Ok(RegionChange::Pair {
            partner,
            source_rank: Some(source.state.rank),
        }),
        role => Err(format!("the other journal is no source: its role is {role}")),
    }
}

/// The command checks the source before it changes the mirror.
fn add_mirror(
    own: &Admission,
    partner: ClusterId,
    mirror: &Reading,
    only_check: bool,
) -> Result<RegionChange, String> {
    let follows = mirror.state.partner.is_some()
        && !mirror.state.role.leads()
        && mirror.state.rank <= own.region().rank;
    match follows || only_check {
        _ if mirror.is_beyond(own) => Err(
            "the other journal has writes that this one lacks. Only a new journal can become a mirror"
                .to_owned(),
        ),
        true => Ok(RegionChange::Pair {
            partner,
            source_rank: None,
        }),
        false => Err(
            "the other journal has had writes of its own. Only a new journal can become a mirror".to_owned(),
        ),
    }
}

fn remove(own: &Admission) -> Result<RegionChange, String> {
    match own.region().role {
        role if role == Source || own.awaits_first_base() => Ok(RegionChange::Unpair),
        role => Err(format!(
            "this journal's role is {role}, and its cells must not begin to serve by accident. Run the command with the source's --endpoints"
        )),
    }
}

pub(super) fn check_switch(own: &Admission, mirror: &Reading) -> Result<(), String> {
    let (record, state) = (own.region(), &mirror.state);
    let why = match state.lag {
        _ if record.role != Source => "this journal is not the source",
        _ if state.partner.is_none() => "the other journal has left the pair",
        _ if state.role == Fenced => "the other region is fenced: run `redoubt mirror rejoin` there",
        _ if mirror.is_beyond(own) => DIVERGED,
        _ if (state.role, state.rank) != (Mirror, record.rank) => {
            "the other region does not copy this journal yet"
        }
        None => "the mirror has not caught up yet",
        Some(lag) if lag > SWITCH_LAG_MAX => {
            return Err(format!(
                "the mirror lags by {lag:.1?}, and writes would stop that long. Wait until it has caught up"
            ));
        }
        Some(_) => return Ok(()),
    };
    Err(why.to_owned())
}

pub(super) fn check_promotion(
    own: &Admission,
    source: &Answer,
    master_name_crcs: &[u32],
) -> Result<(), &'static str> {
    let record = own.region();
    let leads = |state| leading_rank(state) >= Some(record.rank);
    // A source that has left the pair is never fenced.
    let may_share_clients = |state: &RegionState| state.partner.is_none() && !master_name_crcs.is_empty();
    let shares_name = |state: &RegionState| {
        state
            .master_name_crcs
            .iter()
            .any(|crc| master_name_crcs.contains(crc))
    };
    Err(match source {
        _ if record.role == Source => "this journal is the source already",
        _ if own.awaits_first_base() => {
            "this mirror has not received the source's dataset, so it has nothing to serve"
        }
        // Only the source's leader knows the names.
        Answer::Indirect(state) if leads(state) || may_share_clients(state) => LEADERS_CUT_OFF,
        Answer::Direct { state, .. } if may_share_clients(state) && shares_name(state) => SHARED_MASTER_NAME,
        Answer::Direct { state, has_diverged } if leads(state) => match record.role {
            Fenced | Joining => {
                "the source still answers. Run `redoubt mirror rejoin` here, and then `redoubt mirror switch` there"
            }
            _ if *has_diverged => {
                "the source still answers, but it lacks writes that this mirror has. Stop the source's nodes first"
            }
            _ => {
                "the source still answers. Run `redoubt mirror switch` with its --endpoints, which loses nothing"
            }
        },
        _ => return Ok(()),
    })
}

fn rejoin(own: &Admission, fork: Offset, source: &Reading) -> Result<RegionChange, String> {
    let record = own.region();
    let why = match record.role {
        Fenced if source.leading_rank() != Some(record.rank) => {
            "the other journal is not this journal's source"
        }
        Fenced if source.shared_end(own) < Some(fork) => "the source lacks more writes than were saved",
        Fenced => return Ok(RegionChange::Rejoin),
        _ => "this journal is not fenced",
    };
    Err(why.to_owned())
}
