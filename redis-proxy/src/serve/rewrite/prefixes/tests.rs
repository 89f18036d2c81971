use super::super::edit::ReplyEdit;
use super::*;
use redoubt_types::Epoch;

const TAG_SHIFT: u32 = 45;
/// The cursor 17, with the tag of epoch 2.
const TAGGED_17: u64 = (3 << TAG_SHIFT) + 17;

fn tag() -> Edit {
    Edit::TagCursor(CursorTag::of(Epoch::new(2).unwrap()))
}

fn page(cursor: u64, key: &str) -> String {
    let (digits, len) = (cursor.to_string().len(), key.len());
    format!("*2\r\n${digits}\r\n{cursor}\r\n*1\r\n${len}\r\n{key}\r\n")
}

/// Asserts that the filter turns `sent` into `shown`, however the bytes are cut.
fn assert_shows(edit: Edit, awaited: &[(u64, Option<Vec<usize>>)], sent: &str, shown: &str) {
    for cut in 1..=sent.len() {
        let (mut editor, mut scanner) = (PrefixEditor::default(), ReplyScanner::new());
        let begin = |number, kind| match &awaited.iter().find(|(of, _)| *of == number)?.1 {
            Some(queued) => ReplyEdit::Exec(Vec::from_iter(
                queued.iter().map(|at| (*at, ReplyEdit::Prefix(edit))),
            ))
            .begin(kind),
            None => ReplyEdit::Prefix(edit).begin(kind),
        };
        let (mut all, mut ends, mut answered) = (Vec::new(), Vec::new(), 0);
        for piece in sent.as_bytes().chunks(cut) {
            let (at_boundary, mut frames, mut out) = (scanner.at_boundary(), Vec::new(), BytesMut::new());
            scanner.scan(piece, |frame| frames.push(frame)).unwrap();
            editor.edit(piece, &mut frames, (answered, begin), at_boundary, &mut out);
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
        assert!(editor.incoming.is_none(), "cut {cut}");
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
        tag(),
        &[(2, None), (3, None), (4, None)],
        &replies(17),
        &replies(TAGGED_17),
    );
}

#[test]
fn the_last_cursor_and_a_cursor_without_space_stay_unchanged() {
    let replies = [page(0, "a"), page(1 << TAG_SHIFT, "b"), page(u64::MAX, "c")].concat();
    assert_shows(tag(), &[(1, None), (2, None), (3, None)], &replies, &replies);
}

#[test]
fn the_scans_of_a_transaction_are_tagged() {
    let replies = |cursor| {
        let (data, scan) = (page(17, "a"), page(cursor, &"b".repeat(50)));
        format!("*-1\r\n*5\r\n{data}{scan}-WRONGTYPE\r\n{scan}{data}")
    };
    let awaited = [(1, Some(vec![0])), (2, Some(vec![1, 2, 3]))];
    assert_shows(tag(), &awaited, &replies(17), &replies(TAGGED_17));
}

#[test]
fn the_first_element_is_dropped_even_if_it_is_the_longest_integer() {
    let (first, rest) = (format!(":{}\r\n", i64::MIN), "$-1\r\n".repeat(3));
    let sent = format!("*4\r\n{first}{rest}+QUEUED\r\n*3\r\n+OK\r\n-WRONGTYPE\r\n*2\r\n:0\r\n_\r\n");
    let shown = format!("*3\r\n{rest}+QUEUED\r\n*3\r\n+OK\r\n-WRONGTYPE\r\n*1\r\n_\r\n");
    let awaited = [(1, None), (2, None), (3, Some(vec![1, 2]))];
    assert_shows(Edit::DropFirstElement, &awaited, &sent, &shown);
    // No command that the proxy mends has as many as 100,000 operations.
    assert!(format!("*99999\r\n{first}").len() <= PREFIX_BYTES);
}

#[test]
fn only_an_awaited_ok_becomes_null() {
    let replies = |null| format!("+OK\r\n{null}-ERR\r\n-EXECABORT\r\n*2\r\n+OK\r\n{null}");
    let awaited = [(2, None), (3, None), (4, Some(vec![0])), (5, Some(vec![1]))];
    for (protocol, null) in [(Protocol::Resp2, "$-1\r\n"), (Protocol::Resp3, "_\r\n")] {
        assert_shows(
            Edit::OkToNull(protocol),
            &awaited,
            &replies("+OK\r\n"),
            &replies(null),
        );
    }
}
