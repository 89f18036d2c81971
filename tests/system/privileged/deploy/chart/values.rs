//! Tests that values reach the pods as the user wrote them, although Helm parses them first, and that the chart names a value whose text is
//! lost.

use super::super::containers::{as_text, documents};
use super::super::elements;
use super::CHART;
use crate::privileged::packages::repository;
use serde_json::{Value, json};
use std::process::Command;

/// Renders the chart with a values file and further flags. Returns the resources, or Helm's error. The release's name is a YAML boolean.
fn template(file: &str, flags: &str) -> Result<Vec<Value>, String> {
    template_as_given(file, &format!("--set cells.allowNoPassword=true {flags}"))
}

/// Works like [`template`], but adds no consent to cells without a password.
fn template_as_given(file: &str, flags: &str) -> Result<Vec<Value>, String> {
    let dir = tempfile::tempdir().unwrap();
    let (values, rendered) = (dir.path().join("values.yaml"), dir.path().join("rendered.yaml"));
    std::fs::write(&values, file).unwrap();
    let mut helm = Command::new("helm");
    helm.args(["template", "on", CHART, "--kube-version", "1.29.0", "--values"]);
    helm.arg(values).args(flags.split_whitespace());
    let ended = helm.current_dir(repository()).output().unwrap();
    if !ended.status.success() {
        return Err(String::from_utf8_lossy(&ended.stderr).into_owned());
    }
    std::fs::write(&rendered, ended.stdout).unwrap();
    Ok(documents(&rendered))
}

fn find<'a>(all: &'a [Value], kind: &str, name: &str) -> &'a Value {
    let is_wanted = |resource: &&Value| resource["kind"] == kind && resource["metadata"]["name"] == name;
    all.iter().find(is_wanted).unwrap()
}

/// Returns the container `name` of the StatefulSet of `component`.
fn container<'a>(all: &'a [Value], component: &str, name: &str) -> &'a Value {
    let pod = &find(all, "StatefulSet", &format!("on-redoubt-{component}"))["spec"]["template"]["spec"];
    let mut containers = elements(&pod["initContainers"]).chain(elements(&pod["containers"]));
    containers.find(|found| found["name"] == name).unwrap()
}

#[test]
fn open_cells_and_nodes_without_tls_need_consent() {
    for (values, key) in [
        ("cells.count=2", "cells.allowNoPassword=true"),
        ("cells.allowNoPassword=no", "cells.allowNoPassword=true"),
        (
            "cells.passwordSecret=p,tls.enabled=false",
            "tls.allowPlaintext=true",
        ),
        ("cells.enabled=false,tls.enabled=false", "tls.allowPlaintext=true"),
    ] {
        let error = template_as_given("", &format!("--is-upgrade --set {values}")).unwrap_err();
        assert!(error.contains(key), "{values}: {error}");
    }
    template_as_given("", "--set cells.enabled=false").unwrap();
    for (values, is_open) in [("tls.enabled=false", true), ("cells.passwordSecret=p", false)] {
        let all = template("", &format!("--set tls.allowPlaintext=true,{values}")).unwrap();
        let server = container(&all, "cells", "server")["command"].to_string();
        assert_eq!(server.contains(r#""--protected-mode","no""#), is_open, "{server}");
        let node = container(&all, "journal", "journal")["env"].to_string();
        assert_eq!(node.contains("REDOUBT_NODE_ALLOW_PLAINTEXT"), is_open, "{node}");
    }
}

#[test]
fn a_misspelled_key_is_refused_by_name() {
    for key in [
        "cell",
        "cells.paswordSecret",
        "cells.replay.arg",
        "cells.replay.envFrom[0].secretref",
        "cells.server.resources.limit",
        "journal.nodeselector",
        "tls.secrets.cells",
    ] {
        let error = template("", &format!("--set {key}=x")).unwrap_err();
        let name = key.rsplit('.').next().unwrap();
        assert!(error.contains(&format!("'{name}' not allowed")), "{key}: {error}");
    }
    // An earlier chart and a parent chart add these keys.
    template("{journal: {tcpProbe: false}, global: {a: b}, enabled: true}", "").unwrap();
}

#[test]
fn arguments_keep_their_numbers_words_and_empty_strings() {
    let file = r#"
journal: {args: [--a, 4294967296, --g, true]}
cells:
  readReplicas: 1
  proxy: {args: [--b, 1000000, --c, "off"]}
  replay: {args: [--d, 9007199254740991, --e, ""]}
  server: {args: [--maxmemory, 4294967296, --activedefrag, yes, --appendfsync, no, --save, "", --f, 99.9, -1, 0]}
"#;
    let flags = "--set journal.args={--a,4294967296,--g,true},cells.readReplicas=1,cells.proxy.args={--b,1000000,--c,off} \
        --set cells.replay.args={--d,9007199254740991,--e,} \
        --set cells.server.args={--maxmemory,4294967296,--activedefrag,yes,--appendfsync,false,--save,,--f,99.9,-1,0}";
    let all = template(file, "").unwrap();
    assert_eq!(template("", flags).unwrap(), all);
    let server = "--maxmemory 4294967296 --activedefrag yes --appendfsync no --save  --f 99.9 -1 0";
    for (component, name, expected) in [
        ("journal", "journal", "--a 4294967296 --g true"),
        ("cells", "proxy", "--b 1000000 --c off"),
        ("replicas", "proxy", "--b 1000000 --c off --takeover=never"),
        ("cells", "replay", "--d 9007199254740991 --e "),
        ("replicas", "replay", "--d 9007199254740991 --e  --follow-leader"),
        ("cells", "server", server),
        ("replicas", "server", server),
    ] {
        let words = elements(&container(&all, component, name)["command"]).map(as_text);
        let command = Vec::from_iter(words).join(" ");
        assert!(command.contains(expected), "{command}");
    }
}

#[test]
fn names_that_look_like_numbers_or_booleans_stay_text() {
    let flags = "--set cells.passwordSecret=123,cells.storageClass=no,tls.secrets.cell=1e3,service.annotations.ttl=60";
    let all = template("{cells: {storage: 21474836480}, image: {tag: 20240101}}", flags).unwrap();
    assert_eq!(container(&all, "cells", "proxy")["image"], "redoubt:20240101");
    let password = &container(&all, "cells", "server")["env"][0]["valueFrom"];
    assert_eq!(password["secretKeyRef"]["name"], "123");
    let set = &find(&all, "StatefulSet", "on-redoubt-cells")["spec"];
    assert_eq!(set["selector"]["matchLabels"]["app.kubernetes.io/instance"], "on");
    let volumes = elements(&set["template"]["spec"]["volumes"]);
    let secrets = Vec::from_iter(volumes.map(|volume| as_text(&volume["secret"]["secretName"])));
    assert_eq!(secrets, ["1e3", "123"]);
    let claim = &set["volumeClaimTemplates"][0]["spec"];
    assert_eq!(claim["storageClassName"], "no");
    assert_eq!(claim["resources"]["requests"]["storage"], 21_474_836_480_u64);
    let service = find(&all, "Service", "on-redoubt");
    assert_eq!(service["metadata"]["annotations"], json!({"ttl": "60"}));
}

#[test]
fn a_switch_means_the_same_in_every_spelling() {
    let render = |flag: &str, on: &str, off: &str| {
        let flags = format!(
            "--is-upgrade {flag} ipv6={on},tls.enabled={off},tls.allowPlaintext={on},journal.bootstrapOnUpgrade={off},journal.leaderPlacement={off},\
             cells.shareProcessNamespace={off}"
        );
        template("", &flags).unwrap()
    };
    let expected = render("--set", "true", "false");
    assert!(expected.iter().all(|resource| resource["kind"] != "Job"));
    assert_eq!(render("--set", "yes", "no"), expected);
    assert_eq!(render("--set", "On", "Off"), expected);
    assert_eq!(render("--set-string", "true", "false"), expected);
}

#[test]
fn a_value_whose_text_is_lost_is_refused_by_name() {
    let server = |args: &str| format!("cells: {{server: {{args: [{args}]}}}}");
    for (file, name) in [
        (server("--user, alice, on"), "cells.server.args[2]"),
        (server("--requirepass, yes"), "args[1] (after --requirepass)"),
        (server("--notify-keyspace-events, n"), "cells.server.args[1]"),
        (server("--maxmemory, 9007199254740993"), "cells.server.args[1]"),
        (server("--save, null"), "cells.server.args[1]"),
        (server("--maxmemory: 4gb"), "cells.server.args[0]"),
        ("cells: {passwordSecret: no}".into(), "cells.passwordSecret"),
        ("journal: {otherNodes: [no, b]}".into(), "journal.otherNodes[0]"),
        (
            "service: {annotations: {internal: yes}}".into(),
            "service.annotations.internal",
        ),
    ] {
        let error = template(&file, "").unwrap_err();
        assert!(
            error.contains(name) && error.contains("put it in quotes"),
            "{file}: {error}"
        );
    }
    for (value, expected) in [
        ("tls.enabled=maybe", "tls.enabled must be true or false"),
        ("dnsCacheSeconds=30s", "dnsCacheSeconds must be a whole number"),
        ("journal.args=--a", "journal.args must be a list"),
    ] {
        let error = template("", &format!("--set {value}")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
