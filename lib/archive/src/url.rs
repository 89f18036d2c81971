//! Turns an archive's URL or path into an object store.

use crate::limits::{BYTES_PER_SECOND_MIN, RESPONSE_SILENCE_MAX, RETRIES_MAX, RETRY_MAX, UPLOAD_GRACE};
use crate::timeouts::TimeoutConnector;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreScheme, RetryConfig, parse_url_opts};
use std::path::PathBuf;
use std::sync::Arc;
use url::Url;

/// The prefixes of the environment variables that configure stores.
const VARIABLE_PREFIXES: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];
/// A variable whose name has one of these words holds a secret.
const SECRET_WORDS: [&str; 3] = ["KEY", "SECRET", "TOKEN"];

/// Builds a cloud store for a URL, configured by the same variables as the vendor's tools. A request has no overall timeout unless a
/// variable sets one.
macro_rules! store {
    ($builder:ty, $url:expr, $variables:expr, $connector:expr) => {{
        let retry = RetryConfig {
            max_retries: $connector.retries_max,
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

fn parse_url(text: &str) -> Result<Url, String> {
    if text.contains("://") {
        return Url::parse(text).map_err(|e| e.to_string());
    }
    let path = std::path::absolute(text).map_err(|e| e.to_string())?;
    Url::from_file_path(path).map_err(|()| "it is not a valid path".to_owned())
}

/// Returns the directory that `text` names, or `None` for an object store.
pub(crate) fn directory_of(text: &str) -> Option<PathBuf> {
    let url = parse_url(text).ok().filter(|url| url.scheme() == "file")?;
    url.to_file_path().ok()
}

/// Returns the prefix of the variables that configure the store at `text`, or `None` if it is no cloud store.
pub(crate) fn variable_prefix(text: &str) -> Option<&'static str> {
    match ObjectStoreScheme::parse(&parse_url(text).ok()?).ok()?.0 {
        ObjectStoreScheme::AmazonS3 => Some("AWS_"),
        ObjectStoreScheme::MicrosoftAzure => Some("AZURE_"),
        ObjectStoreScheme::GoogleCloudStorage => Some("GOOGLE_"),
        _ => None,
    }
}

/// Whether the store whose variables begin with `prefix` reads the variable `name`.
pub(crate) fn is_known_variable(prefix: &str, name: &str) -> bool {
    let key = name.to_ascii_lowercase();
    name.starts_with(prefix)
        && match prefix {
            "AWS_" => key.parse::<AmazonS3ConfigKey>().is_ok(),
            "AZURE_" => key.parse::<AzureConfigKey>().is_ok(),
            _ => key.parse::<GoogleConfigKey>().is_ok(),
        }
}

/// Returns the environment variables of this process.
pub(crate) fn process_variables() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Returns the store that `text` names, and the path in that store. `text` is a URL or the path of a directory.
///
/// # Errors
/// When `text` or the store's configuration is invalid. The message has no secret of `variables`.
pub(crate) fn parse_location(
    text: &str,
    variables: &[(String, String)],
) -> Result<(Arc<dyn ObjectStore>, Path), String> {
    let url = parse_url(text)?;
    let (scheme, root) = ObjectStoreScheme::parse(&url).map_err(|e| e.to_string())?;
    if scheme == ObjectStoreScheme::Local {
        // A write that is reported as done must survive a power cut.
        let store: Arc<dyn ObjectStore> = Arc::new(LocalFileSystem::new().with_fsync(true));
        return Ok((store, root));
    }
    let mut variables = variables.to_vec();
    variables.retain(|(name, _)| VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)));
    let connector = TimeoutConnector {
        silence_max: RESPONSE_SILENCE_MAX,
        upload_grace: UPLOAD_GRACE,
        bytes_per_second_min: BYTES_PER_SECOND_MIN,
        retries_max: RETRIES_MAX,
    };
    let store = store_at(&url, &scheme, variables.clone(), connector);
    Ok((store.map_err(|why| without_secrets(why, &variables))?, root))
}

/// Replaces each secret value in `message` by its variable's name. A store's builder quotes a value that it can't use.
fn without_secrets(mut message: String, variables: &[(String, String)]) -> String {
    for (name, value) in variables {
        // Google's variables take a file's path, and a user may put the file's content there instead.
        let is_secret = SECRET_WORDS.iter().any(|word| name.contains(word)) || value.starts_with('{');
        if is_secret && !value.is_empty() {
            message = message.replace(value.as_str(), &format!("${name}"));
        }
    }
    message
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
    #[expect(deprecated, reason = "the other provider needs more than a C compiler")]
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
        let root = |text: &str| parse_location(text, &[]).map(|(_, root)| root.to_string());
        assert_eq!(root("/backup/redis"), Ok("backup/redis".to_owned()));
        assert_eq!(root("file:///backup/redis"), Ok("backup/redis".to_owned()));
        assert!(root("backup").unwrap().ends_with("/backup"), "from where we are");
        assert!(root("ftp://host/backup").is_err());
        assert!(root("s3:///backup").is_err());
        assert_eq!(directory_of("file:///my%20backup"), Some("/my backup".into()));
        assert_eq!(directory_of("s3://bucket/path"), None);
        assert_eq!(variable_prefix("gs://bucket/path"), Some("GOOGLE_"));
        assert_eq!(variable_prefix("/backup"), None);
    }

    #[test]
    fn a_message_names_a_secret_variable_instead_of_its_value() {
        let variables = [
            ("AWS_SECRET_ACCESS_KEY", "hunter2"),
            ("GOOGLE_SERVICE_ACCOUNT", "{private}"),
            ("AWS_SESSION_TOKEN", ""),
            ("AWS_REGION", "moon"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(
            without_secrets("hunter2 {private} moon".to_owned(), &variables),
            "$AWS_SECRET_ACCESS_KEY $GOOGLE_SERVICE_ACCOUNT moon"
        );
    }
}
