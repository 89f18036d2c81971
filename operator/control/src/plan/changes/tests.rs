use super::*;

fn kind(keys: &str) -> Kind {
    let text = format!(
        "clusters.c.hosts.a1 = 'a1:1'\nrules.r.master = 'c'\n[instances.i]\nrule = 'r'\ncontainers = 1\n{keys}"
    );
    let declaration = crate::declaration::parse(text.as_bytes()).unwrap();
    declaration.instances["i"]
        .workload(Counts::ONE_CONTAINER, &[])
        .kind
}

fn describe(old: &str, new: &str) -> String {
    let mut changes = Changes::default();
    changes.compare_kinds(&kind(old), &kind(new));
    let line = |Change { setting, old, new }| {
        let [old, new] = [old, new].map(|value: Option<String>| value.unwrap_or("-".to_owned()));
        format!("{setting}: {old} > {new}")
    };
    Vec::from_iter(changes.list.into_iter().map(line)).join("; ")
}

#[test]
#[rustfmt::skip]
fn a_change_has_its_old_and_new_value() {
    for (old, new, expected) in [
        ("config = ['hz 5']", "config = ['hz 5']", ""),
        ("config = ['hz 5', 'timeout 9']", "config = ['HZ 7', 'maxmemmory 1gb']",
            "config hz: 5 > 7; config maxmemmory: - > 1gb; config timeout: 9 > -"),
        ("config = ['save 9 1']", "config = ['save 9 1', 'save 5 2']", "config save: 9 1 > 9 1, 5 2"),
        ("", "config = ['maxmemory-policy allkeys-lru']", "config maxmemory-policy: - > allkeys-lru"),
        ("config = ['hz 5', 'timeout 9']", "config = ['timeout 9', 'hz 5']",
            "order or spelling of config: hz, timeout > timeout, hz"),
        ("proxy.lease-ms = '2s'", "replay.zone = 'b'", "proxy lease-ms: 2s > -; replay zone: - > b"),
        ("secret = 'one'", "addresses = ['10.0.0.9/24']", "secret: one > -; addresses: - > 10.0.0.9/24"),
    ] {
        assert_eq!(describe(old, new), expected);
    }
}

#[test]
fn no_secret_is_shown() {
    for keys in [
        "config = ['user app on >SECRET']",
        "config = ['requirepass SECRET']",
        "config = ['requirepass=SECRET']",
        "config = ['masterauht SECRET']",
        "config = ['tls-key-file-pass SECRET']",
        "config = ['tls-key-file-ps SECRET']",
        "config = ['rename-command config SECRET']",
        "config = ['loadmodule /m.so login SECRET']",
        "config = ['search.login SECRET']",
        "config = ['# SECRET']",
        "proxy.upstream-password = 'SECRET'",
        "replay.into = 'redis://app:SECRET@host'",
    ] {
        let [old, new] = ["hunter2", "sesame3"].map(|secret| keys.replace("SECRET", secret));
        let text = describe(&old, &new);
        let is_hidden = text.contains("***") && !text.contains("hunter2") && !text.contains("sesame3");
        assert!(is_hidden, "{text}");
    }
    assert!(!describe("", "config = ['requirepass 1234']").contains("1234"));
}
