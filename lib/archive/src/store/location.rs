//! Opens the place that holds archives, and says where that place is.

use super::connection::Connection;
use super::{Archive, ArchiveError};
use crate::url::{directory_of, is_known_variable, parse_location, process_variables, variable_prefix};
use object_store::ObjectStore;
use object_store::path::Path;
use redoubt_security::redact;
use std::sync::Arc;

impl Archive {
    /// Returns the archives at `url`, without doing any I/O. The URL is `s3://bucket/path`, `gs://bucket/path` or `az://container/path`,
    /// configured by the usual environment variables. A directory is `file:///path` or a plain path.
    ///
    /// # Errors
    /// [`ArchiveError::Url`] when the URL or the store's configuration is invalid.
    pub fn at(url: &str) -> Result<Self, ArchiveError> {
        Self::at_with(url, &process_variables())
    }

    /// Works like [`Archive::at`], with `variables` in place of the environment.
    ///
    /// # Errors
    /// The same as for [`Archive::at`].
    pub fn at_with(url: &str, variables: &[(String, String)]) -> Result<Self, ArchiveError> {
        let (plain, root) = parse_location(url, variables).map_err(|why| ArchiveError::Url {
            url: redact(url),
            why: redact(&why),
        })?;
        let (location, checksum) = (
            url.to_owned(),
            ("AWS_CHECKSUM_ALGORITHM".to_owned(), "sha256".to_owned()),
        );
        let variables = Archive::reads_variable(url, &checksum.0).then(|| [variables, &[checksum]].concat());
        let store = Connection::new(
            plain,
            Box::new(move || Some(parse_location(&location, &variables?).ok()?.0)),
        );
        // Redact the URL only if it contains a secret, because the URL also identifies the archive. Redacting treats the text before an `@`
        // as credentials. But in an Azure URL that text is the container's name, which must stay.
        let has_secret =
            url::Url::parse(url).is_ok_and(|url| url.password().is_some() || url.query().is_some());
        Ok(Archive {
            url: if has_secret { redact(url) } else { url.to_owned() },
            store,
            root,
            directory: directory_of(url),
        })
    }

    /// Returns the archives in `store`, such as a test's store in memory.
    pub fn in_store(store: Arc<dyn ObjectStore>) -> Self {
        Archive {
            url: "test".to_owned(),
            store: Connection::without_checksums(store),
            root: Path::default(),
            directory: None,
        }
    }

    /// Returns the prefix of the variables that configure the store at `url`, such as `AWS_`. A directory has none.
    pub fn variable_prefix(url: &str) -> Option<&'static str> {
        variable_prefix(url)
    }

    /// Whether the client of the store at `url` reads the environment variable `name`.
    pub fn reads_variable(url: &str, name: &str) -> bool {
        variable_prefix(url).is_some_and(|prefix| is_known_variable(prefix, name))
    }

    /// Returns the URL as given, without credentials.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the absolute path, if the place is a directory. That directory need not exist.
    pub fn directory(&self) -> Option<&std::path::Path> {
        self.directory.as_deref()
    }
}
