use super::*;

const TAG: CursorTag = CursorTag(3);
const TAGGED_17: u64 = (3 << TAG_SHIFT) + 17;

fn page(cursor: u64, key: &str) -> String {
    let (digits, len) = (cursor.to_string().len(), key.len());
    format!("*2\r\n${digits}\r\n{cursor}\r\n*1\r\n${len}\r\n{key}\r\n")
}

/// Asserts that the filter turns `sent` into `shown`, however the bytes are cut.
fn assert_shows(awaited: &[(u64, Option<Vec<usize>>)], sent: &str, shown: &str) {
    for cut in 1..=sent.len() {
        let (mut tagger, mut scanner) = (CursorTagger::new(TAG), ReplyScanner::new());
        let replies = awaited.iter().cloned();
        tagger.expect(Vec::from_iter(
            replies.map(|(number, queued)| ScanReply { number, queued }),
        ));
        let (mut all, mut ends, mut answered) = (Vec::new(), Vec::new(), 0);
        for piece in sent.as_bytes().chunks(cut) {
            let (at_boundary, mut frames, mut out) = (scanner.at_boundary(), Vec::new(), BytesMut::new());
            scanner.scan(piece, |frame| frames.push(frame)).unwrap();
            tagger.tag(piece, &mut frames, answered, at_boundary, &mut out);
            answered += frames.iter().filter(|frame| !frame.is_push()).count() as u64;
            ends.extend(frames.iter().map(|frame| all.len() + frame.end));
            all.extend_from_slice(&out);
        }
        assert_eq!(String::from_utf8(all).unwrap(), shown, "cut {cut}");
        let mut true_ends = Vec::new();
        scanner
            .scan(shown.as_bytes(), |frame| true_ends.push(frame.end))
            .unwrap();
        assert_eq!(ends, true_ends, "cut {cut}");
        assert!(!tagger.is_waiting(), "cut {cut}");
    }
}

#[test]
fn only_the_own_tag_continues_a_scan() {
    let removed = |tag: CursorTag, cursor: u64| tag.remove_from(cursor.to_string().as_bytes());
    assert_eq!(removed(TAG, TAGGED_17), Some(17));
    assert_eq!(removed(CursorTag(4), TAGGED_17), Some(0));
    for untagged in [0, 17, 1 << 53, u64::MAX] {
        assert_eq!(removed(TAG, untagged), None, "{untagged}");
    }
    for malformed in ["", "x", "-1", "99999999999999999999"] {
        assert_eq!(TAG.remove_from(malformed.as_bytes()), None, "{malformed}");
    }
}

#[test]
fn neighbouring_epochs_have_different_tags_that_fit_a_double() {
    for n in 1..600 {
        let [tag, next] = [n, n + 1].map(|n| CursorTag::of(Epoch::new(n).unwrap()).0);
        assert!(
            tag != 0 && tag != next && (tag + 1) << TAG_SHIFT <= 1 << 53,
            "{n}"
        );
    }
}

#[test]
fn only_the_awaited_replies_of_a_pipeline_are_tagged() {
    let replies = |cursor| {
        let (data, push) = (page(17, "a"), format!(">1\r\n{}", page(17, "b")));
        let scans = [page(cursor, "c"), page(cursor, &"d".repeat(99))].concat();
        format!("{data}-ERR invalid cursor\r\n{push}{scans}{data}")
    };
    assert_shows(
        &[(2, None), (3, None), (4, None)],
        &replies(17),
        &replies(TAGGED_17),
    );
}

#[test]
fn the_last_cursor_and_a_cursor_without_space_stay_unchanged() {
    let replies = [page(0, "a"), page(1 << TAG_SHIFT, "b"), page(u64::MAX, "c")].concat();
    assert_shows(&[(1, None), (2, None), (3, None)], &replies, &replies);
}

#[test]
fn the_scans_of_a_transaction_are_tagged() {
    let replies = |cursor| {
        let (data, scan) = (page(17, "a"), page(cursor, &"b".repeat(50)));
        format!("*-1\r\n*5\r\n{data}{scan}-WRONGTYPE\r\n{scan}{data}")
    };
    let awaited = [(1, Some(vec![0])), (2, Some(vec![1, 2, 3]))];
    assert_shows(&awaited, &replies(17), &replies(TAGGED_17));
}
