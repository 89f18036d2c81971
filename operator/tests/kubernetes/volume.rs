//! Provides a Pod's volumes as directories.

use super::client::ApiResult;
use super::kubelet::Node;
use super::{array_items, as_text};
use k8s_openapi::ByteString;
use serde::Deserialize;
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;

/// Creates or updates a volume, and returns its directory. The directory of a PersistentVolumeClaim is named after the claim's UID, so a
/// new claim starts with an empty directory.
pub(super) async fn prepare(node: &Node, pod: &Value, volume: &Value) -> ApiResult<PathBuf> {
    let uid = as_text(&pod["metadata"]["uid"]);
    let mut id = format!("{uid}-{}", as_text(&volume["name"]));
    let mut files: Vec<(String, Vec<u8>)> = Vec::new();
    let entries = |object: Value| object["data"].as_object().cloned().into_iter().flatten();
    if let Some(name) = volume["persistentVolumeClaim"]["claimName"].as_str() {
        let claim = node.api.get(&format!("persistentvolumeclaims/{name}")).await?;
        if claim["status"]["phase"] != "Bound" {
            let bound = json!({ "status": { "phase": "Bound" } });
            node.api
                .patch(&format!("persistentvolumeclaims/{name}/status"), bound)
                .await?;
        }
        id = as_text(&claim["metadata"]["uid"]).to_owned();
    } else if let Some(name) = volume["configMap"]["name"].as_str() {
        let map = node.api.get(&format!("configmaps/{name}")).await?;
        files.extend(entries(map).map(|(key, value)| (key, as_text(&value).into())));
    } else if let Some(name) = volume["secret"]["secretName"].as_str() {
        let secret = node.api.get(&format!("secrets/{name}")).await?;
        let decode = |value: &Value| ByteString::deserialize(value).map(|bytes| bytes.0);
        for item in array_items(&volume["secret"]["items"]) {
            let content = decode(&secret["data"][as_text(&item["key"])]);
            let content = content.unwrap_or_else(|_| panic!("{name} lacks {item}"));
            files.push((as_text(&item["path"]).to_owned(), content));
        }
        if files.is_empty() {
            files.extend(entries(secret).map(|(key, value)| (key, decode(&value).unwrap())));
        }
    } else if volume["projected"].is_object() {
        let name = as_text(&pod["spec"]["serviceAccountName"]);
        let account = node.api.as_account(name).await?;
        files.push(("token".into(), account.token.into()));
        files.push(("ca.crt".into(), fs::read(node.dir.join("cert.pem")).unwrap()));
        files.push(("namespace".into(), as_text(&pod["metadata"]["namespace"]).into()));
    } else {
        assert!(volume["emptyDir"].is_object(), "unknown volume {volume}");
    }
    let dir = node.dir.join("volumes").join(id);
    fs::create_dir_all(&dir).unwrap();
    for (name, content) in files {
        if fs::read(dir.join(&name)).ok().as_ref() != Some(&content) {
            fs::write(dir.join(".new"), content).unwrap();
            fs::rename(dir.join(".new"), dir.join(name)).unwrap();
        }
    }
    Ok(dir)
}
