use super::*;
use bytes::Bytes;
use redoubt_resp::stream::encode_command;
use redoubt_types::{Chain, Db, Epoch, ReplId, WallTime};

pub(in crate::tail) fn encoded(commands: &[&[&str]]) -> Bytes {
    let mut out = BytesMut::new();
    for command in commands {
        let args: Vec<_> = command.iter().map(|a| a.as_bytes()).collect();
        encode_command(&args, &mut out);
    }
    out.freeze()
}

pub(in crate::tail) fn entry(start: u64, bytes: Bytes, first_txid: u64, transactions: u32) -> TailedEntry {
    TailedEntry {
        start: Offset::new(start),
        bytes,
        chain_end: Chain::EMPTY,
        epoch: Epoch::FIRST,
        replid: ReplId::from_random([1; 20]),
        first_txid: Txid::new(first_txid).unwrap(),
        groups: transactions,
        db: Db::default(),
        at_group_start: true,
        trimmed: false,
        captured: WallTime::from_ms(1_709_164_800_000),
    }
}

fn table_printer() -> Printer {
    Printer::new(Offset::ZERO, Output::Table)
}

fn format_all(printer: &mut Printer, entries: &[TailedEntry]) -> String {
    entries.iter().map(|e| printer.format_entry(e).unwrap()).collect()
}

pub(in crate::tail) const TIME: &str = "2024-02-29T00:00:00.000Z";

#[test]
fn each_command_gets_a_line_with_its_transactions_txid() {
    let bytes = encoded(&[
        &["SELECT", "0"],
        &["MULTI"],
        &["SET", "a b", "1\n"],
        &["DEL", "c"],
        &["EXEC"],
        &["PING"],
    ]);
    let lines = format_all(&mut table_printer(), &[entry(0, bytes, 7, 3)]);
    assert_eq!(
        lines,
        format!(
            "7 0 {TIME} \"SELECT\" \"0\"\n\
             8 23 {TIME} \"MULTI\"\n\
             8 38 {TIME} \"SET\" \"a b\" \"1\\n\"\n\
             8 68 {TIME} \"DEL\" \"c\"\n\
             8 88 {TIME} \"EXEC\"\n\
             9 102 {TIME} \"PING\"\n"
        )
    );
}

#[test]
fn commands_before_the_wanted_offset_are_not_printed() {
    let bytes = encoded(&[&["SELECT", "0"], &["DEL", "a"], &["DEL", "b"]]);
    let mut printer = Printer::new(Offset::new(24), Output::Table);
    let lines = printer.format_entry(&entry(0, bytes, 1, 3)).unwrap();
    assert_eq!(lines, format!("3 43 {TIME} \"DEL\" \"b\"\n"));
    assert_eq!(printer.take_note(), None);
}

#[test]
fn partial_entries_are_skipped_until_a_transaction_begins() {
    let mut printer = Printer::new(Offset::new(10), Output::Table);
    let trimmed = TailedEntry {
        trimmed: true,
        ..entry(5, Bytes::from_static(b"\r\nx"), 1, 1)
    };
    assert_eq!(printer.format_entry(&trimmed).unwrap(), "");
    let fragment = TailedEntry {
        at_group_start: false,
        ..entry(8, Bytes::from_static(b"yyyyyyyyyyyy"), 1, 1)
    };
    assert_eq!(printer.format_entry(&fragment).unwrap(), "");
    let lines = format_all(&mut printer, &[entry(20, encoded(&[&["PING"]]), 2, 1)]);
    assert_eq!(lines, format!("2 20 {TIME} \"PING\"\n"));
    assert!(printer.take_note().is_some());
}

/// Cuts `bytes` into fragments of one transaction with txid 5.
pub(in crate::tail) fn fragments(bytes: &Bytes, size: usize) -> Vec<TailedEntry> {
    let mut entries = Vec::new();
    for start in (0..bytes.len()).step_by(size) {
        let end = bytes.len().min(start + size);
        let transactions = u32::from(end == bytes.len());
        let whole = entry(start as u64, bytes.slice(start..end), 5, transactions);
        entries.push(TailedEntry {
            at_group_start: start == 0,
            ..whole
        });
    }
    entries
}

#[test]
fn fragments_are_joined_however_they_are_cut() {
    let bytes = encoded(&[
        &["MULTI"],
        &["SET", "k", &"v".repeat(100)],
        &["DEL", "x"],
        &["EXEC"],
    ]);
    let whole = format_all(&mut table_printer(), &[entry(0, bytes.clone(), 5, 1)]);
    for size in [1, 7, 64, 100] {
        let mut printer = table_printer();
        let lines = format_all(&mut printer, &fragments(&bytes, size));
        assert_eq!(lines, whole, "cut every {size} bytes");
    }
}

#[test]
fn an_oversized_command_is_truncated_and_the_next_transaction_printed() {
    let bytes = encoded(&[
        &["MULTI"],
        &["SET", "k", &"v".repeat(5000)],
        &["DEL", "x"],
        &["EXEC"],
    ]);
    let mut printer = table_printer();
    printer.join_bytes_max = 1000;
    let mut lines = format_all(&mut printer, &fragments(&bytes, 700));
    let end = bytes.len() as u64;
    lines += &format_all(&mut printer, &[entry(end, encoded(&[&["PING"]]), 6, 1)]);
    let shown = "v".repeat(CUT_ARGUMENT_BYTES);
    assert_eq!(
        lines,
        format!(
            "5 0 {TIME} \"MULTI\"\n\
             5 15 {TIME} \"SET\" \"k\" \"{shown}\"... (5000 bytes) ... (cut off; the rest of this transaction is not shown)\n\
             6 {end} {TIME} \"PING\"\n"
        )
    );
    assert_eq!(printer.take_note(), None);
}

#[test]
fn the_error_for_malformed_bytes_names_their_offset() {
    let bytes = Bytes::from_static(b"*1\r\n$4\r\nPING\r\n+OK\r\n");
    let error = table_printer()
        .format_entry(&entry(100, bytes, 1, 1))
        .unwrap_err();
    assert_eq!(error.at, Offset::new(114));
}

#[test]
fn json_lines_encode_text_and_binary_arguments() {
    let mut bytes = BytesMut::from(&encoded(&[&["SELECT", "3"], &["SET", "a \"b\"", "1\n"]])[..]);
    encode_command(&[b"DEL", b"\xff\x00"], &mut bytes);
    let mut printer = Printer::new(Offset::ZERO, Output::Json);
    let lines = printer.format_entry(&entry(0, bytes.freeze(), 7, 3)).unwrap();
    let lines: Vec<serde_json::Value> = lines.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    assert_eq!(
        lines[1],
        serde_json::json!({
            "txid": 8, "offset": 23, "time": TIME, "epoch": 1, "db": 3, "args": ["SET", "a \"b\"", "1\n"], "cut_off": false,
        })
    );
    assert_eq!(lines[2]["args"], serde_json::json!(["DEL", { "base64": "/wA=" }]));
}

#[test]
fn json_marks_a_truncated_command() {
    let bytes = encoded(&[&["SET", "k", &"v".repeat(5000)]]);
    let mut printer = Printer::new(Offset::ZERO, Output::Json);
    printer.join_bytes_max = 1000;
    let cut = fragments(&bytes, 2000);
    let line = printer.format_entry(&cut[0]).unwrap();
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    assert_eq!(line["cut_off"], true);
    assert_eq!(
        line["args"],
        serde_json::json!(["SET", "k", "v".repeat(CUT_ARGUMENT_BYTES)])
    );
}
