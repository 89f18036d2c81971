use super::*;
use crate::protocol::script_sha::sha_of;
use crate::session::upstream::server_bugs::Fault::*;
use crate::session::upstream::server_bugs::ServerFaults;
use crate::test_support::{command, head};
use redoubt_types::Epoch;

const ALL_FAULTS: &[Fault] = &[
    LateHpersist,
    LateIdmp,
    NumericSort,
    OverdueFields,
    DoubleReply,
    RoughTrim,
    ComparedGet,
    RepeatedExpiry,
    MisreadHashOptions,
    KeyNamedFields,
];

fn peers_with(faults: &[Fault]) -> Peers {
    let peers = Peers::default().in_epoch(Epoch::FIRST);
    peers.set_server(ServerFaults::from_iter(faults.iter().copied()), false);
    peers
}

fn whole(args: &[&str]) -> RequestHead {
    RequestHead::whole(&command(&Vec::from_iter(args.iter().map(|it| it.as_bytes()))).into()).unwrap()
}

fn form(line: &str, faults: &[Fault]) -> Option<Form> {
    let command = whole(&Vec::from_iter(line.split(' ')));
    Form::of(&head(line), || Some(command), &peers_with(faults))
}

/// Returns the mend for a user who may run no script.
fn mended(command: &RequestHead, peers: &Peers) -> Mended {
    let limits = Limits {
        editable: Some(Protocol::Resp3),
        allows_scripts: true,
        debugs_scripts: false,
    };
    mend(command, peers, &Conditions::default(), limits)
}

fn mended_line(line: &str) -> Mended {
    assert!(form(line, ALL_FAULTS).is_some(), "{line}");
    mended(&whole(&Vec::from_iter(line.split(' '))), &peers_with(ALL_FAULTS))
}

fn replaced(line: &str) -> Option<(String, Option<Edit>)> {
    let mended = mended_line(line);
    let words = Vec::from_iter(
        mended
            .args?
            .iter()
            .map(|arg| String::from_utf8_lossy(arg).into_owned()),
    );
    Some((words.join(" "), mended.edit))
}

#[test]
fn only_the_faulty_forms_leave_a_shared_connection() {
    for line in [
        "GET k",
        "SET k v EX 10 NX",
        "SET k v IFDEQ bad EX 10",
        "SET k v IFDEQ 0123456789abcdef GET",
        "SET k v IFDEQ bad IFDEQ 0123456789abcdef GET",
        "SET k v IFEQ IFDEQ KEEPTTL",
        "SET k v GET KEEPTTL IFDEQ",
        "SET get get IFEQ a GET",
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
        "XDELEX k ACKED IDS 1 1-1",
        "HDEL k f",
        "HEXPIRE k 1 FIELDS 1 f",
        "HINCRBY k fields 1",
        "HSETEX k EX 1 FIELDS 1 ex px",
        "MSETEX 2 ex 1 px 2 EX 1",
        "XADD k MAXLEN ~ 9 * acked delref a b",
        "XADD k MINID = 9 ACKED * a b",
        "XREADGROUP GROUP streams 0 COUNT 1 NOACK STREAMS a 0 > >",
        "XREADGROUP GROUP g c COUNT",
        "EVAL redis.call('GET',vadd) 0 'VADD'",
        "EVAL redis.call('SET',k,v,'GET',...)redis.call('XADD',k,...) 0",
        "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0",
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
        ("XDELEX k DELREF IDS 1 9-0 IDS 1 1-0", true),
        ("XREADGROUP GROUP g c STREAMS a b > 0", true),
        ("COPY a b", false),
        ("HDEL k f g", false),
        ("SET k v IFDEQ bad GET", false),
        ("SET k v IFEQ get GET", false),
        ("MSETEX 1 k v EX 1 EX 2", false),
        ("HSETEX k EX 1 EX 2 FIELDS 1 f v", false),
        ("HSETEX nx EX 1 FIELDS 1 f v", false),
        ("HINCRBY Fields\0x f 1", false),
        ("XADD k NOMKSTREAM LIMIT 5 MINID ~ 9 ACKED * a b", false),
        ("EVAL redis.call(\"vadd\",...) 0", true),
        ("EVAL redis.call([[HDEL]],...) 0", false),
        ("EVAL redis.call('SET','IFEQ',...) 0", false),
    ] {
        assert!(form(line, ALL_FAULTS).is_some(), "{line}");
        assert_eq!(form(line, &[]).is_some(), is_always_faulty, "{line}");
    }
    assert!(form("SORT k BY nosort STORE x", &[OverdueMembers]).is_some());
}

#[test]
fn a_mend_that_needs_no_right_may_share_a_connection() {
    for (line, is_shareable) in [
        ("EVAL redis.call('HDEL',...)redis.call('HSCAN') 0", true),
        ("EVAL_RO redis.call('SORT',...) 0", true),
        ("EVAL redis.call('HINCRBY','FIELDS',...) 0", true),
        ("XTRIM k MAXLEN ~ 0 ACKED", true),
        ("EVAL redis.call('SORT',...) 0", false),
    ] {
        assert_eq!(
            form(line, ALL_FAULTS).unwrap().is_shareable,
            is_shareable,
            "{line}"
        );
    }
}

#[test]
fn a_call_with_too_few_arguments_for_the_fault_needs_no_prefix() {
    for (script, has_prefix) in [
        ("redis.call('HDEL', KEYS[1] .. 'a,b', \"')\")", false),
        ("local rcall = redis.call rcall(\"HDEL\", key, 'f')", false),
        ("rcall('HDEL', key, fields)", true),
        ("redis.call('HDEL', key, ')', 'b')", true),
        ("redis.call('HDEL', key, '\\')', 'b')", true),
        ("redis.call('HDEL', key, [[)]], 'b')", true),
        ("redis.call('HDEL', key, -- )\n a, b)", true),
        ("redis.call('HDEL', key, unpack(ARGV))", true),
        ("redis.call('HDEL', key, a, b) redis.call('HDEL', key, a)", true),
    ] {
        let mended = mended(&whole(&["EVAL", script, "0"]), &peers_with(ALL_FAULTS));
        assert_eq!(mended.args.is_some(), has_prefix, "{script}");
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
fn a_trim_that_depends_on_groups_becomes_exact() {
    let sent = "XADD limit acked MINID = 9 * limit 5".to_owned();
    assert_eq!(
        replaced("XADD limit LIMIT 1 acked MINID ~ 9 limit 2 * limit 5"),
        Some((sent, None))
    );
}

#[test]
fn without_known_rights_the_written_keys_are_rewritten() {
    for (line, db, keys) in [
        ("VADD k VALUES 1 1 e", None, &["k"][..]),
        ("SORT k BY w* ALPHA STORE x", None, &["x"]),
        ("ZRANGESTORE x k - + BYLEX", None, &["x"]),
        ("COPY k x DB 3", Some(3), &["x"]),
        ("MSETEX 2 a 1 b 2 EX 1 EX 2", None, &["a", "b"]),
    ] {
        let mended = mended_line(line);
        let afterwards = mended.afterwards.unwrap();
        let subjects = Vec::from_iter(keys.iter().map(|key| Subject::Key((*key).into())));
        assert_eq!(
            (mended.args, afterwards.db, afterwards.subjects),
            (None, db, subjects),
            "{line}"
        );
    }
    let script = mended_line("EVAL redis.call('VADD',...) 1 k a")
        .afterwards
        .unwrap();
    assert_eq!(script.subjects, [Subject::Key("k".into())]);
}

#[test]
fn only_the_reads_of_a_history_are_rewritten() {
    let afterwards = mended_line("XREADGROUP COUNT 5 GROUP g c BLOCK 1 STREAMS a b > 7").afterwards;
    let read = Subject::Deliveries(Box::new(["b", "g", "c", "7", "5"].map(Bytes::from)));
    assert_eq!(afterwards.unwrap().subjects, [read]);
}

#[test]
fn a_script_keeps_its_name_and_its_line_numbers() {
    let (script, peers) = (
        "#!lua flags=allow-oom\nreturn redis.call('HSCAN')\n",
        peers_with(&[]),
    );
    let loaded = mended(&whole(&["SCRIPT", "LOAD", script]), &peers);
    let (name, sent) = (sha_of(script.as_bytes()), loaded.args.unwrap().remove(2));
    assert_eq!(loaded.edit, Some(Edit::NameScript(name)));
    let lines = Vec::from_iter(str::from_utf8(&sent).unwrap().lines());
    assert!(
        lines.len() == 2
            && script.starts_with(lines[0])
            && lines[1].ends_with("; return redis.call('HSCAN')")
    );

    let name = str::from_utf8(&name).unwrap().to_uppercase();
    let called = mended(&whole(&["EVALSHA", &name, "0", &name]), &peers)
        .args
        .unwrap();
    assert_eq!(called[1..], [&sha_of(&sent)[..], b"0", name.as_bytes()]);
    let asked = mended(&whole(&["SCRIPT", "EXISTS", "x", &name]), &peers)
        .args
        .unwrap();
    assert_eq!(asked[2..], [&b"x"[..], &sha_of(&sent)]);
}

#[test]
fn a_library_gets_one_prefix_which_a_proxy_accepts_again() {
    let peers = peers_with(ALL_FAULTS);
    let load = |code: &str| mended(&whole(&["FUNCTION", "LOAD", "REPLACE", code]), &peers).args;
    let sent = load("#!lua name=a\nlocal sort = 'SORT'").unwrap().remove(3);
    assert!(!crate::protocol::set_repl::names_set_repl(&sent));
    let sent = str::from_utf8(&sent).unwrap();
    assert_eq!(load(sent).unwrap()[3], sent);
    assert_eq!(
        load(&format!("{sent} 'VADD'")),
        load("#!lua name=a\nlocal sort = 'SORT' 'VADD'")
    );
    for code in ["#!js name=a\n'SORT'", "#!lua name=a\n'HSCAN'"] {
        assert_eq!(load(code), None, "{code}");
    }
}

#[test]
fn a_mend_checks_each_right_that_it_needs() {
    for mend in TABLE {
        let lua = [mend.helpers.concat(), mend.lua.to_owned()].concat();
        for name in mend.needs {
            let check = format!("may('{}'", name.to_uppercase().replace('|', "', '"));
            assert!(lua.contains(&check), "{name} in {:?}", mend.commands);
        }
    }
}
