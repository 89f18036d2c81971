//! Holds the server's address and the proxy's credentials for that server.
//!
//! The proxy uses them to open each of its own connections. A password never appears in an error or a log. This module does not depend on
//! the commands that are later sent on a connection.

use super::cause::Diagnosis;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::files::read_password;
use redoubt_env::net::{Conn, Net};
use redoubt_types::BootTime;
use redoubt_types::limits::REFUSED_LOGIN_LOG_EVERY;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// The user of every connection that has not logged in.
pub const DEFAULT_USER: &str = "default";

/// The server's address and credentials. Cheap to clone.
#[derive(Clone)]
pub struct Upstream {
    address: String,
    login: Option<Login>,
    /// The network for the server, if it differs from the environment's.
    net: Option<Arc<dyn Net>>,
    /// The unknown subcommands that clients may send to this server.
    pub(super) allowed_subcommands: Arc<[String]>,
    /// The memory limit of the server's container.
    pub(crate) memory: Option<u64>,
}

/// The login of the proxy's own connections. Cheap to clone.
#[derive(Clone)]
pub struct Login {
    user: Arc<str>,
    state: Arc<Mutex<LoginState>>,
}

struct LoginState {
    password: String,
    /// The password file. It is read again at SIGHUP, and after the server has refused the password.
    file: Option<PathBuf>,
    /// When a refusal was last logged.
    logged_at: Option<BootTime>,
}

impl Upstream {
    /// Describes the server at `address` (`host:port` or `unix:PATH`). Connections log in as `login`, and use `net` if it is given.
    pub fn new(address: String, login: Option<Login>, net: Option<Arc<dyn Net>>) -> Self {
        Upstream {
            address,
            login,
            net,
            allowed_subcommands: Arc::default(),
            memory: None,
        }
    }

    /// Lets clients send these unknown subcommands.
    pub(crate) fn allowing(self, subcommands: &[String]) -> Self {
        Upstream {
            allowed_subcommands: subcommands.into(),
            ..self
        }
    }

    /// Opens a connection. The caller sets the deadline.
    ///
    /// # Errors
    /// When connecting fails.
    pub(crate) async fn connect(&self, env: &Env) -> io::Result<Box<dyn Conn>> {
        self.net(env).connect(&self.address).await
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.net.is_some()
    }

    pub(super) fn net<'a>(&'a self, env: &'a Env) -> &'a dyn Net {
        &**self.net.as_ref().unwrap_or_else(|| env.net())
    }

    /// Returns `host:port` or `unix:PATH`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the login of the proxy's own connections, or `None` if they don't log in.
    pub fn login(&self) -> Option<&Login> {
        self.login.as_ref()
    }

    /// Returns the user of the proxy's own connections.
    pub fn own_user(&self) -> &str {
        self.login.as_ref().map_or(DEFAULT_USER, Login::user)
    }
}

impl From<String> for Upstream {
    fn from(address: String) -> Self {
        Upstream::new(address, None, None)
    }
}

impl fmt::Debug for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Upstream")
            .field("address", &self.address)
            .field("login", &self.login)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl Login {
    /// Creates a login with a fixed password.
    pub fn new(user: String, password: String) -> Self {
        Self::with_source(user, password, None)
    }

    /// Creates a login whose password is the only line of `file`. The file is read again whenever the server refuses the password. So the
    /// password can be changed while the proxy runs: first in the file, then at the server.
    ///
    /// # Errors
    /// When the file can't be read or holds no valid password.
    pub fn from_file(env: &Env, user: String, file: &Path) -> io::Result<Self> {
        let password = read_password(env.files().as_ref(), file)?;
        Ok(Self::with_source(user, password, Some(file.to_owned())))
    }

    fn with_source(user: String, password: String, file: Option<PathBuf>) -> Self {
        let state = LoginState {
            password,
            file,
            logged_at: None,
        };
        Login {
            user: user.into(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Returns the user's name.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the current password.
    pub(super) fn password(&self) -> String {
        lock(&self.state).password.clone()
    }

    /// Reads the password's file again, if it has one. A failure keeps the password. Blocks on the disk.
    pub(crate) fn read_again(&self, env: &Env) -> io::Result<()> {
        // Every new connection takes the lock, so it must be free during the read.
        let file = lock(&self.state).file.clone();
        if let Some(file) = file {
            let password = read_password(env.files().as_ref(), &file)?;
            lock(&self.state).password = password;
        }
        Ok(())
    }

    /// Handles the server's `error` for AUTH. Reads the password again, and logs the refusal at a limited rate.
    pub(super) async fn on_refused(&self, env: &Env, error: &str) -> io::Error {
        let file = lock(&self.state).file.clone();
        if let Some(file) = file {
            match env.read_password_again(&file).await {
                Ok(password) => lock(&self.state).password = password,
                Err(error) => {
                    tracing::error!(%error, file = %file.display(), "can't read the server's password file again: the previous password stays in use");
                }
            }
        }
        let (user, mut state) = (self.user(), lock(&self.state));
        let (now, logged_at) = (env.now(), state.logged_at);
        if logged_at.is_none_or(|at| now.since(at) >= REFUSED_LOGIN_LOG_EVERY) {
            state.logged_at = Some(now);
            tracing::error!(
                user,
                "the server refuses the proxy's login: {error}. Correct --upstream-user and --upstream-password-file, or \
                 send the server ACL SETUSER {user} on >PASSWORD …"
            );
        }
        let message = format!("the server refuses the login of the user {user}: {error}");
        let diagnosis = Diagnosis::of_reply(error, message);
        io::Error::new(io::ErrorKind::PermissionDenied, diagnosis)
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Login").field(&self.user).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_env::files::remove_if_present;
    use redoubt_types::limits::PASSWORD_BYTES_MAX;

    fn login_of(text: &str) -> io::Result<(Login, tempfile::NamedTempFile)> {
        let file = tempfile::NamedTempFile::new()?;
        write(file.path(), text);
        let login = Login::from_file(&Env::real(), "u".to_owned(), file.path())?;
        Ok((login, file))
    }

    #[expect(clippy::disallowed_methods, reason = "a test's own file")]
    fn write(path: &Path, text: &str) {
        std::fs::write(path, text).unwrap();
    }

    #[tokio::test]
    async fn a_password_is_a_files_only_line() {
        for text in ["secret", "secret\n", "secret\r\n"] {
            assert_eq!(login_of(text).unwrap().0.password(), "secret");
        }
        assert_eq!(login_of(" with spaces \n").unwrap().0.password(), " with spaces ");
        for text in ["", "\n", "two\nlines", &"x".repeat(PASSWORD_BYTES_MAX + 1)] {
            assert!(login_of(text).is_err(), "{text:?}");
        }
    }

    #[tokio::test]
    async fn a_refused_password_is_read_again_and_never_shown() {
        let (login, file) = login_of("old-secret").unwrap();
        write(file.path(), "new-secret\n");
        assert_eq!(login.password(), "old-secret");
        let error = login.on_refused(&Env::real(), "WRONGPASS …").await;
        assert_eq!(login.password(), "new-secret");
        let upstream = Upstream::new("h:1".to_owned(), Some(login), None);
        let shown = format!("{error} {error:?} {upstream:?} {upstream}");
        assert!(!shown.contains("secret"), "{shown}");
    }

    #[tokio::test]
    async fn a_password_file_that_hangs_keeps_the_password_in_use() {
        let (env, (login, file)) = (Env::real(), login_of("secret").unwrap());
        remove_if_present(&**env.files(), file.path()).unwrap();
        // Opening a FIFO waits for a writer.
        let made = std::process::Command::new("mkfifo").arg(file.path()).status();
        assert!(made.unwrap().success());
        let (reloaded, reloading_env) = (login.clone(), env.clone());
        env.spawn_thread("reload", move || drop(reloaded.read_again(&reloading_env)))
            .unwrap();
        let error = login.on_refused(&env, "WRONGPASS …").await;
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(login.password(), "secret");
    }
}
