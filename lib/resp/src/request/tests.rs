use super::*;
use crate::fuzz::request::{self as fuzz, Outcome, ScannedCommand};
use crate::testing::{any_flip, apply_flip, pieces};
use proptest::prelude::*;

/// Splits `bytes` at the offsets in `cuts`, feeds the parts to a scanner, and checks that the scanner stays within its buffer limit.
fn scan_at(bytes: &[u8], cuts: &[usize]) -> Outcome {
    fuzz::scan(pieces(bytes, cuts).into_iter().map(|(from, to)| &bytes[from..to]))
}

fn scan_in_pieces(bytes: &[u8], piece: usize) -> Outcome {
    let cuts: Vec<usize> = (0..bytes.len()).step_by(piece).collect();
    scan_at(bytes, &cuts)
}

/// Returns the outcome, and checks that it does not depend on how the input is split.
fn scan(bytes: &[u8]) -> Outcome {
    let whole = scan_at(bytes, &[]);
    for piece in [1, 3, 1000, 70_000] {
        if bytes.len() / piece > 400_000 {
            continue;
        }
        assert!(scan_in_pieces(bytes, piece) == whole, "in pieces of {piece}");
    }
    whole
}

fn multibulk(args: &[&[u8]]) -> Vec<u8> {
    let mut out = BytesMut::new();
    crate::stream::encode_command(args, &mut out);
    out.to_vec()
}

fn small_command(args: &[&str], body: &[u8]) -> ScannedCommand {
    let args: Vec<Vec<u8>> = args.iter().map(|a| a.as_bytes().to_vec()).collect();
    ScannedCommand {
        arg_count: args.len(),
        args,
        body: body.to_vec(),
        ended: true,
    }
}

#[test]
fn a_small_command_is_a_head_and_one_body() {
    let bytes = multibulk(&[b"SET", b"Key", b"v"]);
    let mut scanner = RequestScanner::new();
    let mut input = BytesMut::from(&bytes[..bytes.len() - 1]);
    assert_eq!(scanner.next(&mut input), Ok(None));
    input.extend_from_slice(b"\n*1");
    let Ok(Some(RequestEvent::Head(head))) = scanner.next(&mut input) else {
        panic!("no head")
    };
    assert_eq!(head.args, ["SET", "Key", "v"].map(Bytes::from));
    assert_eq!(head.arg_count, 3);
    assert!(head.is(0, "set") && !head.is(3, "x") && !head.is_partial());
    assert_eq!(
        [head.name(), head.arg(1), head.arg(9)],
        ["SET", "Key", ""].map(str::as_bytes)
    );
    assert!(!scanner.at_boundary());
    let bytes = bytes.into();
    let body = RequestEvent::Body { bytes, last: true };
    assert_eq!(scanner.next(&mut input), Ok(Some(body)));
    assert!(scanner.at_boundary());
    assert_eq!((scanner.next(&mut input), &input[..]), (Ok(None), &b"*1"[..]));
}

#[test]
fn a_pipeline_may_mix_forms_and_empty_commands_are_skipped() {
    let set = multibulk(&[b"SET", b"k", b"\r\n"]);
    let many: Vec<&[u8]> = vec![b"x"; 20];
    let mset = multibulk(&many);
    let bytes = [
        b"PING\r\n\r\n\n*0\r\n*-1\r\n*-7\r\n  \r\n".to_vec(),
        set.clone(),
        b"GET \"a b\"\n".to_vec(),
        mset.clone(),
    ];
    let (scanned, error) = scan(&bytes.concat());
    assert_eq!(error, None);
    let last = ScannedCommand {
        arg_count: 20,
        ..small_command(&["x"; 8], &mset)
    };
    assert_eq!(
        scanned,
        [
            small_command(&["PING"], b"PING\r\n"),
            small_command(&["SET", "k", "\r\n"], &set),
            small_command(&["GET", "a b"], b"GET \"a b\"\n"),
            last
        ]
    );
}

#[test]
fn errors_are_redis_own_texts() {
    let long = |kind: &str| format!("{kind}{}", "1".repeat(LINE_BYTES_MAX + 1));
    for (bytes, want) in [
        ("*x\r\n", "invalid multibulk length"),
        ("*2147483648\r\n", "invalid multibulk length"),
        ("*99999999999999999999999\r\n", "invalid multibulk length"),
        ("*03\r\n", "invalid multibulk length"),
        ("*\r\n", "invalid multibulk length"),
        ("*1\rx", "invalid multibulk length"),
        ("*1\r\n$x\r\n", "invalid bulk length"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n$8589934593\r\n", "invalid bulk length"),
        ("*1\r\n$1\rx", "invalid bulk length"),
        ("*1\r\n$1\r\nabc", "invalid bulk length"),
        ("*1\r\nxyz\r\n", "expected '$', got 'x'"),
        ("*1\r\n\r\n", "expected '$', got '\\r'"),
        (long("*").as_str(), "too big mbulk count string"),
        (long("*1\r\n$").as_str(), "too big bulk count string"),
        (long("").as_str(), "too big inline request"),
        ("SET \"a\r\n", "unbalanced quotes in request"),
    ] {
        let bytes = format!("PING\r\n{bytes}");
        let (scanned, error) = scan(bytes.as_bytes());
        let (want, shown) = (format!("Protocol error: {want}"), &bytes[..bytes.len().min(40)]);
        assert_eq!(error.map(|e| e.to_string()), Some(want), "{shown:?}");
        // The command before the error is complete.
        assert_eq!(scanned[0], small_command(&["PING"], b"PING\r\n"));
    }
}

#[test]
fn nesting_is_an_error_and_no_overflow() {
    let (_, error) = scan(&b"*1\r\n".repeat(100_000));
    assert_eq!(error, Some(RequestError::ExpectedDollar(b'*')));
}

#[test]
fn a_large_command_shows_its_head_and_streams_through() {
    let value = vec![b'v'; 300_000];
    let bytes = multibulk(&[b"MSET", &[b'k'; 5000], &value, b"other", b"x"]);
    let (scanned, error) = scan(&bytes);
    assert_eq!((scanned.len(), error), (1, None));
    // The head omits the arguments after the value, and does not wait for them.
    let want = [b"MSET".to_vec(), vec![b'k'; 1024]];
    assert_eq!(scanned[0].args, want);
    assert_eq!((scanned[0].arg_count, scanned[0].ended), (5, true));
    assert!(scanned[0].body == bytes);
    let mut input = BytesMut::from(&bytes[..]);
    let Ok(Some(RequestEvent::Head(head))) = RequestScanner::new().next(&mut input) else {
        panic!("no head")
    };
    assert!(head.is_partial());
}

#[test]
fn the_head_omits_arguments_after_a_large_argument() {
    let bytes = multibulk(&[&vec![b'n'; 1 << 20], b"x"]);
    let (scanned, error) = scan(&bytes);
    assert_eq!(error, None);
    assert_eq!((scanned[0].args.as_slice(), scanned[0].arg_count), (&[][..], 2));
}

#[test]
fn an_oversized_command_is_passed_on_once_its_length_is_known() {
    for (bytes, shown) in [
        ("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2000000000\r\n", 2),
        ("*1\r\n$65536\r\n", 0),
        (
            "*10\r\n$1\r\na\r\n$1\r\na\r\n$1\r\na\r\n$1\r\na\r\n$1\r\na\r\n$1\r\na\r\n$1\r\na\r\n$1\r\na\r\n\
             $1\r\na\r\n$70000\r\n",
            8,
        ),
    ] {
        let (scanned, error) = scan(bytes.as_bytes());
        assert_eq!((scanned.len(), error), (1, None), "{bytes:?}");
        assert_eq!(scanned[0].args.len(), shown, "{bytes:?}");
        assert!(scanned[0].body == bytes.as_bytes() && !scanned[0].ended);
    }
}

#[test]
fn an_error_within_a_large_command_follows_its_head() {
    let mut bytes = multibulk(&[b"SET", b"k", &vec![b'v'; 100_000]]);
    let end = bytes.len();
    bytes[end - 1] = b'x';
    let (scanned, error) = scan(&bytes);
    assert_eq!(error, Some(RequestError::InvalidBulkLength));
    assert_eq!((scanned.len(), scanned[0].ended), (1, false));
    assert!(scanned[0].body == bytes[..end - 2]);
}

#[test]
fn an_inline_command_may_be_as_long_as_a_line() {
    let fits = format!("ECHO {}\r\n", "x".repeat(LINE_BYTES_MAX - 6));
    let (scanned, error) = scan(fits.as_bytes());
    assert_eq!(
        (error, scanned[0].args[1].len(), scanned[0].body.len()),
        (None, 1024, fits.len())
    );
}

#[test]
fn all_of_a_command_can_be_read_however_many_arguments_it_has() {
    let many: Vec<String> = (0..100).map(|n| format!("{n}").repeat(4 * n)).collect();
    let bytes = multibulk(&many.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>());
    for (bytes, want) in [
        (bytes, many),
        (
            b"a 'b c'  \"\\x41\"\r\n".to_vec(),
            vec!["a".into(), "b c".into(), "A".into()],
        ),
    ] {
        let (mut scanner, mut input) = (RequestScanner::new(), BytesMut::from(&bytes[..]));
        assert!(scanner.whole_head().is_none());
        assert!(matches!(
            scanner.next(&mut input),
            Ok(Some(RequestEvent::Head(_)))
        ));
        let whole = scanner.whole_head().unwrap();
        assert!(whole.args == want && whole.arg_count == want.len());
    }
    for part in ["", "*1\r\n", "*1\r\n$3\r\nab", "*0\r\n", "GET k"] {
        assert_eq!(RequestHead::whole(&Bytes::from(part)), None, "{part:?}");
    }
}

#[test]
fn h03_a_100_mb_value_in_64_kb_pieces_takes_linear_time_and_bounded_memory() {
    let len = 100 << 20;
    let piece = vec![b'x'; 64 * 1024];
    let mut scanner = RequestScanner::new();
    let mut input = BytesMut::from(&format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${len}\r\n")[..]);
    let (mut body, mut ended) = (input.len() as u64, false);
    let mut total = 0u64;
    let mut left = len;
    while !ended {
        let current = piece.len().min(left);
        input.extend_from_slice(&piece[..current]);
        left -= current;
        if left == 0 {
            input.extend_from_slice(b"\r\n");
        }
        while let Some(event) = scanner.next(&mut input).unwrap() {
            if let RequestEvent::Body { bytes, last } = event {
                total += bytes.len() as u64;
                ended = last;
            }
        }
        assert!(input.len() <= REQUEST_HOLD_BYTES_MAX && input.capacity() <= 8 * REQUEST_HOLD_BYTES_MAX);
    }
    body += len as u64 + 2;
    assert_eq!(total, body);
}

#[test]
fn a_line_that_trickles_in_is_searched_once() {
    // Feeds lines of 64 KiB byte by byte. A scanner that searched the line from its start for each new byte would take fifty times longer.
    let mut line = vec![b'x'; LINE_BYTES_MAX - 2];
    line.push(b'\n');
    let mut count = vec![b'1'; LINE_BYTES_MAX - 2];
    count[0] = b'*';
    for _ in 0..20 {
        assert_eq!(scan_in_pieces(&line, 1).1, None);
        assert_eq!(scan_in_pieces(&count, 1).1, None);
    }
}

fn any_requests() -> impl Strategy<Value = Vec<u8>> {
    let arg = prop_oneof![
        6 => prop::collection::vec(any::<u8>(), 0..12),
        1 => (500usize..3000).prop_map(|n| vec![b'm'; n]),
        1 => (20_000usize..80_000).prop_map(|n| vec![b'b'; n]),
    ];
    let command = prop_oneof![
        6 => prop::collection::vec(arg, 1..12).prop_map(|args| {
            multibulk(&args.iter().map(Vec::as_slice).collect::<Vec<_>>())
        }),
        2 => prop::collection::vec(
            prop::sample::select(b"ab \t\"'\\x4".to_vec()), 0..12).prop_map(|mut line| { line.push(b'\n'); line }),
        1 => Just(b"*0\r\n".to_vec()),
        1 => Just(b"*-1\r\n".to_vec()),
        1 => Just(b"\r\n".to_vec()),
    ];
    prop::collection::vec(command, 0..6).prop_map(|commands| commands.concat())
}

proptest! {
    #[test]
    fn any_cutting_gives_the_same_commands(
        mut bytes in any_requests(),
        flip in any_flip(),
        mut cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..12),
        near in prop::collection::vec((0usize..4, -3i64..4), 0..6),
        upto in prop::option::weighted(0.5, any::<prop::sample::Index>()),
    ) {
        apply_flip(flip, &mut bytes);
        if let Some(upto) = upto {
            bytes.truncate(upto.index(bytes.len() + 1));
        }
        let mut cuts: Vec<usize> = cuts.drain(..).map(|c| c.index(bytes.len() + 1)).collect();
        // Bugs are most likely at cuts near multiples of the buffer limit.
        cuts.extend(near.iter().map(|(n, d)| {
            (n * REQUEST_HOLD_BYTES_MAX).saturating_add_signed(*d as isize).min(bytes.len())
        }));
        let whole = scan_at(&bytes, &[]);
        prop_assert!(scan_at(&bytes, &cuts) == whole);
        let total: usize = whole.0.iter().map(|s| s.body.len()).sum();
        prop_assert!(total <= bytes.len());
    }

    #[test]
    fn heads_show_the_first_arguments(args in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..1500), 1..12)) {
        let bytes = multibulk(&args.iter().map(Vec::as_slice).collect::<Vec<_>>());
        let (scanned, error) = scan_at(&bytes, &[]);
        prop_assert_eq!((scanned.len(), error), (1, None));
        prop_assert_eq!(&scanned[0].body, &bytes);
        prop_assert_eq!(scanned[0].arg_count, args.len());
        prop_assert_eq!(scanned[0].args.len(), args.len().min(8));
        for (got, sent) in scanned[0].args.iter().zip(&args) {
            prop_assert_eq!(&got[..], &sent[..sent.len().min(1024)]);
        }
        let whole = RequestHead::whole(&bytes.into()).unwrap();
        prop_assert!(whole.args == args && whole.arg_count == args.len());
    }

    #[test]
    fn garbage_never_panics(
        bytes in prop::collection::vec(
            prop_oneof![3 => prop::sample::select(b"*$-0123\r\n\"'\\x".to_vec()), 1 => any::<u8>()], 0..300),
    ) {
        scan(&bytes);
    }
}
