use super::{Counts, parse};
use serde_json::json;

const FILE: &str = "\
clusters.east.hosts = { a1 = 'a1:1', a2 = 'a2:1', a3 = 'a3:1' }
clusters.west.kubernetes = { namespace = 'redoubt', image = 'redoubt' }
rules.both = { master = 'east', replicas = ['west'] }
rules.one = { master = 'east' }
instances.carts = { rule = 'one', containers = 1, port = 7000, addresses = ['10.0.0.9/24'] }
instances.orders = { rule = 'both', containers = 4 }
";

#[test]
fn the_rule_divides_the_containers_among_the_clusters() {
    let counts = |old, new| {
        let declaration = parse(FILE.replace(old, new).as_bytes()).unwrap();
        Vec::from_iter(declaration.instances["orders"].containers.values().copied())
    };
    assert_eq!(counts("= 4", "= 4"), [2, 2]);
    assert_eq!(counts("= 4", "= 5"), [3, 2]);
    assert_eq!(counts("= 4", "= 1"), [1, 0]);
    assert_eq!(counts("['west']", "['west'], spread = 'near-master'"), [3, 1]);
}

#[test]
fn read_replicas_follow_the_rule_and_leave_the_other_hosts_workloads_alone() {
    let orders =
        |keys: &str| parse(FILE.replace("= 4", keys).as_bytes()).unwrap().instances["orders"].clone();
    for keys in ["= 1, read-replicas = 3", "= 2, read-replicas = 3"] {
        assert_eq!(json!(orders(keys).read_replicas), json!({ "east": 2, "west": 1 }));
    }
    let (with, without) = (orders("= 4, read-replicas = 1, read-port = 6390"), orders("= 4"));
    assert_eq!(
        with.workload(Counts::ONE_CONTAINER, &[]),
        without.workload(Counts::ONE_CONTAINER, &[])
    );
    let replica = with.workload(Counts::ONE_READ_REPLICA, &[]);
    assert_eq!(Counts::of(&replica), Counts::ONE_READ_REPLICA);
    assert_eq!(
        serde_json::from_value::<super::Instance>(json!(with)).unwrap(),
        with
    );
    assert!(
        !json!(orders("= 4, read-replicas = 0"))
            .to_string()
            .contains("read_")
    );
}

#[test]
fn the_kubernetes_names_of_read_replicas_must_be_free() {
    let clusters = "\
clusters.east.kubernetes = { namespace = 'a', image = 'redoubt' }
clusters.east-reads.kubernetes = { namespace = 'b', image = 'redoubt' }
rules.one = { master = 'east' }
rules.far = { master = 'east-reads' }
rules.both = { master = 'east', replicas = ['east-reads'] }
";
    let (one, sharded) = ("rule = 'one'", "rule = 'one', shards = 2");
    for (keys, other, other_keys, remedy) in [
        (
            "rule = 'both'",
            "carts",
            one,
            Some("rename one of these clusters"),
        ),
        (one, "cache-reads", one, Some("choose another name")),
        (one, "cache-reads-pods", one, Some("choose another name")),
        (sharded, "cache-2-reads", one, Some("choose another name")),
        (sharded, "cache-2-reads-pods", one, Some("choose another name")),
        (sharded, "cache-reads", one, None),
        (one, "cache-reads", sharded, None),
        (one, "cache-reads", "rule = 'far'", None),
    ] {
        let refusal = |count: u32| {
            let cache = format!("instances.cache = {{ {keys}, containers = 2, read-replicas = {count} }}");
            let file = format!("{clusters}{cache}\ninstances.{other} = {{ {other_keys}, containers = 1 }}");
            parse(file.as_bytes()).err()
        };
        assert_eq!(refusal(0), None);
        match (refusal(1), remedy) {
            (Some(why), Some(remedy)) => assert!(why.contains(remedy), "{why}"),
            (why, _) => assert_eq!(why.as_deref(), remedy, "{keys} and {other}"),
        }
    }
}

#[test]
fn dates_need_no_quotes_and_survive_the_store() {
    let keys = "= 4, restart = '2026-12-27', restore = { journal = 'carts', time = '2026-12-27T09:00:00Z' }";
    let orders =
        |keys: &str| parse(FILE.replace("= 4", keys).as_bytes()).unwrap().instances["orders"].clone();
    let bare = keys
        .replace("'2026-12-27'", "2026-12-27")
        .replace("'2026-12-27T09:00:00Z'", "2026-12-27T09:00:00Z");
    assert_eq!(orders(&bare), orders(keys));
    for instance in [orders(keys), orders("= 4, restore.base = 'file'")] {
        let stored = serde_json::to_string(&instance).unwrap();
        assert_eq!(
            serde_json::from_str::<super::Instance>(&stored).unwrap(),
            instance
        );
    }
}

#[test]
fn a_byte_order_mark_crlf_and_utf16_are_accepted_but_latin1_is_not() {
    let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let expected = parse(FILE.as_bytes()).unwrap();
    assert_eq!(parse(windows.as_bytes()).unwrap(), expected);
    let utf16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(parse(&utf16).unwrap(), expected);
    let refusal = parse(b"name = 'caf\xe9'").unwrap_err();
    assert_eq!(refusal, "it is not UTF-8 text: save the file as UTF-8");
}

#[test]
fn the_error_for_a_mistake_names_its_location() {
    for (right, wrong, message) in [
        (FILE, "", "no cluster is declared"),
        ("port", "prot", "line 5: unknown field `prot`"),
        ("= 4", "= 0", "set `delete = true`"),
        ("= 4", "= 7", "orders: it needs 4 hosts in east"),
        (", containers = 4", "", "`containers` is missing"),
        ("'both'", "'bot'", "no table [rules.bot]"),
        ("['west']", "['north']", "north, which is not declared"),
        ("['west']", "['east']", "a cluster twice"),
        ("7000", "6383", "carts uses port 6383 too"),
        (
            "= 4",
            "= 4, addresses = ['10.0.0.9/16']",
            "carts has the address 10.0.0.9 too",
        ),
        ("/24", "", "not an address with a prefix"),
        ("'one'", "'both'", "`addresses` works only on hosts"),
        ("a2:1", "a1:1", "a2 has the same address as a1"),
        ("a3 =", "west =", "uses the name west too"),
        (
            "= 4",
            "= 4, restore = { journal = 'carts', time = '9 am' }",
            "not a UTC time",
        ),
        ("orders", "Orders", "not a valid name"),
        ("orders", "operator", "the operator's own journal"),
        (
            "= 4",
            "= 4, version = '7.4'",
            "version: write a product and three numbers",
        ),
        ("= 4", "= 4, upgrade-from = '7'", "upgrade-from: write a product"),
        ("= 4", "= 4, second-secret = 'old'", "needs the setting `secret`"),
        (
            "= 4",
            "= 4, secret = 'a', second-secret = 'b', config = ['aclfile u']",
            "nor an aclfile",
        ),
        ("= 4", "= 4, sentinel-port = 7001", "carts uses port 7001 too"),
        (
            "= 4",
            "= 4, tls-secret = 't', proxy.tls-key = 'k'",
            "remove it from the table proxy",
        ),
        (
            "= 4",
            "= 4, archive = '/a', replay.archive = '/b'",
            "remove it from the table replay",
        ),
        (
            "= 4",
            "= 4, archive = '/a', archive-keep = 'long'",
            "archive-keep: ",
        ),
        (
            "= 4",
            "= 4, archive = '/a', journal = false",
            "archive needs a journal",
        ),
        (
            "= 4",
            "= 4, read-replicas = 3",
            "orders: it needs 4 hosts in east",
        ),
        ("= 4", "= 4, read-replicas = 29", "together can be at most 32"),
        (
            "= 4",
            "= 4, read-replicas = 1, journal = false",
            "read-replicas needs a journal",
        ),
        (
            "= 4",
            "= 4, read-replicas = 1, port = 6995",
            "carts uses port 7000 too: give the read",
        ),
        (
            "= 4",
            "= 4, read-replicas = 1, read-port = 6380",
            "port 6380, which its cells use",
        ),
        (
            "= 4",
            "= 4, proxy.takeover = 'never'",
            "set `read-replicas` instead",
        ),
        ("= 4", "= 4, disk-quota = '1MiB'", "at least 32"),
        ("= 4", "= 4, restore = {}", "restore: set either `base`"),
        ("= 4", "= 4, restore.journal = 'orders'", "from its own journal"),
        (
            "= 4",
            "= 4, restore = { base = 'b', txid = 1 }",
            "`base` can't be combined with other settings",
        ),
        (
            "= 4",
            "= 4, config = ['redoubt-restart x']",
            "begin with redoubt-",
        ),
    ] {
        let refusal = parse(FILE.replace(right, wrong).as_bytes()).unwrap_err();
        assert!(refusal.contains(message), "{wrong}: {refusal}");
    }
}

#[test]
#[rustfmt::skip]
fn an_open_instance_and_a_password_in_config_need_consent() {
    let exposure = |keys: &str| parse(FILE.replace("= 4", &format!("= 4, {keys}")).as_bytes()).unwrap().instances["orders"].exposure();
    assert!(exposure("journal = false").unwrap().contains("`allow-no-password = true`"));
    assert_eq!(exposure("allow-no-password = true"), None);
    for line in ["user app on >hunter2", "USER app \">hunter2 x\"", "requirepass hunter2", "masterauth hunter2", "tls-key-file-pass hunter2"] {
        let keys = format!("secret = 's', config = ['hz 5', '{line}']");
        let why = exposure(&keys).expect(line);
        assert!(why.contains("line 2") && !why.contains("hunter2"), "{why}");
        assert_eq!(exposure(&format!("{keys}, allow-readable-passwords = true")), None);
    }
    for line in ["user app on #9f86 ~a>b +@all", "aclfile /users", "tls-auth-clients no"] {
        assert_eq!(exposure(&format!("secret = 's', config = ['{line}']")), None);
    }
}

#[test]
fn shards_that_cannot_work_are_refused() {
    let refusal = |name: &str, keys: &str| {
        let text = format!(
            "{FILE}instances.{name} = {{ rule = 'one', containers = 2, shards = {keys} }}
            instances.logs-7 = {{ rule = 'one', containers = 1, port = 9000 }}"
        );
        parse(text.as_bytes()).unwrap_err()
    };
    for (keys, message) in [
        ("0", "`shards` must be 1 to"),
        ("4294967295", "`shards` must be 1 to"),
        ("'2'", "line 7: "),
        ("2, journal = false", "shards needs a journal"),
        ("2, addresses = ['10.0.0.8/24']", "can't have `addresses`"),
        ("2, sentinel-port = 26379", "can't have sentinel-port"),
        ("2, read-port = 6390", "can't have `read-port`"),
        ("2, restore.journal = 'carts'", "can't have restore"),
        ("2, proxy.stale-reads = ':1'", "can't have proxy.stale-reads"),
        ("2, config = ['Cluster-Port 1']", "can't have cluster-port"),
        ("2, replay.metrics = ':1'", "the port of replay.metrics"),
        ("2, port = 6987", "carts uses port 7000 too; each shard takes 7"),
        ("2, port = 65525", "port is too high"),
    ] {
        let refusal = refusal("users", keys);
        assert!(refusal.contains(message), "{keys}: {refusal}");
    }
    assert!(refusal(&"u".repeat(39), "2").contains("its last shard: "));
    assert_eq!(
        refusal("logs", "2, port = 8000"),
        "instance logs-7: its name is reserved for a shard of logs"
    );
}

/// The declaration is very large. If the parser compared every pair of instances or hosts, this test would exceed its time limit.
#[test]
fn a_declaration_of_the_largest_size_is_checked() {
    const COUNT: usize = 40_000;
    let lines = |line: fn(usize) -> String| (1..=COUNT).map(line).collect::<String>();
    let text = format!(
        "rules.r.master = 'c'\n[clusters.c.hosts]\n{}[instances]\n{}",
        lines(|n| format!("h{n}='h{n}:1'\n")),
        lines(|n| format!("i{n}={{rule='r',containers=1,journal=false,port={n}}}\n")),
    );
    assert_eq!(parse(text.as_bytes()).unwrap().instances.len(), COUNT);
}

#[test]
fn the_store_and_the_sites_get_the_options_as_lines() {
    let text = FILE.replace(
        "= 4",
        "= 4, version = 'redis 7.4.1', restart = 'now', config = ['hz 5']",
    );
    let orders = &parse(text.as_bytes()).unwrap().instances["orders"];
    let lines = ["hz 5", "redoubt-version redis 7.4.1", "redoubt-restart now"];
    assert_eq!(
        orders
            .workload(Counts::ONE_CONTAINER, &[])
            .server()
            .unwrap()
            .config,
        lines
    );
    let stored = json!(orders);
    assert_eq!(
        stored["server"],
        json!({ "port": 6379, "config": lines, "addresses": [], "endpoints": [] })
    );
    let unknown = stored.to_string().replace("redoubt-restart", "redoubt-future");
    assert!(serde_json::from_str::<super::Instance>(&unknown).is_err());
}

#[test]
fn a_resource_shows_the_operators_keys_without_a_password() {
    let keys = "= 4, pause = true, rate-quota = 'none', restore = { journal = 'a', archive = 'https://u:hunter2@h/b' }";
    let shown = parse(FILE.replace("= 4", keys).as_bytes()).unwrap().instances["orders"].operator_keys();
    assert_eq!(
        shown["rule"],
        json!({ "master": "east", "containers": { "east": 2, "west": 2 } })
    );
    assert_eq!(
        [&shown["pause"], &shown["rateQuota"], &shown["restore"]["journal"]],
        [&json!(true), &json!("none"), &json!("a")]
    );
    let text = shown.to_string();
    assert!(!text.contains("hunter2") && !text.contains("null"), "{text}");
}

#[test]
fn the_custom_resource_has_every_key_of_an_instance() {
    let schema = include_str!("../../../../packaging/kubernetes/crd.yaml").to_ascii_lowercase();
    for unknown in ["= 4, unknown = 1", "= 4, restore.unknown = 1"] {
        // The parser's refusal lists all keys that the table can have.
        let refusal = parse(FILE.replace("= 4", unknown).as_bytes()).unwrap_err();
        let (_, keys) = refusal.split_once("expected one of ").expect(&refusal);
        for key in keys.split(", ").map(|key| key.trim_matches('`')) {
            let name = match key {
                // Each shard has its own resource, which says only that it is a shard.
                "shards" => "shard",
                // A workload without a journal has the key `plain` instead of `cell`.
                "journal" if !unknown.contains("restore") => "plain",
                _ => key,
            };
            let is_present = schema.contains(&format!(" {}:", name.replace('-', "")));
            assert!(is_present, "crd.yaml lacks the key {key}");
        }
    }
}
