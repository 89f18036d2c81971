//! Proves that each hazard's test can fail. A planted bug disables the code that the test checks, and the test must then fail.

use redoubt_env::planted::assert_catches;

#[test]
fn each_planted_bug_of_the_storage_is_caught() {
    for (test, bug) in [
        ("vote::h05_crash_between_the_votes_slots", "h05_vote_one_slot"),
        ("vote::h05_rot_of_the_newer_slot", "h05_vote_one_slot"),
        (
            "vote::h05_power_cut_while_the_vote_of_a_killed_process_is_copied",
            "h05_vote_copied_before_it_is_durable",
        ),
        (
            "basics::h06_an_empty_directory_gets_a_new_node_id",
            "h06_identity_by_name",
        ),
        ("torn_or_corrupt::h07_torn_tail_is_cut", "h07_torn_end_is_kept"),
        (
            "torn_or_corrupt::h07_rot_below_the_mark_is_not_cut",
            "h07_rot_is_cut",
        ),
        (
            "torn_or_corrupt::h07_truncated_suffix_stays_dead",
            "h07_rot_is_cut",
        ),
        (
            "torn_or_corrupt::h07_records_of_an_older_file_in_the_same_place_stay_dead",
            "h07_no_generation",
        ),
        (
            "torn_or_corrupt::h07_the_mark_distinguishes_a_corrupt_last_record_from_a_torn_write",
            "h07_no_mark",
        ),
        (
            "basics::h08_the_committed_index_is_saved_with_the_next_batch_or_when_idle",
            "h08_committed_not_saved",
        ),
        (
            "faults::every_call_may_fail_once_without_losing_acknowledged_data",
            "fsync_retried",
        ),
        (
            "merge::a_merge_survives_a_power_cut_at_any_call",
            "merge_not_synced",
        ),
        (
            "merge::recycling_a_file_survives_a_power_cut_at_any_call",
            "reused_before_its_name_is_gone",
        ),
        ("merge::an_open_file_is_not_recycled", "reused_while_open"),
        (
            "trim::a_trim_survives_a_power_cut_at_any_call",
            "beginning_not_synced",
        ),
        (
            "trim::a_trim_survives_a_power_cut_at_any_call",
            "trimmed_without_a_beginning",
        ),
        (
            "merge::a_corrupt_merged_file_replaces_no_editlog",
            "merge_not_checked",
        ),
    ] {
        assert_catches(&format!("tests::{test}"), bug);
    }
}
