//! Opens an archive with the right credentials, and gives a client that reads it instead of the journal nodes.

use super::variables;
use crate::args::{Journal, Source};
use crate::failure::Failure;
use crate::{connect, output};
use redoubt_archive::{Archive, ArchiveError, ENDPOINT, Focus, Overview, serve_for};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_env::files::{Mode, decode_exact_text, read_small};
use redoubt_types::{ClusterId, JournalName};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Once;

/// The file from which the services of a host get the store's credentials.
const HOST_VARIABLES: &str = "/etc/redoubt/archive.env";
/// The largest file of variables.
const VARIABLES_BYTES_MAX: usize = 1024 * 1024;

/// Returns the archives at `url`, for reading. If the environment has no variable that the store's client reads, the host's file gives them.
///
/// # Errors
/// When the URL or the host's file is invalid, or `url` is a directory that does not exist.
pub(crate) fn at(env: &Env, url: &str) -> Result<Archive, Failure> {
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let names = Vec::from_iter(set.filter_map(|(name, _)| name.into_string().ok()));
    let archive = match host_variables(env, url, &names, Path::new(HOST_VARIABLES))? {
        Some(variables) => Archive::at_with(url, &variables)
            .map_err(Failure::from)
            .map_err(|e| e.with_message(format!("{e} (with the variables of {HOST_VARIABLES})")))?,
        None => Archive::at(url)?,
    };
    if let Some(directory) = archive.directory()
        && let Err(e) = env.files().list(directory)
        && matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
    {
        return Err(Failure::failed(format!(
            "there is no archive at {}, because this machine has no directory {}: check the path, and that its volume is mounted",
            archive.url(),
            directory.display()
        )));
    }
    Ok(archive)
}

/// Returns the variables of `file`, unless `url` needs none, the environment has one of its store, or the file can't be opened.
/// `environment` has the names of the variables that are set.
fn host_variables(
    env: &Env,
    url: &str,
    environment: &[String],
    file: &Path,
) -> Result<Option<Vec<(String, String)>>, Failure> {
    static NOTED: Once = Once::new();
    let Some(prefix) = Archive::variable_prefix(url) else {
        return Ok(None);
    };
    let own = environment.iter().find(|name| Archive::reads_variable(url, name));
    match (env.files().open(file, Mode::Read), own) {
        (Ok(_), None) => read_variables(env, file).map(Some),
        (Ok(_), Some(name)) => {
            NOTED.call_once(|| output::note(&format!("{name} is set, so {} is not read", file.display())));
            Ok(None)
        }
        (Err(e), _) if e.kind() == ErrorKind::NotFound || own.is_some() => Ok(None),
        // The machine's role may be enough, so this is no error.
        (Err(e), _) => {
            let file = file.display();
            let note = format!(
                "can't read {file}: {e}. If the store needs it, run as root or set the {prefix}* variables"
            );
            NOTED.call_once(|| output::note(&note));
            Ok(None)
        }
    }
}

/// Reads a file of environment variables. An error names the file and the line, and quotes nothing.
pub(crate) fn read_variables(env: &Env, file: &Path) -> Result<Vec<(String, String)>, Failure> {
    let bytes = read_small(&**env.files(), file, VARIABLES_BYTES_MAX).map_err(Failure::at("read", file))?;
    let text = decode_exact_text(&bytes).map_err(Failure::at("read", file))?;
    variables::parse(&text).map_err(|e| Failure::failed(format!("{}, {e}", file.display())))
}

/// Returns a client that reads from the nodes or from an archive. It avoids the nodes from before a recovery, and says how old a
/// mirror's data is.
pub(crate) async fn reader(env: &Env, source: Source) -> Result<Client, Failure> {
    client(env, connect::current_source(env, source).await).await
}

/// Works like [`reader`], for a [`connect::current_source`].
pub(crate) async fn client(env: &Env, source: Source) -> Result<Client, Failure> {
    let Some(url) = &source.archive else {
        let client = connect::client(env, source.journal());
        return crate::age::note(env, &client).await.map(|()| client);
    };
    let (archive, cluster) = (at(env, url)?, source.cluster);
    match client_in(env, &archive, cluster, source.journal, Focus::Any).await {
        Ok(client) => Ok(client),
        Err(error) => Err(with_choices(&archive, cluster, error).await),
    }
}

/// Returns a client of one journal in a place that is open already.
pub(crate) async fn client_in(
    env: &Env,
    archive: &Archive,
    cluster: Option<ClusterId>,
    journal: JournalName,
    focus: Focus,
) -> Result<Client, ArchiveError> {
    let served = serve_for(env, archive.find(cluster, &journal).await?, focus).await?;
    let endpoints = vec![ENDPOINT.to_owned()].into();
    Ok(connect::client(
        &served,
        Journal {
            endpoints,
            journal,
            cluster,
        },
    ))
}

/// Converts `error`. If the chosen `cluster` has no such archive, the message shows the archives that exist.
pub(super) async fn with_choices(
    archive: &Archive,
    cluster: Option<ClusterId>,
    error: ArchiveError,
) -> Failure {
    if cluster.is_some()
        && matches!(error, ArchiveError::Nothing(_))
        && let Ok(found) = archive.overview().await
        && !found.is_empty()
    {
        let list = describe_all(&found);
        return Failure::failed(format!(
            "{error}; choose one with --cluster and --journal:\n{list}"
        ));
    }
    error.into()
}

/// Returns one indented line for each archive.
pub(crate) fn describe_all(found: &[Overview]) -> String {
    Vec::from_iter(found.iter().map(|found| format!("  {found}"))).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_file_counts_only_without_a_variable_of_that_store() {
        let (env, dir) = (Env::real(), tempfile::tempdir().unwrap());
        let file = dir.path().join("archive.env");
        let read = |url: &str, set: &str| host_variables(&env, url, &[set.to_owned()], &file);
        assert_eq!(read("s3://bucket", "HOME").unwrap(), None);

        redoubt_env::files::write_private(&**env.files(), &file, b"\xef\xbb\xbfAWS_REGION=moon\r\n").unwrap();
        let variables = vec![("AWS_REGION".to_owned(), "moon".to_owned())];
        for unread in ["GOOGLE_SERVICE_ACCOUNT", "AWS_PROFILE", "AWS_PAGER"] {
            assert_eq!(
                read("s3://bucket", unread).unwrap().as_ref(),
                Some(&variables),
                "{unread}"
            );
        }
        assert_eq!(read("s3://bucket", "AWS_ACCESS_KEY_ID").unwrap(), None);

        redoubt_env::files::write_private(&**env.files(), &file, b"A=b\nhunter2\n").unwrap();
        assert_eq!(read("/backup", "HOME").unwrap(), None);
        let error = read("s3://bucket", "HOME").unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("{}, line 2: ", file.display())),
            "{error}"
        );
    }
}
