//! Parses replies into trees without losing any content. This parser shares no code with Redoubt's own parser.

/// One reply or push.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Frame {
    /// The type byte and the content, which is a line or a string. A null has one of two forms: the type `_`, or the type `$` or `*` with
    /// `None` as its content.
    Leaf(u8, Option<Vec<u8>>),
    /// The type byte and the elements; a map's keys and values alternate.
    Aggregate(u8, Vec<Frame>),
}

impl Frame {
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Frame::Leaf(kind, _) | Frame::Aggregate(kind, _) => *kind,
        }
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self.kind(), b'-' | b'!')
    }

    /// Whether the frame's content is exactly `text`.
    pub(crate) fn has_text(&self, text: &str) -> bool {
        self.bytes() == text.as_bytes()
    }

    /// Returns a leaf's content. It is empty for a null and for an aggregate.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Frame::Leaf(_, Some(bytes)) => bytes,
            _ => &[],
        }
    }

    pub(crate) fn int(&self) -> Option<i64> {
        std::str::from_utf8(self.bytes()).ok()?.parse().ok()
    }

    pub(crate) fn items(&self) -> &[Frame] {
        match self {
            Frame::Aggregate(_, items) => items,
            Frame::Leaf(..) => &[],
        }
    }

    /// Whether the frame is a published message in RESP3.
    pub(crate) fn is_message(&self) -> bool {
        let word = self.items().first().map(Frame::bytes).unwrap_or_default();
        self.kind() == b'>' && [&b"message"[..], b"pmessage", b"smessage"].contains(&word)
    }

    /// Formats the frame for display, and truncates long output.
    pub(crate) fn show(&self) -> String {
        let whole = self.describe();
        match whole.char_indices().nth(1500) {
            Some((at, _)) => format!("{}…", &whole[..at]),
            None => whole,
        }
    }

    fn describe(&self) -> String {
        match self {
            Frame::Leaf(kind, None) => format!("{}null", *kind as char),
            Frame::Leaf(kind, Some(bytes)) => format!("{}{}", *kind as char, bytes.escape_ascii()),
            Frame::Aggregate(kind, items) => {
                let items: Vec<String> = items.iter().map(Frame::describe).collect();
                format!("{}[{}]", *kind as char, items.join(", "))
            }
        }
    }
}

/// Returns the first frame of `bytes` and its length, or `None` while it is incomplete.
pub(crate) fn parse(bytes: &[u8]) -> Option<(Frame, usize)> {
    let end = bytes.windows(2).position(|w| w == b"\r\n")?;
    let (kind, line) = (bytes[0], &bytes[1..end]);
    let number = || {
        let text = std::str::from_utf8(line).expect("a length is ASCII");
        text.parse::<i64>()
            .unwrap_or_else(|_| panic!("no length: {:?}", bytes.escape_ascii().to_string()))
    };
    match kind {
        b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => {
            Some((Frame::Leaf(kind, Some(line.to_vec())), end + 2))
        }
        b'$' | b'=' | b'!' => {
            let Ok(len) = usize::try_from(number()) else {
                return Some((Frame::Leaf(kind, None), end + 2));
            };
            let start = end + 2;
            let content = bytes.get(start..start + len + 2)?;
            assert!(content.ends_with(b"\r\n"), "a string does not end where it says");
            Some((Frame::Leaf(kind, Some(content[..len].to_vec())), start + len + 2))
        }
        b'*' | b'~' | b'>' | b'%' => {
            let Ok(count) = usize::try_from(number()) else {
                return Some((Frame::Leaf(kind, None), end + 2));
            };
            let count = if kind == b'%' { count * 2 } else { count };
            let (mut items, mut at) = (Vec::new(), end + 2);
            let mut counted = 0;
            while counted < count {
                let (item, len) = parse(&bytes[at..])?;
                // If a transaction publishes messages, Redis 7.0 puts them among the transaction's replies. The array's length does not
                // count these messages.
                counted += usize::from(!item.is_message());
                items.push(item);
                at += len;
            }
            Some((Frame::Aggregate(kind, items), at))
        }
        other => panic!("a reply can't begin with {:?}", other as char),
    }
}

#[test]
fn a_message_inside_an_exec_reply_does_not_count_as_an_element() {
    let exec = b"*2\r\n:1\r\n>3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n:2\r\n";
    let (frame, len) = parse(exec).expect("a whole frame");
    assert_eq!(frame.show(), "*[:1, >[$message, $c, $m], :2]");
    assert_eq!(len, exec.len());
    assert_eq!(parse(&exec[..len - 4]), None);
}
