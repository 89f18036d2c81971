//! Fuzzes the parsers of server replies.

use super::{SplitInput, parse_both_ways, plain_number, seed};
use crate::reply::{FrameEnd, ReplyError, ReplyRewriter, ReplyScanner, parse_frame};
use bytes::{Bytes, BytesMut};
use redoubt_types::limits::{REPLY_BULK_BYTES_MAX, REPLY_ELEMENTS_MAX};

/// A marker is a name that the proxy sends in order to provoke an error reply, which the rewriter then replaces. In this fuzz target, every
/// marker begins with this prefix.
const PREFIX: &str = "FZ-";
/// The maximum size of a frame that is decoded. The proxy decodes only small frames.
const DECODED_BYTES_MAX: usize = 20_000;

/// Runs one input as the bytes from a server.
pub(super) fn run(input: &[u8]) {
    let Some(split) = SplitInput::decode(input) else {
        return;
    };
    let (ends, error) = parse_both_ways(&split, scan);
    // The reference parser has no depth limit.
    if error != Some(ReplyError::TooDeep) {
        let (expected, fails) = reference_parse(&split.bytes);
        assert_eq!((&ends, error.is_some()), (&expected, fails), "{error:?}");
    }
    let mut start = 0;
    for frame in &ends {
        let bytes = &split.bytes[start..frame.end];
        if bytes.len() <= DECODED_BYTES_MAX {
            match parse_frame(bytes) {
                Ok(Some((_, used))) => assert_eq!(used, bytes.len()),
                Ok(None) => panic!("a frame that ended is incomplete"),
                Err(e) => assert!(matches!(e, ReplyError::BadContent | ReplyError::TooDeep), "{e}"),
            }
        }
        start = frame.end;
    }
    // Without replacements, the rewriter must change nothing.
    let (copy, copied_ends, failed) = rewrite(split.pieces(), |_| None);
    assert_eq!((&copied_ends, failed), (&ends, error.is_some()));
    assert!(split.bytes.starts_with(&copy) && copy.len() >= start);
    let replacement = |code: &[u8]| Some(Bytes::from([b"-ERR ", code].concat()));
    let once = parse_both_ways(&split, |pieces| rewrite(pieces, replacement));
    assert_eq!(once.1.len(), ends.len());
}

type Ends = Vec<FrameEnd>;

fn scan<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Ends, Option<ReplyError>) {
    let (mut scanner, mut ends, mut base) = (ReplyScanner::new(), Vec::new(), 0);
    for piece in pieces {
        let on_frame = |mut frame: FrameEnd| {
            frame.end += base;
            ends.push(frame);
        };
        if let Err(e) = scanner.scan(piece, on_frame) {
            assert_eq!(scanner.scan(b"+", |_| {}), Err(ReplyError::Poisoned));
            return (ends, Some(e));
        }
        base += piece.len();
    }
    (ends, None)
}

fn rewrite<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    mut replacement: impl FnMut(&[u8]) -> Option<Bytes>,
) -> (Vec<u8>, Ends, bool) {
    let mut rewriter = ReplyRewriter::new(PREFIX);
    let (mut out, mut ends) = (BytesMut::new(), Vec::new());
    for piece in pieces {
        let before = out.len();
        let done = rewriter.rewrite(piece, &mut out, &mut replacement, |f| ends.push(f));
        if done.is_err() {
            // The number of bytes copied before an error depends on how the input was split into pieces. The set of whole frames does not,
            // so keep only whole frames.
            out.truncate(ends.last().map_or(0, |f| f.end));
            return (out.to_vec(), ends, true);
        }
        // The output for one piece can be only a little longer than the piece. From earlier pieces, the rewriter carries over at most the
        // short beginning of one error line, or the replacement for that line. A replacement adds little, because this fuzz target builds
        // the replacement from the marker in the replaced line.
        assert!(out.len() - before <= piece.len() + 4 * 128);
    }
    if rewriter.at_boundary() {
        assert_eq!(ends.last().map_or(0, |f| f.end), out.len());
    }
    out.truncate(ends.last().map_or(0, |f| f.end));
    (out.to_vec(), ends, false)
}

/// The reference parser. Returns where the top-level frames of `bytes` end, and whether an error follows.
fn reference_parse(bytes: &[u8]) -> (Ends, bool) {
    let (mut ends, mut at) = (Vec::new(), 0);
    // For each open aggregate: the number of missing values, and whether it is an attribute.
    let (mut open, mut kind) = (Vec::<(u64, bool)>::new(), b' ');
    while at < bytes.len() {
        let first = bytes[at];
        if open.is_empty() && first != b'|' {
            kind = first;
        }
        let header = match header(&bytes[at..]) {
            Ok(Some(header)) => header,
            Ok(None) => return (ends, false),
            Err(()) => return (ends, true),
        };
        at += header.len;
        match header.values {
            Some((0, false)) | None => {
                // A value ended, which may also complete the aggregates around it.
                let top = loop {
                    match open.last_mut() {
                        None => break true,
                        Some((left, _)) if *left > 1 => {
                            *left -= 1;
                            break false;
                        }
                        Some((_, attribute)) => {
                            let attribute = *attribute;
                            open.pop();
                            if attribute {
                                break false;
                            }
                        }
                    }
                };
                if top {
                    ends.push(FrameEnd { end: at, kind });
                }
            }
            Some((0, true)) => {}
            Some(more) => open.push(more),
        }
    }
    (ends, false)
}

/// A whole simple value, or the header of an aggregate.
struct Header {
    len: usize,
    /// How many values follow, and whether they belong to an attribute. `None` if this is not an aggregate.
    values: Option<(u64, bool)>,
}

fn header(bytes: &[u8]) -> Result<Option<Header>, ()> {
    let kind = bytes[0];
    let cr = bytes.iter().position(|b| *b == b'\r');
    // Returns the first line's length once it is complete.
    let line_end = || match cr.map(|cr| (cr, bytes.get(cr + 1))) {
        None | Some((_, None)) => Ok(None),
        Some((cr, Some(b'\n'))) => Ok(Some(cr + 2)),
        Some(_) => Err(()),
    };
    let is_string = matches!(kind, b'$' | b'!' | b'=');
    match kind {
        b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => {
            return Ok(line_end()?.map(|len| Header { len, values: None }));
        }
        b'*' | b'~' | b'%' | b'>' | b'|' => {}
        _ if is_string => {}
        _ => return Err(()),
    }
    let text = &bytes[1..cr.unwrap_or(bytes.len())];
    let nullable = matches!(kind, b'$' | b'*');
    let is_null = nullable && text == b"-1";
    let n = match plain_number(text) {
        Some(n) => Some(n),
        None if is_null => None,
        None if (nullable && text == b"-" || text.is_empty()) && cr.is_none() => return Ok(None),
        None => return Err(()),
    };
    let Some(mut len) = line_end()? else {
        return Ok(None);
    };
    let Some(n) = n else {
        return Ok(Some(Header { len, values: None }));
    };
    if is_string {
        if n > REPLY_BULK_BYTES_MAX {
            return Err(());
        }
        len += n as usize + 2;
        return match bytes.get(len - 2..) {
            Some([b'\r', b'\n', ..]) => Ok(Some(Header { len, values: None })),
            Some([] | [b'\r']) | None => Ok(None),
            Some(_) => Err(()),
        };
    }
    if n > REPLY_ELEMENTS_MAX {
        return Err(());
    }
    let values = if matches!(kind, b'%' | b'|') { n * 2 } else { n };
    let values = Some((values, kind == b'|'));
    Ok(Some(Header { len, values }))
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    vec![
        seed("+OK\r\n-ERR x\r\n:1\r\n$3\r\na\r\n\r\n$-1\r\n*-1\r\n*2\r\n*1\r\n:1\r\n$0\r\n\r\n*0\r\n"),
        seed("%1\r\n+k\r\n#t\r\n~2\r\n,1.5\r\n(12\r\n_\r\n!3\r\nERR\r\n=5\r\ntxt:x\r\n>2\r\n+a\r\n+b\r\n"),
        seed("|1\r\n+ttl\r\n:5\r\n*2\r\n|0\r\n:1\r\n|1\r\n+a\r\n*1\r\n:1\r\n:2\r\n"),
        seed(
            "+OK\r\n-ERR unknown command 'FZ-07', with args beginning with: \r\n-ERR unknown command `FZ-x`\r\n:1\r\n",
        ),
        seed(
            "-ERR Unknown client type 'FZ-pause'\r\n-ERR Unknown command 'FZ-1'\r\n-ERR unknown client type 'FZ-'\r\n",
        ),
        seed("-ERR unknown command 'FZ-a b'\r\n*1\r\n-ERR unknown command 'FZ-1'\r\n-ERR unknown\r\n"),
        seed(b"*40\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n$1000\r\n\xf5\x02v\r\n"),
        seed("*1\r\n".repeat(40)),
    ]
}
