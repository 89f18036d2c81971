//! Tests the takeover with tables: an event on the left, and the expected action on the right.

mod adoption;
mod diverged_bytes;
mod hazards;
mod promotion_pause;
mod read_replica;

use super::*;
use crate::cell::compatibility::Settings;
use redoubt_client::{Position, Session as SessionRecord};
use redoubt_resp::info::{Flavor, ReplicationInfo, Role, ServerInfo};
use redoubt_types::{BootTime, Chain, Db, Lineage, LineageStep, Offset, WallTime};

const REPLAY: &str = "127.0.0.1:7301";

fn id(n: u8) -> ReplId {
    ReplId::from_random([n; 20])
}

fn run_id(n: u8) -> RunId {
    RunId::from_random([n; 20])
}

fn epoch(n: u64) -> Epoch {
    Epoch::new(n).unwrap()
}

/// Returns the state of a server that replicates from the replay. `run` determines the server's run_id. The server has received the stream
/// up to `offset`, under the replid `fed`.
fn replica(run: u8, fed: u8, offset: u64) -> ServerState {
    ServerState {
        server: ServerInfo {
            run_id: run_id(run),
            version: (7, 0, 15),
            flavor: Flavor::Redis,
            loading: false,
            tcp_port: Some(7201),
            unexpected_error_replies: Some(0),
            process_id: Some(1),
        },
        replication: ReplicationInfo {
            role: Role::Replica,
            replid: id(fed),
            replid2: None,
            offset: Offset::new(offset),
            second_offset: None,
            link_up: true,
            slave_repl_offset: Some(Offset::new(offset)),
            backlog_size: 1 << 28,
            backlog_histlen: offset.min(40),
            backlog_first_byte_offset: 1,
            master_host: Some("127.0.0.1".to_owned()),
            master_port: Some(7301),
            sync_in_progress: false,
            connected_slaves: 0,
        },
        settings: Settings {
            databases: 16,
            read_only: true,
            ignores_maxmemory: true,
            modules: Vec::new(),
        },
    }
}

/// Returns the state of a master that writes under `replid`. `run` determines its run_id. `second` holds its previous replid, and the
/// offset at which it was promoted.
fn master(run: u8, replid: u8, second: Option<(u8, u64)>, offset: u64) -> ServerState {
    let mut state = replica(run, replid, offset);
    let r = &mut state.replication;
    r.role = Role::Master;
    (r.link_up, r.slave_repl_offset, r.master_host, r.master_port) = (false, None, None, None);
    r.replid2 = second.map(|(n, _)| id(n));
    r.second_offset = second.map(|(_, end)| Offset::new(end));
    state
}

fn inspected(state: ServerState) -> Event {
    Event::Looked(Box::new(state))
}

/// Returns a lineage of replids with their starting offsets. The n-th step belongs to epoch n.
fn lineage(steps: &[(u8, u64)]) -> Lineage {
    let steps: Vec<_> = (0u64..)
        .zip(steps)
        .map(|(n, (r, from))| LineageStep {
            replid: id(*r),
            from: Offset::new(*from),
            epoch: Epoch::new(n),
        })
        .collect();
    Lineage::from_steps(&steps).unwrap()
}

/// Returns the session record of epoch `e` for process `run`.
fn record(e: u64, run: u8, at: u64) -> Option<SessionRecord> {
    Some(SessionRecord {
        epoch: epoch(e),
        run_id: run_id(run),
        at: Offset::new(at),
        server: "redis 7.0.15".into(),
    })
}

fn last_writer(session: Option<SessionRecord>, steps: &[(u8, u64)], tail: u64) -> LastWriter {
    LastWriter {
        session,
        lineage: lineage(steps),
        tail: Offset::new(tail),
    }
}

/// Returns the state of a journal whose tail is at offset 500. The server process `run` served epoch 1, under replid 2.
fn served_by(run: u8) -> LastWriter {
    last_writer(record(1, run, 0), &[(1, 0), (2, 0)], 500)
}

fn promoted(state: ServerState) -> Event {
    Event::Promoted(Box::new(state))
}

fn lease_held(ms: u64, holder: &str) -> Event {
    Event::LeaseHeld(Duration::from_millis(ms), holder.into())
}

fn described(last_writer: LastWriter) -> Event {
    Event::Described(Box::new(last_writer))
}

fn granted(e: u64, last_writer: LastWriter) -> Event {
    Event::Granted(Box::new(Grant {
        epoch: epoch(e),
        position: Position {
            tail: last_writer.tail,
            tail_chain: Chain::EMPTY,
            pending_end: last_writer.tail,
            pending_chain: Chain::EMPTY,
            groups: 0,
            db: Db::default(),
        },
        lineage: last_writer.lineage,
        session: last_writer.session,
        previous_wall: WallTime::default(),
        previous_lease: Duration::ZERO,
        sent_at: BootTime::default(),
    }))
}

fn ended(reason: EndReason) -> Event {
    Event::Ended {
        reason,
        served: Duration::from_secs(60),
    }
}

/// Describes an action in a few words.
fn summarize(action: &Action) -> String {
    let short = |id: &ReplId| u8::from_str_radix(&id.as_str()[..2], 16).unwrap();
    match action {
        Action::Look => "look".into(),
        Action::Describe => "describe".into(),
        Action::Prepare(_) => "prepare".into(),
        Action::Acquire => "acquire".into(),
        Action::RecordSession(s) => format!("record session {} at {}", s.epoch, s.at),
        Action::Promote(p) => format!("promote {} at {}", short(&p.replid), p.at),
        Action::Capture(a) => format!("capture {} at {} overlap {}", short(&a.under), a.at, a.overlap),
        Action::RecordLineage(l) => format!("record lineage {} from {}", short(&l.replid), l.from),
        Action::Serve(s) => format!("serve {} under {}", s.grant.epoch, short(&s.replid)),
        Action::Demote(_) => "demote".into(),
        Action::Release(e) => format!("release {e}"),
        Action::Wait { refused: true, .. } => "refused".into(),
        Action::Wait { pause, .. } if pause.is_zero() => "begin again".into(),
        Action::Wait { .. } => "wait".into(),
    }
}

impl Takeover {
    /// Feeds each event of `table` to the takeover, and checks the resulting action. The clock does not advance. Each row that expects
    /// "wait" or "begin again" needs a `Done` row after it.
    fn play(&mut self, table: &[(Event, &str)]) {
        let wall = WallTime::from_ms(1_000_000);
        for (n, (event, want)) in table.iter().enumerate() {
            let shown = format!("{event:?}");
            let action = self.step(event.clone(), Moment { wall, ..second(0) });
            assert_eq!(summarize(&action), *want, "line {n}: {shown:.300} -> {action}");
        }
    }
}

/// Returns the moment `s` seconds after the boot.
fn second(s: u64) -> Moment {
    let (now, wall) = (BootTime::new(Duration::from_secs(s)), WallTime::default());
    Moment { now, wall }
}

/// Returns the reason that a refusal gives. Panics if `action` is not a refusal.
fn refusal(action: Action) -> String {
    match action {
        Action::Wait { why, refused, .. } if refused => why,
        _ => panic!("{action}"),
    }
}

fn core() -> Takeover {
    Takeover::new(REPLAY.to_owned())
}

/// Returns the table for the takeover of an empty journal. In its last row, the proxy starts to serve epoch 1 under replid 2.
fn first_start() -> Vec<(Event, &'static str)> {
    let empty = || last_writer(None, &[(1, 0)], 0);
    vec![
        (Event::Started, "look"),
        (inspected(replica(50, 1, 0)), "acquire"),
        (granted(1, empty()), "look"),
        (inspected(replica(50, 1, 0)), "prepare"),
        (Event::Done, "record session 1 at 0"),
        (Event::Done, "promote 1 at 0"),
        (
            promoted(master(50, 2, Some((1, 0)), 0)),
            "capture 1 at 0 overlap 0",
        ),
        (Event::Captured(id(2)), "record lineage 2 from 0"),
        (Event::Done, "serve 1 under 2"),
    ]
}

#[test]
fn the_first_start_of_an_empty_cluster_takes_every_step() {
    core().play(&first_start());
}

#[test]
fn a_killed_master_comes_back_as_a_replica_and_is_fed_to_the_tail() {
    let mut core = core();
    core.play(&first_start());
    let mut unlinked = replica(51, 2, 100);
    unlinked.replication.link_up = false;
    core.play(&[
        (ended(EndReason::ServerChanged("run_id".into())), "begin again"),
        (Event::Done, "look"),
        (Event::Failed("connection refused".into()), "wait"),
        (Event::Done, "look"),
        (inspected(unlinked), "wait"),
        (Event::Done, "look"),
        (inspected(replica(51, 2, 100)), "acquire"),
        (granted(2, served_by(50)), "look"),
        (inspected(replica(51, 2, 400)), "prepare"),
        (Event::Done, "wait"),
        (Event::Done, "look"),
        (inspected(replica(51, 2, 499)), "wait"),
        (Event::Done, "look"),
        (inspected(replica(51, 2, 500)), "record session 2 at 500"),
        (Event::Done, "promote 2 at 500"),
        (
            promoted(master(51, 3, Some((2, 500)), 500)),
            "capture 2 at 500 overlap 40",
        ),
        (Event::Captured(id(3)), "record lineage 3 from 500"),
        (Event::Done, "serve 2 under 3"),
    ]);
}

#[test]
fn a_restarted_proxy_resumes_its_live_master() {
    core().play(&[
        (Event::Started, "look"),
        (inspected(master(50, 2, Some((1, 0)), 520)), "describe"),
        (described(served_by(50)), "acquire"),
        (lease_held(2500, "cell-1"), "wait"),
        (Event::Done, "look"),
        (inspected(master(50, 2, Some((1, 0)), 530)), "describe"),
        (described(served_by(50)), "acquire"),
        (granted(2, served_by(50)), "look"),
        // The 40 bytes of backlog reach back to offset 490, which is 10 bytes before the tail.
        (
            inspected(master(50, 2, Some((1, 0)), 530)),
            "capture 2 at 500 overlap 10",
        ),
        (Event::Captured(id(2)), "record session 2 at 500"),
        (Event::Done, "serve 2 under 2"),
    ]);
}

#[test]
fn a_proxy_killed_before_the_lineage_record_resumes_by_the_second_replid() {
    let now = || last_writer(record(1, 50, 500), &[(1, 0), (2, 0)], 500);
    core().play(&[
        (Event::Started, "look"),
        (inspected(master(50, 3, Some((2, 500)), 514)), "describe"),
        (described(now()), "acquire"),
        (granted(2, now()), "look"),
        (
            inspected(master(50, 3, Some((2, 500)), 514)),
            "capture 2 at 500 overlap 26",
        ),
        (Event::Captured(id(3)), "record session 2 at 500"),
        (Event::Done, "record lineage 3 from 500"),
        (Event::Done, "serve 2 under 3"),
    ]);
}

#[test]
fn resuming_is_decided_by_the_grants_own_record() {
    // Another cell took over after this proxy read the journal's description, and before this proxy got the lease. So the session record in
    // the grant names the other cell's server.
    let before = served_by(50);
    let after = last_writer(record(2, 60, 500), &[(1, 0), (2, 0), (9, 500)], 700);
    core().play(&[
        (Event::Started, "look"),
        (inspected(master(50, 2, Some((1, 0)), 520)), "describe"),
        (described(before), "acquire"),
        (granted(3, after), "look"),
        (inspected(master(50, 2, Some((1, 0)), 520)), "demote"),
        (Event::Done, "look"),
    ]);
}

#[test]
fn a_master_that_refuses_capture_is_demoted() {
    let live = || inspected(master(50, 2, Some((1, 0)), 600));
    let mut core = core();
    core.play(&[
        (Event::Started, "look"),
        (live(), "describe"),
        (described(served_by(50)), "acquire"),
        (granted(2, served_by(50)), "look"),
        (live(), "capture 2 at 500 overlap 0"),
        (Event::CaptureRefused("+FULLRESYNC".into()), "begin again"),
        (Event::Done, "look"),
        (live(), "describe"),
        (described(served_by(50)), "demote"),
        (Event::Done, "look"),
        (inspected(replica(50, 2, 500)), "acquire"),
        (granted(3, served_by(50)), "look"),
        (inspected(replica(50, 2, 500)), "prepare"),
        (Event::Done, "record session 3 at 500"),
    ]);
}

#[test]
fn a_master_is_demoted_after_capture_is_lost() {
    let mut core = core();
    core.play(&first_start());
    core.play(&[
        (
            ended(EndReason::CaptureLost("backlog overrun".into())),
            "begin again",
        ),
        (Event::Done, "look"),
        (inspected(master(50, 2, Some((1, 0)), 9000)), "describe"),
        (described(served_by(50)), "demote"),
    ]);
}

#[test]
fn a_stale_or_diverged_master_that_the_lineage_knows_is_demoted() {
    let now = || last_writer(record(2, 60, 500), &[(1, 0), (2, 0), (3, 500)], 700);
    for (case, state) in [
        ("the old master, alive", master(50, 2, Some((1, 0)), 650)),
        (
            "the old master, restarted from its RDB",
            master(51, 77, Some((2, 650)), 650),
        ),
        ("promoted by somebody else", master(50, 88, Some((3, 600)), 900)),
        (
            "our server, promoted by somebody else past the tail",
            master(60, 88, Some((3, 650)), 900),
        ),
    ] {
        let mut core = core();
        core.play(&[(Event::Started, "look"), (inspected(state), "describe")]);
        let action = core.step(described(now()), second(0));
        assert_eq!(summarize(&action), "demote", "{case}");
    }
}

#[test]
fn a_foreign_master_is_left_as_it_is() {
    let mut core = core();
    core.play(&[
        (Event::Started, "look"),
        (inspected(master(70, 90, None, 12345)), "describe"),
        (described(served_by(50)), "refused"),
        (Event::Done, "look"),
        // The session record names this server's run_id. It is still refused, because the lineage has neither of its replids.
        (inspected(master(50, 90, Some((91, 10)), 12345)), "describe"),
        (described(served_by(50)), "refused"),
        (Event::Done, "look"),
        (inspected(master(70, 90, None, 12345)), "describe"),
    ]);
    let action = core.step(described(served_by(50)), second(0));
    let why = refusal(action);
    assert!(why.contains("--replicaof 127.0.0.1 7301"), "{why}");
}

#[test]
fn another_masters_replica_is_demoted_only_if_its_history_is_known() {
    let replica_of_other_master = |fed| {
        let mut state = replica(50, fed, 300);
        state.replication.master_port = Some(6379);
        state
    };
    core().play(&[
        (Event::Started, "look"),
        (inspected(replica_of_other_master(90)), "describe"),
        (described(served_by(50)), "refused"),
        (Event::Done, "look"),
        (inspected(replica_of_other_master(2)), "describe"),
        (described(served_by(50)), "demote"),
    ]);
}

#[test]
fn a_server_older_than_7_0_is_refused_with_the_reason() {
    let mut old = replica(50, 1, 0);
    old.server.version = (6, 2, 14);
    let mut core = core();
    core.step(Event::Started, second(0));
    let action = core.step(inspected(old), second(0));
    let why = refusal(action);
    assert!(why.contains("6.2.14") && why.contains("relative TTLs"), "{why}");
}

#[test]
fn being_fenced_midway_restarts_the_takeover() {
    let whole = first_start();
    for upto in 3..=whole.len() - 1 {
        let mut core = core();
        core.play(&whole[..upto]);
        assert!(core.holds_epoch(), "after {upto} lines");
        core.play(&[
            (Event::Fenced("epoch 2 exists".into()), "wait"),
            (Event::Done, "look"),
        ]);
        assert!(!core.holds_epoch());
    }
}

#[test]
fn a_record_that_may_have_been_lost_is_made_again() {
    let mut core = core();
    core.play(&first_start()[..5]);
    core.play(&[
        (Event::Failed("unavailable".into()), "record session 1 at 0"),
        (Event::Done, "promote 1 at 0"),
        (
            promoted(master(50, 2, Some((1, 0)), 0)),
            "capture 1 at 0 overlap 0",
        ),
        (Event::Captured(id(2)), "record lineage 2 from 0"),
        (Event::Failed("unavailable".into()), "record lineage 2 from 0"),
        (Event::Done, "serve 1 under 2"),
    ]);
}

#[test]
fn repeated_failures_lengthen_the_pause() {
    let mut core = core();
    let mut pauses = Vec::new();
    for _ in 0..9 {
        core.play(&[
            (Event::Started, "look"),
            (inspected(replica(50, 1, 0)), "acquire"),
        ]);
        core.step(granted(1, last_writer(None, &[(1, 0)], 0)), second(0));
        core.step(inspected(replica(50, 1, 0)), second(0));
        let Action::Wait { pause, .. } = core.step(Event::Failed("?".into()), second(0)) else {
            panic!()
        };
        pauses.push(pause.as_millis());
    }
    assert_eq!(pauses, [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
}

#[test]
fn a_server_follows_a_replay_at_an_ipv6_address() {
    let mut state = replica(50, 1, 0);
    state.replication.master_host = Some("::1".to_owned());
    for (replay, expected) in [("[::1]:7301", Action::Acquire), ("[::1]:7302", Action::Describe)] {
        let mut core = Takeover::new(replay.to_owned());
        core.step(Event::Started, second(0));
        assert_eq!(
            core.step(inspected(state.clone()), second(0)),
            expected,
            "{replay}"
        );
    }
}

#[test]
fn a_foreign_server_is_told_the_host_and_port_of_an_ipv6_replay() {
    let why = Takeover::new("[::1]:7301".to_owned()).foreign_server_reason(&master(50, 9, None, 100));
    assert!(why.contains("`--replicaof ::1 7301`"), "{why}");
}
