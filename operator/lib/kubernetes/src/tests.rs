//! Tests the functions that do no I/O, with tables of cases. operator/tests/kubernetes.rs tests the rest against real API servers.

mod read_replicas;

use crate::group::Group;
use crate::objects::{WorkloadPart, is_surplus};
use crate::pod_settings::{PodSettings, SiteConfig};
use crate::resource::{Removals, WorkloadSpec};
use crate::{pod, report};
use redoubt_workload::{Status, Token};
use serde_json::{Value, from_value, json};

fn config_of(cluster: Value) -> SiteConfig {
    SiteConfig {
        cluster: from_value(cluster).unwrap(),
        pods: PodSettings::default(),
    }
}

fn config() -> SiteConfig {
    config_of(json!({ "namespace": "redoubt", "image": "redoubt" }))
}

fn spec(kind: &str, body: Value) -> WorkloadSpec {
    let workload = json!({ "name": "orders", "containers": 2, kind: body });
    from_value(json!({ "site": "east", "token": { "epoch": 1, "task": 1 }, "workload": workload })).unwrap()
}

fn server() -> Value {
    json!({ "port": 6379, "endpoints": ["a:7100"] })
}

fn cell(server: Value) -> WorkloadSpec {
    spec("cell", json!({"server": server}))
}

fn client_service(spec: &WorkloadSpec) -> Value {
    let service = WorkloadPart::ClientService.desired_object(Group::Main, &config(), &json!({}), spec, None);
    service.unwrap()
}

#[test]
fn a_pods_status_gives_its_containers_state() {
    let pending = |why: &str| Status::Pending(why.to_owned());
    let ended = |why: &str| Status::Ended(why.to_owned());
    let killed = json!({ "terminated": { "exitCode": 137, "reason": "OOMKilled" } });
    let waiting = |reason| json!({ "waiting": { "reason": reason } });
    let pod_status = |name: &str, state: &Value, last: &Value| {
        json!({
            "initContainerStatuses": [{ "name": name, "state": state, "lastState": last }],
            "containerStatuses": [{ "name": "proxy", "state": { "running": {} } }],
        })
    };
    let none = json!({});
    let rows = [
        (json!({}), pending("its Pod is starting")),
        (
            json!({ "conditions": [{ "type": "PodScheduled", "message": "no node fits" }] }),
            pending("no node fits"),
        ),
        (
            pod_status("server", &waiting("ErrImagePull"), &none),
            pending("the server waits: ErrImagePull"),
        ),
        (
            pod_status("server", &json!({ "running": {} }), &killed),
            Status::Running,
        ),
        (pod_status("mesh-init", &killed, &none), Status::Running),
        (
            pod_status("server", &killed, &none),
            ended("the server exited with code 137: OOMKilled"),
        ),
        (
            pod_status("replay", &waiting("CrashLoopBackOff"), &killed),
            ended("the replay exited with code 137: OOMKilled"),
        ),
        (
            json!({ "phase": "Failed", "reason": "Evicted" }),
            ended("its Pod has ended: Evicted"),
        ),
    ];
    let spec = cell(server());
    for (status, expected) in rows {
        let pods = [json!({ "metadata": { "name": "orders-1" }, "status": status })];
        let containers = report::deployed(&config(), &none, &spec, &pods).containers;
        assert_eq!(containers[0].status, pending("its Pod does not exist yet"));
        assert_eq!(containers[1].status, expected, "{status}");
    }
}

/// An upgrade restarts every Pod whose template has another checksum.
#[test]
fn the_released_templates_keep_their_checksums() {
    let tls = json!({ "namespace": "n", "image": "r", "tls-secret": "cells", "peer-domain": "east", "ipv6": true, "server-command": "$a" });
    let tls = config_of(tls);
    let with = |lines: &[&str]| {
        let mut server = server();
        (server["secret"], server["config"]) = (json!("new"), json!(lines));
        server
    };
    let everything = with(&[
        "maxmemory 1gb",
        "loadmodule /$a.so",
        "loadmodule /b.so x",
        "redoubt-second-secret old",
        "redoubt-tls-secret clients",
        "redoubt-sentinel-port 26379",
        "redoubt-restart monday",
    ]);
    let own_module = json!({ "server": with(&["loadmodule /a.so"]), "replay": { "redis-module": "/b.so" } });
    let shard = cell(with(&["redoubt-shard true"]));
    let rows = [
        (Group::Main, config(), cell(server())),
        (Group::Main, tls.clone(), cell(server())),
        (Group::Main, config(), spec("cell", own_module)),
        (Group::Main, tls.clone(), cell(everything)),
        (Group::Main, config(), shard.clone()),
        (Group::Main, tls.clone(), shard),
        (Group::ReadReplicas, tls, cell(with(&[]))),
        (Group::Main, config(), spec("plain", with(&[]))),
    ];
    let found = rows.map(|(group, config, spec)| {
        pod::revision(&pod::template(group, &config, &spec).unwrap()).to_owned()
    });
    assert_eq!(
        found.join(" "),
        "534e97f9 689dcf90 d0101a09 02b106cd b5528762 7e557227 7ac44ff8 d7f07fcc"
    );
}

#[test]
fn only_a_server_without_a_secret_leaves_the_protected_mode() {
    for (secret, line) in [
        (json!(null), "protected-mode no"),
        (json!("orders"), "protected-mode yes"),
    ] {
        let mut server = server();
        server["secret"] = secret;
        for (spec, container) in [
            (cell(server.clone()), "/spec/initContainers/1"),
            (spec("plain", server), "/spec/containers/0"),
        ] {
            let template = pod::template(Group::Main, &config(), &spec).unwrap();
            let lines = template.pointer(container).unwrap()["command"].as_array();
            assert_eq!(lines.unwrap().last().unwrap(), line);
        }
    }
}

#[test]
fn only_a_change_that_affects_a_pod_makes_it_outdated() {
    // Each row holds a server's field, its new value, and two flags. The first flag says whether a plain server needs a restart, and the
    // second says whether a cell does.
    let rows = [
        ("port", json!(7000), [true, true]),
        ("config", json!(["maxmemory 1gb"]), [true, true]),
        ("secret", json!("orders"), [true, true]),
        ("endpoints", json!(["b:7100"]), [false, true]),
        (
            "addresses",
            json!([{ "ip": "10.0.0.1", "prefix": 24 }]),
            [false, false],
        ),
    ];
    let revisions = |server: Value| {
        [spec("plain", server.clone()), cell(server)]
            .map(|spec| pod::revision(&pod::template(Group::Main, &config(), &spec).unwrap()).to_owned())
    };
    for (field, value, expected) in rows {
        let mut changed = server();
        changed[field] = value;
        let (before, after) = (revisions(server()), revisions(changed));
        assert_eq!([0, 1].map(|n| before[n] != after[n]), expected, "{field}");
    }
}

#[test]
fn a_proxy_gets_its_zone_and_the_servers_limit_and_outlasts_its_place_in_the_service() {
    let mut config = config();
    config
        .cluster
        .resources
        .server
        .limits
        .insert("memory".into(), "1Gi".into());
    let template = pod::template(Group::Main, &config, &cell(server())).unwrap();
    let proxy = &template["spec"]["containers"][0];
    let [.., zone, limit] = &proxy["env"].as_array().unwrap()[..] else {
        panic!("{proxy}")
    };
    assert_eq!(zone["name"], "REDOUBT_PROXY_ZONE");
    assert_eq!(
        zone["valueFrom"]["fieldRef"]["fieldPath"],
        "metadata.labels['topology.kubernetes.io/zone']"
    );
    assert_eq!(limit["valueFrom"]["resourceFieldRef"]["containerName"], "server");
    assert_eq!(proxy["lifecycle"]["preStop"]["exec"]["command"][0], "sleep");
    let plain = pod::template(Group::Main, &config, &spec("plain", server())).unwrap();
    assert!(!plain.to_string().contains("ZONE"));
}

#[test]
fn each_setting_of_the_pods_reaches_the_template_and_its_checksum() {
    let template = |pods: Value| {
        let config = SiteConfig {
            pods: from_value(pods).unwrap(),
            ..config()
        };
        pod::template(Group::Main, &config, &cell(server())).unwrap()
    };
    let default = template(json!({}));
    let spread = &default["spec"]["topologySpreadConstraints"][0];
    assert_eq!(spread["whenUnsatisfiable"], "ScheduleAnyway");
    let rows = [
        (
            json!({ "labels": { "team": "a" } }),
            "/metadata/labels/team",
            json!("a"),
        ),
        (
            json!({ "annotations": { "team": "a" } }),
            "/metadata/annotations/team",
            json!("a"),
        ),
        (
            json!({ "tolerations": [{ "key": "a" }] }),
            "/spec/tolerations/0/key",
            json!("a"),
        ),
        (
            json!({ "affinity": { "nodeAffinity": { "a": 1 } } }),
            "/spec/affinity/nodeAffinity/a",
            json!(1),
        ),
        (
            json!({ "priority-class-name": "a" }),
            "/spec/priorityClassName",
            json!("a"),
        ),
        (
            json!({ "service-account-name": "a" }),
            "/spec/serviceAccountName",
            json!("a"),
        ),
        (
            json!({ "security-context": { "runAsUser": 7 } }),
            "/spec/securityContext/runAsUser",
            json!(7),
        ),
        (
            json!({ "security-context": { "fsGroup": "" } }),
            "/spec/securityContext/fsGroup",
            Value::Null,
        ),
        (
            json!({ "topology-spread-constraints": [{ "maxSkew": 2 }] }),
            "/spec/topologySpreadConstraints/0/labelSelector",
            spread["labelSelector"].clone(),
        ),
    ];
    for (pods, path, expected) in rows {
        let changed = template(pods);
        assert_eq!(changed.pointer(path).unwrap_or(&Value::Null), &expected, "{path}");
        assert_ne!(pod::revision(&changed), pod::revision(&default), "{path}");
        assert!(changed["spec"]["affinity"]["podAntiAffinity"].is_object());
    }
    let reserved = template(json!({ "labels": { crate::group::WORKLOAD_LABEL: "other" } }));
    assert_eq!(reserved, default);
}

#[test]
fn a_replay_requires_the_password_of_its_server() {
    let requires_password = |server: Value| {
        let template = pod::template(Group::Main, &config(), &cell(server)).unwrap();
        let variables = template["spec"]["initContainers"][0]["env"].to_string();
        variables.contains("REDOUBT_REPLAY_LISTEN_PASSWORD_FILE")
    };
    let mut guarded = server();
    guarded["secret"] = json!("orders");
    assert!(requires_password(guarded) && !requires_password(server()));
}

#[test]
fn a_server_drops_the_byte_order_mark_of_its_password() {
    let template = pod::template(Group::Main, &config(), &spec("plain", server())).unwrap();
    let script = template["spec"]["containers"][0]["command"][2].as_str().unwrap();
    let script = script
        .replace("$$", "$")
        .replace("/run/redoubt/server.conf", "/dev/stdout");
    let line = r#"printf '\357\273\277a"b\r\n' | sh -ec "$0" true /dev/stdin"#;
    for locale in ["C", "C.UTF-8"] {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", line, &script]).env("LC_ALL", locale);
        let ended = shell.output().unwrap();
        let written = String::from_utf8(ended.stdout).unwrap();
        assert!(written.contains(r#"requirepass "a\"b""#), "{locale}: {written:?}");
    }
}

#[test]
fn a_cells_probe_waits_for_dns_only_if_cells_use_names() {
    for (domain, seconds, after) in [
        (None, None, 0),
        (Some("east"), None, 30),
        (Some("east"), Some(5), 5),
    ] {
        let mut config = config();
        (config.cluster.peer_domain, config.cluster.dns_cache_seconds) = (domain.map(str::to_owned), seconds);
        let template = pod::template(Group::Main, &config, &cell(server())).unwrap();
        let probe = &template["spec"]["containers"][0]["readinessProbe"];
        let expected = format!("/ready?caught-up&after={after}s");
        assert_eq!(probe["httpGet"]["path"], expected);
    }
}

#[test]
fn pods_can_listen_on_ipv6() {
    let mut config = config();
    config.cluster.ipv6 = true;
    let cell = pod::template(Group::Main, &config, &cell(server()))
        .unwrap()
        .to_string();
    for flag in [
        "--listen=[::]:6379",
        "--metrics=[::]:6382",
        "--advertise=[$(POD_IP)]:6379",
    ] {
        assert!(cell.contains(flag), "{flag}");
    }
    let plain = pod::template(Group::Main, &config, &spec("plain", server())).unwrap();
    assert!(plain.to_string().contains("bind 0.0.0.0 ::"));
}

#[test]
fn the_only_cell_of_a_cluster_gets_clients_before_it_is_ready() {
    for (containers, expected) in [(1, json!(true)), (2, Value::Null)] {
        let mut spec = cell(server());
        spec.workload.containers = containers;
        let service = client_service(&spec);
        assert_eq!(service["spec"]["publishNotReadyAddresses"], expected);
    }
}

#[test]
fn a_replay_loads_the_modules_of_its_server() {
    let mut server = server();
    server["config"] = json!(["loadmodule /modules/rejson.so"]);
    let template = pod::template(Group::Main, &config(), &cell(server)).unwrap();
    let command = |n: usize| template["spec"]["initContainers"][n]["command"].to_string();
    assert!(command(0).contains("--redis-module=/modules/rejson.so"));
    assert!(command(1).contains("loadmodule /modules/rejson.so"));
}

#[test]
fn a_plain_service_selects_the_master_or_nothing() {
    for (route, pod) in [("", ""), ("east-1", "orders-1"), ("west-1", ""), ("east-2", "")] {
        let spec = WorkloadSpec {
            route: route.to_owned(),
            ..spec("plain", server())
        };
        let selector = &client_service(&spec)["spec"]["selector"];
        assert_eq!(selector["statefulset.kubernetes.io/pod-name"], pod, "{route}");
    }
}

#[test]
fn only_the_claims_beyond_the_count_are_deleted() {
    let rows = [
        ("data-orders-1", false),
        ("data-orders-2", true),
        ("data-orders-10", true),
        ("data-orders-2-0", false),
        ("copy-2", false),
    ];
    for (name, expected) in rows {
        let claim = json!({ "metadata": { "name": name } });
        assert_eq!(is_surplus(&claim, &spec("plain", server())), expected, "{name}");
    }
}

#[test]
fn a_removal_outdates_earlier_tokens() {
    let mut removals = Removals::default();
    removals.record("carts", Token { epoch: 1, task: 3 }).unwrap();
    removals.record("orders", Token { epoch: 2, task: 7 }).unwrap();
    assert_eq!(json!(removals), json!({ "epoch": 2, "tasks": { "orders": 7 } }));
    let rows = [
        ("orders", 2, 6, false),
        ("orders", 2, 7, true),
        ("orders", 3, 1, true),
        ("carts", 1, 2, false),
        ("carts", 2, 6, true),
    ];
    for (name, epoch, task, is_accepted) in rows {
        let token = Token { epoch, task };
        let outcome = removals.check(name, token);
        assert_eq!(outcome.is_ok(), is_accepted, "{name} {token:?}");
    }
}

#[test]
fn options_choose_the_images_the_secrets_and_the_ports() {
    let config = json!({ "namespace": "n", "image": "r:{product}-{version}", "tls-secret": "cells", "peer-domain": "east" });
    let config = config_of(config);
    let with = |options: &[&str]| {
        let mut server = server();
        server["secret"] = json!("new");
        server["config"] = options.iter().map(|option| format!("redoubt-{option}")).collect();
        cell(server)
    };
    assert!(
        pod::template(Group::Main, &config, &with(&[])).is_err(),
        "the image needs a version"
    );
    let all = [
        "version valkey 8.1.8",
        "second-secret old",
        "tls-secret clients",
        "sentinel-port 26379",
    ];
    let template = pod::template(Group::Main, &config, &with(&all)).unwrap();
    let text = template.to_string();
    let expected = r#""r:valkey-8.1.8" =valkey-server "secretName":"old" "secretName":"clients" --listen=none
        --tls-listen=0.0.0.0:6379 --sentinel-tls-listen=0.0.0.0:26379"#;
    for part in expected.split_whitespace() {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains("redoubt-version"), "{text}");
    assert_eq!(client_service(&with(&all))["spec"]["ports"][1]["port"], 26379);
    let restarted = pod::template(
        Group::Main,
        &config,
        &with(&[&all[..], &["restart now"]].concat()),
    )
    .unwrap();
    assert_ne!(pod::revision(&restarted), pod::revision(&template));
}

#[test]
fn a_shards_pod_runs_in_cluster_mode_on_loopback() {
    let mut server = server();
    server["config"] = json!(["redoubt-shard true"]);
    let template = pod::template(Group::Main, &config(), &cell(server))
        .unwrap()
        .to_string();
    for expected in [
        "--shard-bus=127.0.0.1:6384",
        "cluster-port 6385",
        "cluster-enabled yes",
        "bind 127.0.0.1",
    ] {
        assert!(template.contains(expected), "{expected}: {template}");
    }
    assert!(
        !template.contains("replicaof") && !template.contains("redoubt-shard"),
        "{template}"
    );
}

/// Returns a server with every option, once as typed keys and once as lines.
fn server_with_all_options() -> (Value, Value) {
    let (mut with_keys, mut with_lines) = (server(), server());
    let mut lines = Vec::new();
    for (key, value, line) in [
        ("version", json!("valkey 8.1.8"), "version valkey 8.1.8"),
        ("restart", json!("2"), "restart 2"),
        ("secondSecret", json!("old"), "second-secret old"),
        ("tlsSecret", json!("clients"), "tls-secret clients"),
        (
            "tlsClientCertificates",
            json!(true),
            "tls-client-certificates true",
        ),
        ("sentinelPort", json!(26379), "sentinel-port 26379"),
        ("shard", json!(true), "shard true"),
        ("readReplicas", json!(2), "read-replicas 2"),
        ("readPort", json!(6390), "read-port 6390"),
    ] {
        with_keys[key] = value;
        lines.push(format!("redoubt-{line}"));
    }
    with_lines["config"] = json!(lines);
    (with_keys, with_lines)
}

#[test]
fn typed_keys_and_lines_mean_the_same_and_both_are_written() {
    let (with_keys, with_lines) = server_with_all_options();
    let old = spec(
        "cell",
        json!({ "server": with_lines, "replay": { "archive": "/a", "archive-keep": "1d" } }),
    );
    let new = spec(
        "cell",
        json!({ "server": with_keys, "archive": "/a", "archiveKeep": "1d" }),
    );
    assert_eq!(old, new);
    assert_eq!(
        spec("plain", with_lines.clone()),
        spec("plain", with_keys.clone())
    );

    let written = old.to_json();
    let cell = &written["workload"]["cell"];
    assert_eq!([&cell["archive"], &cell["archiveKeep"]], ["/a", "1d"]);
    assert_eq!(cell["server"]["config"], with_lines["config"]);
    for (key, value) in with_keys.as_object().unwrap() {
        assert_eq!(cell["server"][key], *value, "{key}");
    }
    assert_eq!(from_value::<WorkloadSpec>(written).unwrap(), old);
}

#[test]
fn the_schema_has_a_key_for_every_option() {
    let schema = include_str!("../../../../packaging/kubernetes/crd.yaml");
    let (with_keys, _) = server_with_all_options();
    for key in json!(redoubt_workload::Options::default())
        .as_object()
        .unwrap()
        .keys()
    {
        assert!(schema.contains(&format!(" {key}:")), "crd.yaml lacks {key}");
        assert!(!with_keys[key].is_null(), "the tests lack {key}");
    }
}

#[test]
fn a_typed_key_counts_before_its_line_and_equal_lines_keep_their_order() {
    let mut server = server();
    server["config"] = json!(["redoubt-restart monday", "hz 5"]);
    for (restart, expected) in [
        ("monday", ["redoubt-restart monday", "hz 5"]),
        ("tuesday", ["hz 5", "redoubt-restart tuesday"]),
    ] {
        server["restart"] = json!(restart);
        assert_eq!(cell(server.clone()).server().unwrap().0.config, expected);
    }
}

#[test]
fn an_invalid_option_gives_no_pod_until_an_action_corrects_it() {
    for (key, value) in [("config", json!(["redoubt-future x"])), ("version", json!("7"))] {
        let mut invalid = server();
        invalid[key] = value;
        let before = cell(invalid);
        assert!(pod::template(Group::Main, &config(), &before).is_err(), "{key}");
        let (token, apply) = (
            before.token,
            redoubt_workload::Action::Apply(cell(server()).workload),
        );
        let after = WorkloadSpec::after_action(Some(before), "east", token, &apply);
        assert_eq!(after.unwrap(), cell(server()), "{key}");
    }
}
