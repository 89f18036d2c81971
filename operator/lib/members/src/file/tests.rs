use super::*;
use Service::{Etcd, Journal};

const FILE: &str = r#"count = 2
replace-after = "1h"
[settings]
cache-bytes = "8MiB"
merge-at-files = 4
[members.one]
host = "a1"
settings = { merge-at-files = 9 }
address = "10.0.0.1:7100"
[members.two]
address = "[FD77:0::2]:7100""#;

fn parse(text: &str) -> Result<MembersFile, String> {
    MembersFile::parse(Journal, text.as_bytes())
}

#[test]
fn a_bom_and_any_line_ending_are_accepted() {
    let file = parse(FILE).unwrap();
    assert_eq!(file.hung_after, HUNG_AFTER);
    assert_eq!(file.replace_after.as_secs(), 3600);
    assert_eq!(Vec::from_iter(file.members[0].settings.values()), ["8MiB", "9"]);
    assert_eq!(file.members[1].address, "[fd77::2]:7100");
    assert_eq!(parse(&FILE.replace('\n', "\r")).as_ref(), Ok(&file));
    let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    assert_eq!(parse(&windows), Ok(file));
}

#[test]
fn a_truncated_file_with_a_count_is_always_refused() {
    for end in 0..FILE.len() {
        assert!(parse(&FILE[..end]).is_err(), "{}", &FILE[..end]);
    }
    let truncated = &FILE.as_bytes()[..FILE.len() - 2];
    assert_eq!(salvage_addresses(truncated), ["10.0.0.1:7100"]);
}

#[test]
fn a_bad_file_is_refused_with_the_reason() {
    let ten: String = (1..=10)
        .map(|n| format!("members.m{n}.address = 'h:{n}'\n"))
        .collect();
    #[rustfmt::skip]
    let rows = [
        (Journal, "# nothing", "it lists no members"),
        (Journal, "c\0o\0", "not UTF-8"),
        (Journal, "```toml\ncount = 1\n```", "remove the Markdown code fence"),
        (Journal, "\rcount\u{a0}= 1", "no-break"),
        (Journal, "hung-after = “1s”", "typographic quotes"),
        (Journal, &ten, "the limit is 9"),
        (Journal, "[members.a]\naddress = 'h:1'\n[members.a]", "line 3: duplicate key"),
        (Journal, "members.a.address = 'h:1'\nmembers.b.address = 'h:1'", "a and b have the same address"),
        (Journal, "[members.a]\nhots = 'h'", "line 2: unknown field `hots`"),
        (Journal, "members.a.address = 'h'", "write HOST:PORT"),
        (Journal, "members.a.address = '0.0.0.0:1'", "can't reach"),
        (Journal, "members.A = { host = 'h', address = 'h:1' }", "not a valid name"),
        (Journal, "members.a = { address = 'h:1', client = 'h:2' }", "only for etcd"),
        (Journal, "members.a = { address = 'h:1', settings.x = 1 }", "`settings` needs `host`"),
        (Journal, "members.a.address = 'h:1'\nsettings.dir = '/x'", "the operator controls dir"),
        (Journal, "members.a.address = 'h:1'\nsettings.--x = 1", "without the leading dashes"),
        (Journal, "members.a.address = 'h:1'\nhung-after = '0s'", "at least 1s"),
        (Journal, "members.a.address = 'h:1'\nreplace-after = 'soon'", "not a duration"),
        (Etcd, "members.a.address = 'h:1'", "`client` is missing"),
        (Etcd, "members.a = { address = 'h:1', client = 'http://h:1/' }", "must differ"),
        (Etcd, "members.a = { address = 'h:1', client = 'https://h:2' }", "needs [tls]"),
        (Etcd, "members.a = { address = 'h:1', client = 'h:2' }\ntls = { ca = 'a', cert = 'c' }", "both `cert` and `key`"),
        (Etcd, "members.a = { address = 'h:1', client = 'h:2' }\nsettings.force-new-cluster = true", "the operator controls"),
    ];
    for (service, text, reason) in rows {
        let why = MembersFile::parse(service, text.as_bytes()).unwrap_err();
        assert!(why.contains(reason), "{text}: {why}");
    }
}
