//! Tests which records a repair accepts from a peer as replacements for the records that this node lost.

use super::FetchProgress::{Complete, Incomplete};
use super::gap_fetch::OTHER_GAP_FIRST;
use super::wire::fetch_response;
use super::*;
use crate::storage::{Execution, LogId, MapMetadata, OpenError, Options, RecordKind, Storage};
use bytes::Bytes;
use redoubt_env::sim_files::SimFiles;
use std::path::Path;

const DIR: &str = "/node";

fn record(term: u64, index: u64) -> LogRecord {
    LogRecord {
        id: id(term, index),
        kind: RecordKind::Normal,
        payload: Bytes::from(vec![index as u8 + 1; 500]),
    }
}

/// Writes a log of records 0 to 9 with the given `terms`, damages record `lost`, and returns the resulting gap.
fn gap(terms: [u64; 10], lost: u64) -> Gap {
    let files = SimFiles::new(1);
    let env = Env::real().with_files(Arc::new(files.clone()));
    let options = Options {
        execution: Execution::Immediate,
        ..Options::default()
    };
    let open = || Storage::open(&env, Path::new(DIR), "n1", options, Arc::<MapMetadata>::default());
    let (storage, _) = open().unwrap();
    for (index, term) in (0..).zip(terms) {
        storage.append(vec![record(term, index)], Box::new(|done| done.unwrap()));
    }
    storage.idle();
    drop(storage);
    let path = Path::new(DIR).join("editlog-0000000001");
    let bytes = files.contents(&path).unwrap();
    let at = bytes
        .windows(500)
        .position(|w| w == vec![lost as u8 + 1; 500])
        .unwrap();
    files.flip_bit(&path, at as u64, 0);
    assert!(matches!(open(), Err(OpenError::Rot { index, .. }) if index == lost));
    let salvage = Salvage::open(&env, Path::new(DIR), &MapMetadata::default(), &mut |_| {}).unwrap();
    salvage.gaps()[0]
}

fn id(term: u64, index: u64) -> LogId {
    LogId {
        term,
        leader: 0,
        index,
    }
}

/// Returns the response of a node that has `records` after `before`.
fn response(before: (u64, u64), records: Vec<LogRecord>, committed_end: u64) -> v1::RaftFetchResponse {
    fetch_response(records, Some(id(before.0, before.1)), None, committed_end).unwrap()
}

/// Returns a log whose records have these terms.
fn log(terms: [u64; 10]) -> impl Fn(u64) -> Option<LogId> + Copy {
    move |index| terms.get(index as usize).map(|term| id(*term, index))
}

const EMPTY_LOG: fn(u64) -> Option<LogId> = |_| None;

fn take(gap: Gap, response: v1::RaftFetchResponse) -> Result<(FetchProgress, Vec<LogRecord>), String> {
    let mut fetch = GapFetch::new(gap, 10);
    let taken = fetch.accept_response(response, EMPTY_LOG)?;
    Ok((taken, fetch.records))
}

#[test]
fn a_committed_record_is_accepted() {
    let gap = gap([1, 1, 1, 1, 2, 2, 3, 3, 3, 3], 4);
    let result = take(gap, response((1, 3), vec![record(2, 4)], 5));
    assert_eq!(result, Ok((Complete, vec![record(2, 4)])));
}

#[test]
fn h07_a_record_that_may_yet_be_replaced_is_not_taken() {
    // The lost record may be of term 1 or 2, so the peer's record may not be the one that this node acknowledged.
    let gap = gap([1, 1, 1, 1, 2, 2, 3, 3, 3, 3], 4);
    let result = take(gap, response((1, 3), vec![record(2, 4)], 4));
    assert!(result.unwrap_err().contains("to be committed"));
}

#[test]
fn an_uncommitted_record_of_the_known_term_is_accepted() {
    let gap = gap([1; 10], 4);
    let result = take(gap, response((1, 3), vec![record(1, 4)], 0));
    assert_eq!(result, Ok((Complete, vec![record(1, 4)])));
}

#[test]
fn h07_only_a_committed_later_term_record_proves_a_truncation() {
    let gap = gap([1; 10], 4);
    // The peer is an isolated leader, and its uncommitted record of term 2 will be replaced. The record that this node lost is committed.
    for committed_end in [3, 4] {
        let refused = take(gap, response((1, 3), vec![record(2, 4)], committed_end));
        assert!(
            refused.unwrap_err().contains("to be committed"),
            "below {committed_end}"
        );
    }
    let mut fetch = GapFetch::new(gap, 0);
    let result = fetch.accept_response(response((1, 3), vec![record(2, 4)], 5), EMPTY_LOG);
    assert_eq!(result, Ok(Complete));
    assert_eq!((fetch.records.len(), fetch.gap.end_wanted(|| 0)), (0, 4));
    // The same truncation is also detected when the record before the gap differs.
    let terms = [1; 10];
    for (committed_end, taken) in [(3, false), (4, true)] {
        let mut fetch = GapFetch::new(gap, 0);
        let stepped = fetch.accept_response(response((2, 3), vec![record(2, 4)], committed_end), log(terms));
        assert_eq!((stepped, fetch.next_index(), fetch.end()), (Ok(Incomplete), 3, 3));
        let result = fetch.accept_response(response((1, 2), vec![], committed_end), log(terms));
        assert_eq!(result == Ok(Complete), taken, "{result:?}");
    }
}

#[test]
fn h07_another_history_is_not_taken() {
    let terms = [1, 1, 1, 2, 2, 2, 2, 2, 2, 2];
    let gap = gap(terms, 4);
    let mut fetch = GapFetch::new(gap, 0);
    let progress = fetch.accept_response(response((1, 3), vec![record(2, 4)], 10), log(terms));
    assert_eq!(progress, Ok(Incomplete));
    // This node's records are replaced, starting after the last record on which both logs agree.
    assert_eq!(fetch.next_index(), 3);
    let result = fetch.accept_response(response((1, 2), vec![record(1, 3), record(2, 4)], 10), log(terms));
    assert_eq!(result, Ok(Complete));
    assert_eq!(fetch.records, [record(1, 3), record(2, 4)]);
}

#[test]
fn a_shorter_log_shows_where_the_logs_diverge() {
    let gap = gap([1; 10], 8);
    let shorter =
        |last: LogId, committed_end| fetch_response(vec![], None, Some(last), committed_end).unwrap();
    let mut fetch = GapFetch::new(gap, 0);
    let refused = fetch.accept_response(shorter(id(1, 5), 10), log([1; 10]));
    assert!(
        refused.unwrap_err().contains("ends too early"),
        "it is the same so far"
    );
    let progress = fetch.accept_response(shorter(id(2, 5), 6), log([1; 10]));
    assert_eq!(progress, Ok(Incomplete));
    assert_eq!((fetch.next_index(), fetch.end()), (5, 5));
    let progress = fetch.accept_response(response((1, 4), vec![], 6), log([1; 10]));
    assert_eq!(progress, Ok(Complete));
}

#[test]
fn h07_no_truncation_is_assumed_while_an_earlier_record_is_missing() {
    let gap = gap([1; 10], 8);
    let shorter = |index| fetch_response(vec![], None, Some(id(2, index)), 10).unwrap();
    // This node has also lost record 4. The peer's record 4 may be the lost record, or may have replaced the lost record after a
    // truncation.
    let log_with_gap = |index| log([1; 10])(index).filter(|id| id.index != 4);
    for index in [4, 5] {
        let refused = GapFetch::new(gap, 0).accept_response(shorter(index), log_with_gap);
        assert_eq!(refused, Err(OTHER_GAP_FIRST.to_owned()), "record {index}");
    }
    assert_eq!(
        GapFetch::new(gap, 0).accept_response(shorter(6), log_with_gap),
        Ok(Incomplete)
    );
}

#[test]
fn h07_an_unproven_truncation_is_dropped_for_the_next_peer() {
    // Records 4 to 6 are missing. The first peer has the committed records 4 and 5. That peer then wrote a record 6 of a later term while
    // it was isolated.
    let mut gap = gap([1; 10], 6);
    gap = gap.stepped_back(4, 1, Some(id(1, 3)));
    let mut fetch = GapFetch::new(gap, 0);
    let cut_off = response((1, 3), vec![record(1, 4), record(1, 5), record(2, 6)], 6);
    let refused = fetch.accept_response(cut_off, EMPTY_LOG);
    assert!(refused.unwrap_err().contains("to be committed"));
    fetch.reset_for_next_peer(&gap);
    assert_eq!((fetch.next_index(), fetch.end()), (6, 7));
    let progress = fetch.accept_response(response((1, 5), vec![record(1, 6)], 10), EMPTY_LOG);
    assert_eq!(progress, Ok(Complete));
    assert_eq!(fetch.records, [record(1, 4), record(1, 5), record(1, 6)]);
}

#[test]
fn only_unproven_records_are_fetched_from_the_next_peer() {
    let gap = gap([1, 1, 1, 1, 1, 1, 1, 1, 1, 1], 9);
    assert!(gap.is_open_ended(), "only a mark stands behind it");
    // This node can't tell how many records it lost: the damaged bytes held one record, but are large enough for several. So the repair
    // fetches records up to the end of the peer's log.
    let mut fetch = GapFetch::new(gap, 12);
    let first = response((1, 8), vec![record(1, 9), record(1, 10)], 10);
    let progress = fetch.accept_response(first, EMPTY_LOG);
    assert_eq!(progress, Ok(Incomplete));
    fetch.reset_for_next_peer(&gap);
    assert_eq!(fetch.next_index(), 10, "one of the two was proven");
    let second = response((1, 9), vec![record(1, 10), record(2, 11)], 12);
    let progress = fetch.accept_response(second, EMPTY_LOG);
    assert_eq!(progress, Ok(Complete));
    assert_eq!(fetch.records.len(), 3);
    for bad in [vec![record(1, 10)], vec![record(0, 9)]] {
        let refused = GapFetch::new(gap, 12).accept_response(response((1, 8), bad, 12), EMPTY_LOG);
        assert!(refused.unwrap_err().contains("out of order"));
    }
    let refused = GapFetch::new(gap, 12).accept_response(response((1, 8), vec![], 12), EMPTY_LOG);
    assert!(refused.unwrap_err().contains("lacks record 9 and all later ones"));
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_the_planted_bugs_of_repair() {
    for (test, bug) in [
        (
            "h07_a_record_that_may_yet_be_replaced_is_not_taken",
            "h07_repair_with_anything",
        ),
        ("h07_another_history_is_not_taken", "h07_repair_from_any_history"),
    ] {
        redoubt_env::planted::assert_catches(&format!("repair::tests::{test}"), bug);
    }
}
