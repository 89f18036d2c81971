//! Turns an archive's URL or path into an object store.

use crate::limits::{BYTES_PER_SECOND_MIN, RESPONSE_SILENCE_MAX, RETRY_MAX, UPLOAD_GRACE};
use crate::timeouts::TimeoutConnector;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreScheme, RetryConfig, parse_url_opts};
use std::sync::Arc;
use url::Url;

/// The prefixes of the environment variables that configure stores.
const VARIABLE_PREFIXES: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];

/// Builds a cloud store for a URL, configured by the same variables as the vendor's tools. A request has no overall timeout unless a
/// variable sets one.
macro_rules! store {
    ($builder:ty, $url:expr, $variables:expr, $connector:expr) => {{
        let retry = RetryConfig {
            retry_timeout: RETRY_MAX,
            ..RetryConfig::default()
        };
        let builder = <$builder>::new()
            .with_url($url.as_str())
            .with_client_options(ClientOptions::new().with_timeout_disabled())
            .with_retry(retry)
            .with_http_connector($connector);
        let builder = $variables.into_iter().fold(builder, |builder, (name, value)| {
            match name.to_ascii_lowercase().parse() {
                Ok(key) => builder.with_config(key, value),
                Err(_) => builder,
            }
        });
        builder
            .build()
            .map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
    }};
}

/// Returns the store that `text` names, and the path in that store. `text` is a URL or the path of a directory.
///
/// # Errors
/// When `text` or the store's configuration is invalid.
pub(crate) fn parse_location(text: &str) -> Result<(Arc<dyn ObjectStore>, Path), String> {
    let url = if text.contains("://") {
        Url::parse(text).map_err(|e| e.to_string())?
    } else {
        let path = std::path::absolute(text).map_err(|e| e.to_string())?;
        Url::from_file_path(path).map_err(|()| "it is not a valid path".to_owned())?
    };
    let (scheme, root) = ObjectStoreScheme::parse(&url).map_err(|e| e.to_string())?;
    if scheme == ObjectStoreScheme::Local {
        // A write that is reported as done must survive a power cut.
        let store: Arc<dyn ObjectStore> = Arc::new(LocalFileSystem::new().with_fsync(true));
        return Ok((store, root));
    }
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let (name, value) = (name.into_string().ok()?, value.into_string().ok()?);
        let known = VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        known.then_some((name, value))
    });
    let connector = TimeoutConnector {
        silence_max: RESPONSE_SILENCE_MAX,
        upload_grace: UPLOAD_GRACE,
        bytes_per_second_min: BYTES_PER_SECOND_MIN,
    };
    Ok((store_at(&url, &scheme, variables.collect(), connector)?, root))
}

/// Builds the cloud store at `url`, configured by `variables`.
///
/// # Errors
/// When the URL or a variable is invalid.
pub(crate) fn store_at(
    url: &Url,
    scheme: &ObjectStoreScheme,
    variables: Vec<(String, String)>,
    connector: TimeoutConnector,
) -> Result<Arc<dyn ObjectStore>, String> {
    // Installing fails if the process already has a TLS crypto provider. That provider is then used.
    let _already_installed = rustls::crypto::ring::default_provider().install_default();
    let store = match scheme {
        ObjectStoreScheme::AmazonS3 => store!(AmazonS3Builder, url, variables, connector),
        ObjectStoreScheme::GoogleCloudStorage => store!(GoogleCloudStorageBuilder, url, variables, connector),
        ObjectStoreScheme::MicrosoftAzure => store!(MicrosoftAzureBuilder, url, variables, connector),
        _ => parse_url_opts(url, variables).map(|(store, _)| store.into()),
    };
    store.map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_urls_are_parsed_into_store_locations() {
        let root = |text: &str| parse_location(text).map(|(_, root)| root.to_string());
        assert_eq!(root("/backup/redis"), Ok("backup/redis".to_owned()));
        assert_eq!(root("file:///backup/redis"), Ok("backup/redis".to_owned()));
        assert!(root("backup").unwrap().ends_with("/backup"), "from where we are");
        assert!(root("ftp://host/backup").is_err());
        assert!(root("s3:///backup").is_err());
    }
}
