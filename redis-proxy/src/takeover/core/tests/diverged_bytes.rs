//! Tests how many of a former master's bytes the journal lacks.

use super::*;

#[test]
fn a_former_masters_extra_bytes_count_from_where_the_histories_diverge() {
    // The journal: replid 1 up to 100, then replid 2 up to 200.
    let journal = last_writer(record(2, 50, 100), &[(1, 0), (2, 100)], 200);
    let cases = [
        (
            master(50, 2, Some((1, 100)), 230),
            30,
            "it writes under the last replid",
        ),
        (master(50, 2, Some((1, 100)), 200), 0, "the journal has all of it"),
        (master(50, 1, None, 130), 30, "its successor began at 100"),
        // The master was promoted to replid 3, but the journal has no record of that, because the nodes that held the record were lost.
        (master(50, 3, Some((2, 200)), 230), 30, "promoted at the tail"),
        (
            master(50, 3, Some((2, 300)), 350),
            150,
            "promoted behind what is left",
        ),
        (
            master(50, 3, Some((2, 300)), 300),
            100,
            "promoted there, and silent since",
        ),
        (master(50, 3, Some((2, 150)), 180), 30, "promoted before the tail"),
        (master(50, 3, Some((4, 150)), 180), 180, "nothing tells"),
        (
            master(50, 3, None, 180),
            180,
            "nothing tells, and it was never promoted",
        ),
    ];
    for (state, bytes, case) in cases {
        assert_eq!(state.beyond(&journal), bytes, "{case}");
    }
}
