//! Fuzzes the scanner of the replication stream.

use super::{SplitInput, parse_both_ways, seed};
use crate::stream::{StreamError, StreamScanner, commands, encode_command};
use bytes::BytesMut;
use redoubt_types::Db;

/// Runs one fuzz input, and treats it as the bytes that a master sends.
pub(super) fn run(input: &[u8]) {
    let Some(split) = SplitInput::decode(input) else {
        return;
    };
    let (ends, error) = parse_both_ways(&split, scan);
    let (expected, fails) = reference_parse(&split.bytes);
    assert_eq!((&ends, error.is_some()), (&expected, fails), "{error:?}");
    let (mut start, mut db) = (0, Db::default());
    for (end, db_after) in ends {
        // A new scanner that gets only this transaction's bytes must find exactly one transaction. Encoding the transaction's commands must
        // reproduce those bytes.
        let transaction = &split.bytes[start..end];
        let mut scanner = StreamScanner::with_db(db);
        let mut found = Vec::new();
        let again = scanner.scan(transaction, |t| found.push((t.end, t.db)));
        assert_eq!((again, found), (Ok(()), vec![(transaction.len(), db_after)]));
        assert!(scanner.at_boundary());
        let mut encoded = BytesMut::new();
        for command in commands(transaction) {
            match command {
                Ok(command) => encode_command(&command.args, &mut encoded),
                Err(e) => panic!("a group that ended has {e}"),
            }
        }
        assert!(encoded == transaction);
        (start, db) = (end, db_after);
    }
}

type Ends = Vec<(usize, Db)>;

fn scan<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Ends, Option<StreamError>) {
    let (mut scanner, mut ends, mut base) = (StreamScanner::default(), Vec::new(), 0);
    for piece in pieces {
        if let Err(e) = scanner.scan(piece, |t| ends.push((base + t.end, t.db))) {
            assert_eq!(scanner.scan(b"*", |_| {}), Err(StreamError::Poisoned));
            return (ends, Some(e));
        }
        base += piece.len();
        // The scanner's database must be the one that the last transaction reported.
        assert_eq!(scanner.db(), ends.last().map_or(Db::default(), |(_, db)| *db));
    }
    (ends, None)
}

/// The reference parser. Returns where the transactions of `bytes` end, and whether an error follows.
fn reference_parse(bytes: &[u8]) -> (Ends, bool) {
    let (mut ends, mut at) = (Vec::new(), 0);
    let (mut in_multi, mut db) = (false, Db::default());
    let mut all = commands(bytes);
    for command in all.by_ref() {
        let Ok(command) = command else {
            return (ends, true);
        };
        at += command.raw.len();
        let arity = |n: usize| command.args.len() == n;
        match () {
            () if command.is("multi") => {
                if in_multi || !arity(1) {
                    return (ends, true);
                }
                in_multi = true;
            }
            () if command.is("exec") => {
                if !in_multi || !arity(1) {
                    return (ends, true);
                }
                in_multi = false;
            }
            () if command.is("discard") => return (ends, true),
            () if command.is("select") => {
                let number = command.args.get(1).and_then(|a| super::plain_number(a));
                match number.filter(|n| arity(2) && *n <= i32::MAX as u64) {
                    Some(n) => db = Db::new(n as u32),
                    None => return (ends, true),
                }
            }
            () => {}
        }
        if !in_multi {
            ends.push((at, db));
        }
    }
    // The input may end with an incomplete command. Use the scanner to check whether that part is already invalid.
    let mut scanner = StreamScanner::default();
    let prefix = if in_multi { "*1\r\n$5\r\nMULTI\r\n" } else { "" };
    let result = scanner.scan(prefix.as_bytes(), |_| {});
    let result = result.and_then(|()| scanner.scan(all.rest(), |_| {}));
    (ends, result.is_err())
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    vec![
        seed(
            "*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\n\r\n\r\n*1\r\n$4\r\nPING\r\n",
        ),
        seed(
            "*1\r\n$5\r\nMULTI\r\n*2\r\n$6\r\nselect\r\n$2\r\n11\r\n*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n*1\r\n$4\r\nEXEC\r\n",
        ),
        seed("*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n*1\r\n$4\r\nexec\r\n"),
        seed(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$80000\r\n\xf5\xa0v\r\n*1\r\n$4\r\nPING\r\n"),
        seed("*2\r\n$6\r\nSELECT\r\n$10\r\n2147483647\r\n*2\r\n$6\r\nSELECT\r\n$10\r\n2147483648\r\n"),
        seed("*1\r\n$7\r\nDISCARD\r\n"),
    ]
}
