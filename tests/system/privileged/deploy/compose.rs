//! The compose file follows the Compose specification, and its services make a cluster with TLS.

use super::containers::{Container, Engine, MODULE, as_text, check, documents, tool};
use super::elements;
use crate::privileged::packages::page::Page;
use crate::privileged::packages::repository;

pub(super) const FILE: &str = "packaging/container/compose.yaml";

#[test]
fn the_file_passes_the_schema_and_a_wrong_field_does_not() {
    let validate = |yaml: &str| {
        check(
            tool("check-jsonschema").args(["--builtin-schema", "vendor.compose-spec"]),
            yaml,
        )
    };
    let yaml = std::fs::read_to_string(repository().join(FILE)).unwrap();
    let (passed, printed) = validate(&yaml);
    assert!(passed, "{printed}");
    let (passed, printed) = validate(&yaml.replace("stop_grace_period", "stop_grace"));
    assert!(!passed && printed.contains("stop_grace"), "{printed}");
}

#[tokio::test]
async fn the_compose_services_form_a_cluster_with_tls() {
    let [up] = Page::read("deploy.md").take("Containers");
    up.skip(
        &[
            &format!("docker compose --file {FILE} up --detach"),
            &format!("docker compose --file {FILE} run --rm bootstrap redoubt status"),
        ],
        "they need a container engine",
    );
    let file = documents(&repository().join(FILE)).remove(0);
    let containers = file["services"]
        .as_object()
        .unwrap()
        .iter()
        .map(|(name, service)| {
            let variables = service["environment"].as_object().into_iter().flatten();
            let mounts = elements(&service["volumes"]).map(|mount| {
                let (volume, path) = as_text(mount).trim_end_matches(":ro").split_once(':').unwrap();
                assert!(file["volumes"].get(volume).is_some(), "{volume} is not declared");
                (volume.to_owned(), path.to_owned())
            });
            let is_stock = as_text(&service["image"]).contains("/redis:");
            let entrypoint = if is_stock { "docker-entrypoint.sh " } else { "" };
            Container {
                host: name.clone(),
                is_root: service["user"] == "0:0",
                command: format!("{entrypoint}{}", as_text(&service["command"])),
                variables: variables
                    .map(|(name, value)| format!("{name}={}", as_text(value)))
                    .collect(),
                mounts: mounts.collect(),
            }
        });
    let engine = Engine::boot(containers.collect());
    // This script imitates the Redis image's entrypoint. Its arguments are the server's flags, with or without `redis-server` before them.
    // It adds the image's modules.
    let entrypoint = "/usr/bin/docker-entrypoint.sh";
    let script = format!(
        "#!/bin/sh\n[ $1 != redis-server ] || shift\nexec redis-server \"$@\" --loadmodule {MODULE}\n"
    );
    engine.machine.write(entrypoint, &script);
    engine.machine.run(&format!("chmod 755 {entrypoint}"));
    engine.assert_tls();
    // Every `docker compose up` runs this container, so the container must also succeed when an earlier run has already filled its volumes.
    for _ in 0..2 {
        engine.run_to_completion("sh -c 'redoubt certs", "");
    }
    engine
        .assert_serves(
            ["docker-entrypoint.sh", "redoubt bootstrap", "redoubt bootstrap"],
            "",
        )
        .await;
}
