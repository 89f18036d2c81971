//! Checks an administrator's request against this journal, and against a new reading of the other one.

use super::remote::{Remote, on_heap, read};
use super::{cells, fork, peers, split, status, switch};
use crate::admission::{Admission, RegionChange};
use crate::open_copy::OpenCopy;
use crate::region_link::{Reading, leading_rank};
use redoubt_client::RegionAction;
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_resp::compatibility::misread_values;
use redoubt_shards::SlotRecord;
use redoubt_types::RegionRole::{Fenced, Joining, Mirror, Source};
use redoubt_types::{ClusterId, RegionState, ReplId};
use std::time::Duration;

/// A switch stops the writes until the mirror has caught up, so it begins only below this lag.
const SWITCH_LAG_MAX: Duration = Duration::from_secs(1);
/// How long a request waits for a new leader, which knows its cells after 3 s.
const NAMES_WAIT: Duration = Duration::from_secs(4);
const NAMES_ASK_EVERY: Duration = Duration::from_millis(250);
const REACH_REMOTE: &str = "Give every journal node the other region's nodes in `--remote-endpoints`, and with TLS a `--remote-cert` from \
                            `redoubt certs --mirror`";
const RECOVERED: &str = "the source was recovered, and still answers. To keep it, run `redoubt mirror rejoin --save FILE --give-up` here. \
                         To replace it, run `redoubt mirror remove` there, and repeat this command";
const NEW_LEADER: &str =
    "a leader is new, and does not know the names of its Sentinels yet. Repeat this command";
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

/// Returns the changes to commit in that order, or else requests a switch. The error says why the request is refused.
pub(crate) async fn prepare(
    open: &OpenCopy,
    remote: &Remote,
    action: RegionAction,
    (revision, only_check): (u64, bool),
) -> Result<Vec<RegionChange>, String> {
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
        (RegionAction::GiveUp, _) => return split::prepare_give_up(copy, remote).await,
        (RegionAction::KeepBoth, _) => return prepare_keep_both(open, remote).await,
        (_, None) => return Err("the journal has no mirror: see `redoubt mirror add`".to_owned()),
        (RegionAction::RemoveMirror, _) => return split::prepare_removal(copy, remote).await,
        (_, Some(partner)) => (partner, None),
    };
    if own_id.is_some_and(|own| own.is_same_journal(other)) {
        return Err("a journal can't be its own mirror: name the nodes of another region".to_owned());
    }
    if action == RegionAction::Promote {
        return prepare_promotion(open, remote, other, revision).await;
    }
    let client = remote.client(copy, other);
    let reading = read(&client, own_id, settings_after).await;
    let own = copy.state().admission.clone();
    if own.region().revision != revision {
        return Ok(Vec::new());
    }
    let reading = reading.map_err(|why| match partner {
        Some(_) => format!("the other region does not answer: {why}"),
        None => format!(
            "node {} can't read the other region: {why}. {REACH_REMOTE}",
            copy.config().name
        ),
    })?;
    check_shard(&copy.state().shard, action)?;
    match action {
        RegionAction::BecomeMirrorOf(source) => become_mirror(&own, source, &reading).map(|it| vec![it]),
        RegionAction::AddMirror(mirror) => add_mirror(&own, mirror, &reading, only_check).map(|it| vec![it]),
        RegionAction::RejoinAt(saved_from) => {
            check_rejoin(&own, &reading)?;
            match fork::find(copy, remote, &own, &reading).await? < saved_from {
                true => Err("the source lacks more writes than were saved".to_owned()),
                false => Ok(vec![RegionChange::Rejoin]),
            }
        }
        _ => {
            check_switch(&own, &reading)?;
            if let Some(server) = reading
                .state
                .newer_server
                .as_ref()
                .filter(|_| action == RegionAction::Switch)
            {
                let fault = own
                    .session()
                    .and_then(|last| misread_values(&last.server, server));
                return Err(format!(
                    "a cell of the mirror has a newer server ({server}), so this region's master could not take over again. {}Upgrade \
                     this region's servers first, or use --accept-newer-server",
                    fault.map(|fault| format!("{fault}. ")).unwrap_or_default()
                ));
            }
            // This call also forgets the reports of an earlier term, so it comes first.
            let is_new_leader = open.is_new_leader();
            let source = open.cells.for_regions(copy.env().now());
            cells::check_switch(&own, &source, is_new_leader, &reading)?;
            if !only_check {
                switch::request(open);
            }
            Ok(Vec::new())
        }
    }
}

/// Asks the source's leader, its other nodes, and this node's peers. One recent answer counts against the promotion (R13). Also returns
/// whether a recovered source answers.
async fn ask_source(open: &OpenCopy, remote: &Remote, source: ClusterId) -> (Answer, bool) {
    let (copy, client) = (&open.copy, remote.client(&open.copy, source));
    let of_leader = read(&client, copy.consensus.cluster(), None);
    let (of_leader, of_any_node) = tokio::join!(biased; of_leader, on_heap(|| remote.ask_any_node(copy)));
    let is_recovered = of_any_node
        .as_ref()
        .is_some_and(|(id, state)| leading_rank(state).is_some() && !id.is_same_journal(source));
    let has_other_id = of_any_node
        .as_ref()
        .is_some_and(|(id, _)| !id.is_same_journal(source));
    let has_diverged = lock(&copy.consensus.link)
        .last
        .as_ref()
        .is_some_and(|it| it.has_diverged);
    let answer = match (of_leader, of_any_node) {
        (Ok(Reading { state, .. }), _) => Answer::Direct { state, has_diverged },
        _ if planted::on("r13_only_the_leaders_talk") => Answer::Silent,
        (Err(_), Some((id, state))) if id.is_same_journal(source) => Answer::Indirect(state),
        _ => peers::recent_answer(copy)
            .await
            .map_or(Answer::Silent, Answer::Indirect),
    };
    // A recovered source that has ended the pair may still share the Sentinels' name.
    if matches!(answer, Answer::Silent)
        && has_other_id
        && let Ok(Reading { state, .. }) = split::read_relative(copy, remote).await
    {
        return (Answer::Direct { state, has_diverged }, is_recovered);
    }
    (answer, is_recovered)
}

async fn prepare_promotion(
    open: &OpenCopy,
    remote: &Remote,
    source: ClusterId,
    revision: u64,
) -> Result<Vec<RegionChange>, String> {
    let (copy, env) = (&open.copy, open.copy.env());
    let until = env.now().plus(NAMES_WAIT);
    loop {
        let (answer, is_recovered) = on_heap(|| ask_source(open, remote, source)).await;
        let (state, own) = (status::of(open).own, copy.state().admission.clone());
        if own.region().revision != revision {
            return Ok(Vec::new());
        }
        if is_recovered && own.region().role != Source {
            return Err(RECOVERED.to_owned());
        }
        check_promotion(&own, &answer, &state.master_name_crcs)?;
        let (is_removed, knows_names) = match &answer {
            Answer::Direct { state: other, .. } => (has_left(other), knows_names(&state, other)),
            Answer::Indirect(other) => (has_left(other), !state.is_new_leader),
            Answer::Silent => (false, false),
        };
        if !is_removed || knows_names {
            // Only an administrator who could see the removal wants two independent journals (R15).
            let note = RegionChange::Remember((!is_removed).then_some(source));
            return Ok(vec![
                note,
                RegionChange::Force(ReplId::from_random(env.random_bytes())),
            ]);
        } else if env.now() >= until {
            return Err(NEW_LEADER.to_owned());
        }
        env.sleep(NAMES_ASK_EVERY).await;
    }
}

async fn prepare_keep_both(open: &OpenCopy, remote: &Remote) -> Result<Vec<RegionChange>, String> {
    let env = open.copy.env();
    let until = env.now().plus(NAMES_WAIT);
    loop {
        let other = split::read_relative(&open.copy, remote).await?;
        match keep_both(&status::of(open).own, &other.state) {
            Err(NEW_LEADER) if env.now() < until => env.sleep(NAMES_ASK_EVERY).await,
            result => return result.map_err(str::to_owned),
        }
    }
}

pub(super) fn keep_both(own: &RegionState, other: &RegionState) -> Result<Vec<RegionChange>, &'static str> {
    if (own.role, other.role) != (Source, Source) {
        Err("only one region takes writes, so --keep-both does not apply: see `redoubt health`")
    } else if shares_name(other, &own.master_name_crcs) {
        Err(
            "both regions' Sentinels use one name for the master, so the clients of one region could write to the other. Restart one \
             region's proxies with another --sentinel-master",
        )
    } else if !knows_names(own, other) {
        Err(NEW_LEADER)
    } else {
        let unpair = own.partner.map(|_| RegionChange::Unpair);
        Ok([RegionChange::Remember(None)].into_iter().chain(unpair).collect())
    }
}

/// Whether the other journal is a source that has left the pair.
fn has_left(other: &RegionState) -> bool {
    other.role == Source && other.partner.is_none()
}

fn shares_name(other: &RegionState, master_name_crcs: &[u32]) -> bool {
    other
        .master_name_crcs
        .iter()
        .any(|crc| master_name_crcs.contains(crc))
}

/// Whether the leaders know enough to compare their Sentinels' names. That is so if one region has no Sentinel, or no leader is new.
fn knows_names(own: &RegionState, other: &RegionState) -> bool {
    let has_none = |state: &RegionState| !state.is_new_leader && state.master_name_crcs.is_empty();
    has_none(own) || has_none(other) || !(own.is_new_leader || other.is_new_leader)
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
pub(super) fn add_mirror(
    own: &Admission,
    partner: ClusterId,
    mirror: &Reading,
    only_check: bool,
) -> Result<RegionChange, String> {
    let (state, rank) = (&mirror.state, own.region().rank);
    // A journal that has yielded follows this one as soon as they are paired (R16).
    let follows = state.partner.is_some() && state.role != Source && state.rank <= rank;
    let is_source = state.role == Source && (state.partner.is_some() || mirror.has_origin_of(own));
    match follows || only_check {
        _ if mirror.is_beyond(own) => Err(
            "the other journal has writes that this one lacks. Run `redoubt mirror rejoin --save FILE --give-up` there first"
                .to_owned(),
        ),
        _ if is_source => Err(
            "the other journal takes writes too. Run `redoubt mirror rejoin --save FILE --give-up` there first".to_owned(),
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
    let may_share_clients = |state: &RegionState| has_left(state) && !master_name_crcs.is_empty();
    Err(match source {
        _ if record.role == Source => "this journal is the source already",
        _ if own.awaits_first_base() => {
            "this mirror has not received the source's dataset, so it has nothing to serve"
        }
        // Only the source's leader knows the names.
        Answer::Indirect(state) if leads(state) || may_share_clients(state) => LEADERS_CUT_OFF,
        Answer::Direct { state, .. } if may_share_clients(state) && shares_name(state, master_name_crcs) => {
            SHARED_MASTER_NAME
        }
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

/// The source may have ended the pair. The journal then stays joining until that source adds it again.
pub(super) fn check_rejoin(own: &Admission, source: &Reading) -> Result<(), &'static str> {
    match own.region().role {
        Fenced if source.leads_at(own.region().rank) => Ok(()),
        Fenced => Err("the other journal is not this journal's source: see `redoubt health`"),
        _ => Err("this journal is not fenced"),
    }
}
