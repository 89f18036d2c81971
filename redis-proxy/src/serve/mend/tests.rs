use super::*;
use crate::protocol::resp_version::Protocol;
use crate::session::upstream::server_bugs::MendedFaults;
use crate::test_support::head;

const ALL_FAULTS: MendedFaults = MendedFaults {
    numeric_sort: true,
    overdue_fields: true,
    double_reply: true,
};

fn peers_with(faults: MendedFaults) -> Peers {
    let peers = Peers::default();
    peers.set_mended_faults(faults);
    peers
}

fn form(line: &str, faults: MendedFaults) -> Option<Form> {
    Form::of(&head(line), || Some(head(line)), &peers_with(faults))
}

/// Returns the replacement for a user who may run no script.
fn replaced(line: &str) -> Option<(String, Option<Edit>)> {
    let limits = Modes::default().limits(Protocol::Resp3, true);
    let (peers, conditions) = (peers_with(ALL_FAULTS), Conditions::default());
    let replacement = form(line, ALL_FAULTS)?.replacement(&head(line), &peers, &conditions, limits)?;
    let words = Vec::from_iter(replacement.args.iter().map(|arg| String::from_utf8_lossy(arg)));
    Some((words.join(" "), replacement.edit))
}

#[test]
fn only_the_faulty_forms_leave_a_shared_connection() {
    for line in [
        "GET k",
        "SET k v EX 10 NX",
        "SET k v IFDEQ bad EX 10",
        "SET k v IFDEQ 0123456789abcdef GET",
        "SET k v IFDEQ bad IFDEQ 0123456789abcdef GET",
        "SET k v IFDEQ GET KEEPTTL",
        "SET k v IFEQ IFDEQ GET",
        "SET k v GET KEEPTTL IFDEQ",
        "BITFIELD k INCRBY u8 0 1 OVERFLOW FAIL",
        "BITFIELD k OVERFLOW FAIL SET u8 0 1 OVERFLOW SAT SET u8 0 1",
        "BITFIELD k OVERFLOW FAIL GET u8 0 GET u8 8",
        "BITFIELD k OVERFLOW FAIL SET u64 0 1",
        "BITFIELD k OVERFLOW FAIL SET u8 -1 1",
        "BITFIELD k OVERFLOW FAIL SET u8 #9223372036854775807 1",
        "BITFIELD k OVERFLOW FAIL SET u8 0 x",
        "BITFIELD k OVERFLOW FAIL SET u8 0 1 OVERFLOW",
        "SORT k BY w_* ALPHA",
        "SORT k ALPHA STORE x",
        "SORT k BY nosort STORE x",
        "SORT k GET STORE DESC",
        "SORT k STORE x LIMIT 0",
        "ZRANGESTORE x bylex 0 1 REV",
        "ZREMRANGEBYLEX k - + x",
        "COPY a b DB 1",
        "XDELEX k ACKED IDS 1 1-1",
        "XDELEX k DELREF IDS 2 1-1",
        "HDEL k f",
        "HEXPIRE k 1 FIELDS 1 f",
    ] {
        assert_eq!(form(line, ALL_FAULTS), None, "{line}");
    }
}

#[test]
fn some_forms_are_faulty_only_on_some_servers() {
    for (line, is_always_faulty) in [
        ("sort k by w_* alpha store x", true),
        ("zrangestore x k - + bylex", true),
        ("SORT k LIMIT 0 1 STORE x", false),
        ("XDELEX k IDS 1 1-1 DELREF", true),
        ("COPY a b", false),
        ("HDEL k f g", false),
        ("SET k v IFDEQ bad GET", false),
    ] {
        assert!(form(line, ALL_FAULTS).is_some(), "{line}");
        assert_eq!(
            form(line, MendedFaults::default()).is_some(),
            is_always_faulty,
            "{line}"
        );
    }
}

#[test]
fn a_bitfield_first_adds_0_at_its_furthest_write() {
    let operations = "OVERFLOW FAIL SET u8 20 300 GET u8 99 INCRBY i16 #1 1 SET u1 30 2";
    let sent = format!("BITFIELD k INCRBY i16 #1 0 {operations}");
    let edit = Some(Edit::DropFirstElement);
    assert_eq!(replaced(&format!("BITFIELD k {operations}")), Some((sent, edit)));
}

#[test]
fn a_set_with_a_malformed_digest_loses_its_get() {
    let sent = "SET get get IFDEQ get PX 5".to_owned();
    assert_eq!(replaced("SET get get GET IFDEQ get PX 5 get"), Some((sent, None)));
    let (sent, edit) = ("SET k v IFDNE bad".to_owned(), Edit::OkToNull(Protocol::Resp3));
    assert_eq!(replaced("SET k v IFDNE bad GET"), Some((sent, Some(edit))));
}

#[test]
fn no_script_is_sent_without_known_rights() {
    assert_eq!(replaced("VADD k VALUES 1 1 e"), None);
}
