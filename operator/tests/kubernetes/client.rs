//! Provides the tests' own client of an API server. Paths such as `pods/orders-0` are within the namespace `redoubt`.

use super::{array_items, as_text, wait_until};
use reqwest::Method;
use serde_json::{Value, json};

/// The requested object, or an HTTP status with a message. The status is 0 if the server did not respond.
pub(super) type ApiResult<T = Value> = Result<T, (u16, String)>;

#[derive(Clone)]
pub(super) struct Client {
    http: reqwest::Client,
    url: String,
    pub(super) token: String,
}

impl Client {
    pub(super) fn new(url: String, ca: &[u8], token: &str) -> Client {
        #[expect(deprecated, reason = "the other provider needs more than a C compiler")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let http = reqwest::Client::builder()
            .no_proxy()
            .timeout(crate::lab::WAIT_TIMEOUT)
            .tls_certs_only([reqwest::Certificate::from_pem(ca).unwrap()]);
        Client {
            http: http.build().unwrap(),
            url,
            token: token.to_owned(),
        }
    }

    pub(super) async fn as_account(&self, account: &str) -> ApiResult<Client> {
        let granted = self
            .post(&format!("serviceaccounts/{account}/token"), json!({}))
            .await?;
        Ok(Client {
            token: as_text(&granted["status"]["token"]).to_owned(),
            ..self.clone()
        })
    }

    pub(super) async fn get(&self, path: &str) -> ApiResult {
        self.send(Method::GET, path, None).await
    }

    pub(super) async fn post(&self, path: &str, object: Value) -> ApiResult {
        self.send(Method::POST, path, Some(object)).await
    }

    pub(super) async fn patch(&self, path: &str, patch: Value) -> ApiResult {
        self.send(Method::PATCH, path, Some(patch)).await
    }

    pub(super) async fn delete(&self, path: &str, options: Value) -> ApiResult {
        self.send(Method::DELETE, path, Some(options)).await
    }

    /// Waits until an object exists and meets the condition.
    pub(super) async fn wait_until(
        &self,
        description: &str,
        path: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let is_met = |result: &ApiResult| result.as_ref().is_ok_and(&condition);
        let found = wait_until(description, async || self.get(path).await, is_met).await;
        found.unwrap()
    }

    pub(super) async fn wait_until_gone(&self, path: &str) {
        let is_gone = |result: &ApiResult| matches!(result, Err((404, _)));
        let get = async || self.get(path).await;
        wait_until(&format!("the end of {path}"), get, is_gone)
            .await
            .unwrap_err();
    }

    /// The ready addresses of a Service, as the controller manager publishes them.
    pub(super) async fn endpoints(&self, service: &str) -> ApiResult<Vec<String>> {
        let path = format!("endpointslices?labelSelector=kubernetes.io/service-name={service}");
        let slices = self.get(&path).await?;
        let mut addresses = Vec::new();
        for slice in array_items(&slices["items"]) {
            for endpoint in
                array_items(&slice["endpoints"]).filter(|endpoint| endpoint["conditions"]["ready"] == true)
            {
                let ip = as_text(&endpoint["addresses"][0]);
                addresses.push(format!("{ip}:{}", slice["ports"][0]["port"]));
            }
        }
        Ok(addresses)
    }

    /// Waits until a workload's custom resource is gone, and checks that the workload's other Kubernetes objects were deleted before that
    /// resource.
    pub(super) async fn assert_removed(&self, workload: &str) {
        self.wait_until_gone(&format!("redoubtworkloads/{workload}"))
            .await;
        let has_none = |list: &Value| {
            !array_items(&list["items"]).any(|item| as_text(&item["metadata"]["name"]).contains(workload))
        };
        for kind in [
            "statefulsets",
            "services",
            "poddisruptionbudgets",
            "pods",
            "persistentvolumeclaims",
        ] {
            let list = self.get(kind).await.unwrap();
            assert!(has_none(&list), "{list}");
        }
        for kind in ["controllerrevisions", "endpointslices"] {
            self.wait_until(&format!("the collection of {kind}"), kind, has_none)
                .await;
        }
    }

    async fn send(&self, method: Method, path: &str, body: Option<Value>) -> ApiResult {
        let api_prefix = match path.split(['/', '?']).next().unwrap() {
            "" => None,
            "redoubtworkloads" => Some("apis/redoubt.io"),
            "statefulsets" | "controllerrevisions" => Some("apis/apps"),
            "jobs" => Some("apis/batch"),
            "poddisruptionbudgets" => Some("apis/policy"),
            "endpointslices" => Some("apis/discovery.k8s.io"),
            _ => Some("api"),
        };
        let prefix = api_prefix
            .map(|api_prefix| format!("/{api_prefix}/v1/namespaces/redoubt/"))
            .unwrap_or_default();
        let format = if method == Method::PATCH {
            "merge-patch+json"
        } else {
            "json"
        };
        let request = self
            .http
            .request(method, format!("{}{prefix}{path}", self.url))
            .bearer_auth(&self.token)
            .header("content-type", format!("application/{format}"))
            .body(body.map(|body| body.to_string()).unwrap_or_default());
        let transport_error = |error| (0, format!("{error:?}"));
        let response = request.send().await.map_err(transport_error)?;
        let (status, body) = (response.status(), response.text().await.map_err(transport_error)?);
        match status.is_success() {
            true => Ok(serde_json::from_str(&body).unwrap_or_else(|_| body.into())),
            false => Err((status.as_u16(), body)),
        }
    }
}
