//! Runs the simulator on fixed seeds. A seed takes several seconds in this build, so a test that runs two seeds may take more than the usual
//! ten seconds.

#![allow(clippy::expect_used, reason = "a helper of tests")]

use std::process::Command;

/// Runs the simulator, asserts that it succeeds, and returns its output.
fn simulator(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_redoubt-simulator"))
        .args(args)
        .output();
    let output = output.expect("the simulator starts");
    let (stdout, stderr) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    assert!(output.status.success(), "{args:?}:\n{stdout}{stderr}");
    stdout.into_owned()
}

/// Returns the trace of a seed that passes, and asserts that the seed reaches `paths`.
fn assert_reaches(args: &[&str], paths: &[&str]) -> String {
    let trace = simulator(&[&["trace"], args].concat());
    let report = trace.lines().last().unwrap_or_default();
    for path in paths {
        assert!(report.contains(path), "{path}: {report}");
    }
    trace
}

#[test]
fn a_seed_gives_the_same_run_in_two_processes_and_at_two_log_levels() {
    let focus = "archiver,users,register,power-cut@leader,kill@proxy";
    let [brief, verbose] =
        ["redoubt=info", "debug"].map(|level| simulator(&["trace", "0", "--focus", focus, "--log", level]));
    assert!(
        brief.contains("FAULT") && brief.contains("serving epoch="),
        "{brief}"
    );
    assert!(verbose.contains("DEBUG"));
    // The verbose trace has more spans before each message, so compare the ends of the lines. The last line is the report.
    let mut verbose_lines = verbose.lines();
    for line in brief.lines() {
        let (time, end) = (
            line.get(..10).unwrap_or_default(),
            line.rsplit(' ').next().unwrap_or_default(),
        );
        assert!(
            verbose_lines.any(|other| other.starts_with(time) && other.ends_with(end)),
            "{line}"
        );
    }
}

#[test]
fn a_leader_that_no_cell_reaches_yields_and_the_cluster_settles() {
    let paths = [
        "a leader yields to a node that hears a cell",
        "a cluster works while its faults last",
    ];
    assert_reaches(&["0", "--focus", "lasting,cut-cells"], &paths);
}

#[test]
fn h36_a_write_that_fails_on_replicas_is_kept_without_an_administrator() {
    let paths = [
        "the verdict names a failed command",
        "a failed command is repaired automatically",
        "a repair keeps an unreplicated write",
    ];
    assert_reaches(&["0", "--focus", "failing-write@server"], &paths);
}

#[test]
fn h36_a_write_that_the_stream_lacks_is_kept_without_an_administrator() {
    let paths = [
        "a differing key is rewritten",
        "a repair keeps an unreplicated write",
    ];
    assert_reaches(&["0", "--focus", "unreplicated-write@server"], &paths);
}

#[test]
fn a_node_restarts_from_a_checkpoint_of_an_adopted_journal() {
    let paths = [
        "a server is adopted",
        "a node restarts from a checkpoint",
        "a cache gets an invalidation",
    ];
    assert_reaches(&["0", "--focus", "adoption,register,kill@leader"], &paths);
}

#[test]
fn h19_standbys_make_bases_but_none_with_their_damage() {
    let focus = "three-cells,stray-write@standby-server,stray-write@standby-server";
    let paths = [
        "a standby makes a base",
        "two standbys have the same damage",
        "a witness differs from the journal",
    ];
    assert_reaches(&["0", "--focus", focus], &paths);
}

#[test]
fn a_kill_causes_no_longer_outage_than_the_manual_says() {
    assert_reaches(&["0", "--focus", "one-fault,kill"], &["an outage is timed"]);
}

#[test]
fn a_planned_fault_and_the_last_event_answer_every_command() {
    let paths = [
        "a planned fault answers every command",
        "a serving proxy's stop answers every command",
        "a crash keeps the clients without a write",
    ];
    assert_reaches(&["0", "--focus", "hand-over@proxy"], &paths);
}

#[test]
fn clients_that_never_reconnect_outlast_a_handover() {
    assert_reaches(
        &["5", "--focus", "front,hand-over@proxy"],
        &["a handover keeps its clients"],
    );
}

#[test]
fn a_seed_with_operators_passes() {
    let output = simulator(&[
        "search",
        "--first",
        "0",
        "--seeds",
        "1",
        "--focus",
        "edit-declaration,kill,power-cut,add-member",
    ]);
    assert!(output.contains("\n1 seeds (0 failed)"), "{output}");
}

#[test]
fn a_switch_of_regions_loses_no_write() {
    let paths = [
        "a source yields",
        "a lag is checked",
        "a switch answers every command",
    ];
    assert_reaches(&["1", "--focus", "switch@leader"], &paths);
}

#[test]
fn a_promoted_dataset_has_each_slot_with_its_keys() {
    let paths = ["a slot moves in a region", "a region rejoins"];
    assert_reaches(&["0", "--focus", "shards,promote@leader"], &paths);
}

#[test]
fn a_rejoin_saves_the_writes_that_a_promotion_has_lost() {
    let paths = ["a region rejoins", "a rejoin saves unmirrored writes"];
    assert_reaches(&["0", "--focus", "promote@leader"], &paths);
}

#[test]
fn the_remedies_end_a_split_of_two_regions() {
    let focus = "cut-regions@leader,remove-mirror@leader,promote@leader";
    let paths = ["a region gives up its writes", "a lost write is in a saved file"];
    assert_reaches(&["0", "--focus", focus], &paths);
}

#[test]
fn the_remedies_end_a_recovery_by_mistake() {
    let paths = ["a node is recovered beside a healthy quorum", "cluster is kept"];
    assert_reaches(&["0", "--focus", "administrator,recover"], &paths);
}

#[test]
fn slots_move_under_faults() {
    let paths = [
        "a fault is injected",
        "a move ends",
        "a client follows MOVED",
        "a message reaches another shard",
    ];
    assert_reaches(&["1", "--focus", "shards,kill@leader"], &paths);
}

#[test]
fn standbys_answer_reads_and_leave_hidden_keys_to_the_master() {
    let paths = [
        "a standby answers a read from its own server",
        "a deadline is extended at the last moment",
        "a standby's clock hides a key",
        "a standby passes a read to the master",
    ];
    assert_reaches(&["0", "--focus", "lag@standby-proxy"], &paths);
}

/// Two removed members go on running. The replays and the archiver must leave them, and read from the remaining members.
#[test]
fn readers_leave_former_members() {
    let focus = "archiver,remove-member@leader,remove-member@leader";
    assert_reaches(
        &["0", "--focus", focus],
        &["a member is removed", "an archive is compared"],
    );
}

/// The fault lasts until the journal serves again, so the seed passes only if another cell serves.
#[test]
fn a_cell_whose_aof_fails_gives_way() {
    let trace = simulator(&["trace", "0", "--focus", "failed-aof@server+"]);
    assert!(trace.contains("asks the leader for a handover"), "{trace}");
}

/// The seed passes only if the verdict is `well` again once NTP has set the clock.
#[test]
fn a_standby_whose_clock_is_behind_is_reported() {
    let trace = simulator(&["trace", "2", "--focus", "clock-jump@standby-proxy"]);
    assert!(trace.contains("behind the serving cell's"), "{trace}");
}

#[test]
fn a_move_that_waits_for_the_targets_clock_is_reported() {
    let trace = simulator(&["trace", "1", "--focus", "shards,clock-jump@proxy"]);
    assert!(
        trace
            .lines()
            .any(|line| line.contains("VERDICT") && line.contains("stay closed")),
        "{trace}"
    );
}

/// Two wiped nodes are replaced, and all members trim the archiver's next bytes. An archiver that goes on waiting fails the seed.
#[test]
fn an_archiver_does_not_wait_for_former_members() {
    let trace = assert_reaches(
        &["9", "--focus", "object-store,wipe-disk"],
        &["an archive is compared"],
    );
    assert!(trace.contains("waiting for the other nodes"), "{trace}");
}

/// This standby's takeover would never end.
#[test]
fn a_standby_with_a_slow_link_to_the_leader_is_reported() {
    let trace = simulator(&["trace", "159", "--focus", "delay@standby-proxy+,lose-cell"]);
    assert!(trace.contains("more than half of its lease"), "{trace}");
}

/// The log's time is then minutes ahead of both cells. A takeover that waited for that time would fail the seed.
#[test]
fn a_takeover_is_not_delayed_after_the_serving_cells_clock_was_set_back() {
    let trace = simulator(&["trace", "1", "--focus", "lose-cell,clock-jump@proxy"]);
    assert!(
        trace.contains("is set by -191 s") && trace.contains("has survived"),
        "{trace}"
    );
}

/// The proxy must reconnect to a server that refuses `PING`. A new session would need a full sync.
#[test]
fn capture_resumes_while_the_aof_fails() {
    let trace = simulator(&["trace", "5000000", "--faults", "29,21"]);
    let (trace, _) = trace
        .split_once("PLANNED")
        .expect("a seed ends with a planned event");
    assert!(
        trace.contains("FailedAof")
            && trace.contains("link to the server is back")
            && !trace.contains("the session ended"),
        "{trace}"
    );
}

#[test]
fn h37_a_miscounted_reply_reaches_no_other_client() {
    let trace = simulator(&["trace", "0", "--focus", "miscount@server"]);
    assert!(
        trace.contains("the server has sent too few or too many replies"),
        "{trace}"
    );
}

/// A session that ends after only these faults fails the seed.
#[test]
fn a_failed_snapshot_and_a_lack_of_memory_cause_no_handover() {
    simulator(&[
        "trace",
        "0",
        "--focus",
        "failed-snapshot@server+,out-of-memory@server",
    ]);
}

/// A handover pauses the master's writes, and no other cell takes over. The master's wall clock is set back during the pause.
#[test]
fn a_master_is_not_paused_after_a_failed_handover() {
    simulator(&["trace", "100291", "--faults", "4,8,10"]);
}

#[test]
fn a_failing_seed_is_shrunk_to_the_faults_that_it_needs() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redoubt-simulator"));
    let output = command
        .args(["shrink", "0"])
        .env("REDOUBT_PLANTED_BUGS", "hold_no_hold")
        .output();
    let output = output.expect("the simulator starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        !output.status.success() && text.contains("seed 0 fails with 0 of its"),
        "{text}"
    );
}

/// Searches for one part of the bugs in the list. Each search begins at the recorded seed, and tries later seeds if a change has shifted
/// that seed's timing. A search can then take a minute, so each test has few bugs. `make record-planted` makes the searches short again.
fn assert_planted_bugs_are_found(part: usize) {
    let lines = include_str!("../planted-bugs.txt")
        .lines()
        .take_while(|line| !line.is_empty())
        .filter(|line| !line.starts_with('#'));
    let lines = Vec::from_iter(lines.skip(part).step_by(PARTS));
    let output = simulator(
        &[
            &["planted", "--recorded", "--jobs", "1", "--seeds", "150"],
            &lines[..],
        ]
        .concat(),
    );
    assert_eq!(output.matches("\n| `").count(), lines.len(), "{output}");
}

macro_rules! parts {
    ($($test:ident: $part:literal,)*) => {
        const PARTS: usize = [$($part),*].len();
        $(#[test]
        fn $test() {
            assert_planted_bugs_are_found($part);
        })*
    };
}

parts! {
    planted_bugs_of_part_1_are_found: 0,
    planted_bugs_of_part_2_are_found: 1,
    planted_bugs_of_part_3_are_found: 2,
    planted_bugs_of_part_4_are_found: 3,
    planted_bugs_of_part_5_are_found: 4,
    planted_bugs_of_part_6_are_found: 5,
    planted_bugs_of_part_7_are_found: 6,
    planted_bugs_of_part_8_are_found: 7,
    planted_bugs_of_part_9_are_found: 8,
    planted_bugs_of_part_10_are_found: 9,
    planted_bugs_of_part_11_are_found: 10,
    planted_bugs_of_part_12_are_found: 11,
}
