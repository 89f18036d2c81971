//! Parses the target's address and credentials from a URL. The password is never displayed.

use percent_encoding::percent_decode_str;
use redoubt_env::Env;
use redoubt_env::net::tls::{ClientFiles, TlsNet};
use redoubt_env::net::{Net, UNIX};
use redoubt_security::Reloads;
use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::Arc;

const DEFAULT_PORT: u16 = 6379;

/// A target: `redis://[[user]:password@]host[:port][/0]`, the same with `rediss://`, or `unix://[[user]:password@]/path/to/socket`.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// `host:port` or `unix:PATH`.
    address: String,
    tls: bool,
    user: Option<String>,
    password: Option<String>,
}

/// Why a text is not a valid target URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    /// The scheme is unknown or missing.
    #[error("the URL must begin with redis://, rediss:// or unix://")]
    Scheme,
    /// No host.
    #[error("the URL has no host")]
    NoHost,
    /// The port is not a number from 1 to 65535.
    #[error("the URL's port is not a number from 1 to 65535")]
    Port,
    /// A database other than 0.
    #[error(
        "the URL may name only database 0: the journal selects the databases, and the position key is in database 0"
    )]
    Database,
    /// A % is not followed by two hexadecimal digits, or the decoded text is not UTF-8.
    #[error("the URL's user or password has a % that is not followed by two hexadecimal digits")]
    Escape,
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<Self, EndpointError> {
        let (scheme, rest) = text.split_once("://").ok_or(EndpointError::Scheme)?;
        if !matches!(scheme, "redis" | "rediss" | "unix") {
            return Err(EndpointError::Scheme);
        }
        let is_unix = scheme == "unix";
        let (login, location) = match rest.rsplit_once('@') {
            // A path begins with a slash and may contain any character, including @.
            Some((login, location)) if !(is_unix && rest.starts_with('/')) => (login, location),
            _ => ("", rest),
        };
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (user, password) = (percent_decode(user)?, percent_decode(password)?);
        let endpoint = |address: String| Endpoint {
            address,
            tls: scheme == "rediss",
            user: Some(user).filter(|u| !u.is_empty()),
            password: Some(password).filter(|p| !p.is_empty()),
        };
        if is_unix {
            return if location.is_empty() {
                Err(EndpointError::NoHost)
            } else {
                Ok(endpoint(format!("{UNIX}{location}")))
            };
        }
        let (host, db) = location.split_once('/').unwrap_or((location, ""));
        if !matches!(db, "" | "0") {
            return Err(EndpointError::Database);
        }
        // The colons of an IPv6 address are inside brackets.
        let (host, port) = match host.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => {
                (host, port.parse().map_err(|_| EndpointError::Port)?)
            }
            _ => (host, DEFAULT_PORT),
        };
        if host.is_empty() {
            return Err(EndpointError::NoHost);
        }
        if port == 0 {
            return Err(EndpointError::Port);
        }
        Ok(endpoint(format!("{host}:{port}")))
    }
}

fn percent_decode(text: &str) -> Result<String, EndpointError> {
    // Check the escapes here, because the decoder would keep a malformed escape as literal text.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) if text.split('%').skip(1).all(is_escape) => Ok(decoded.into_owned()),
        _ => Err(EndpointError::Escape),
    }
}

impl Endpoint {
    /// Returns `host:port` or `unix:PATH`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Whether it has a password.
    pub fn has_password(&self) -> bool {
        self.password.is_some()
    }

    /// Replaces the password, for users who keep it out of the URL.
    pub fn with_password(mut self, password: String) -> Self {
        self.password = Some(password).filter(|p| !p.is_empty());
        self
    }

    /// Returns the endpoint of another node of the same cluster, with the same login.
    pub(crate) fn at(&self, address: &str) -> Self {
        Endpoint {
            address: address.to_owned(),
            ..self.clone()
        }
    }

    /// Returns the user as which a connection acts.
    pub(crate) fn user(&self) -> &str {
        let user = self.user.as_deref().filter(|_| self.has_password());
        user.unwrap_or("default")
    }

    /// Returns the AUTH command that a connection begins with, if any.
    pub(crate) fn auth(&self) -> Option<Vec<&[u8]>> {
        let password = self.password.as_ref()?.as_bytes();
        Some(match &self.user {
            Some(user) => vec![b"AUTH", user.as_bytes(), password],
            None => vec![b"AUTH", password],
        })
    }

    /// Returns the network that reaches the target. `tls` has the trusted CA and the client certificate.
    ///
    /// # Errors
    /// When the URL requires TLS, and `tls` is missing or invalid.
    pub fn net(&self, env: &Env, tls: Option<ClientFiles>) -> io::Result<Arc<dyn Net>> {
        self.reloadable_net(env, tls, &Reloads::default())
    }

    /// Like [`Endpoint::net`], and also registers the certificates in `reloads`.
    ///
    /// # Errors
    /// The same as for [`Endpoint::net`].
    pub fn reloadable_net(
        &self,
        env: &Env,
        tls: Option<ClientFiles>,
        reloads: &Reloads,
    ) -> io::Result<Arc<dyn Net>> {
        match tls {
            None if self.tls => Err(io::Error::other(
                "rediss:// needs --into-ca, the file of the CA that signed the server's certificate",
            )),
            Some(files) if self.tls => {
                let net = TlsNet::new(Arc::clone(env.net()), Arc::clone(env.files()), files, None)?;
                reloads.add_certificates("the target's certificates", net.certificates());
                Ok(Arc::new(net))
            }
            _ => Ok(Arc::clone(env.net())),
        }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Endpoint").field(&self.address).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> (String, bool, Vec<String>) {
        let endpoint: Endpoint = text.parse().unwrap();
        let auth = endpoint.auth().unwrap_or_default();
        let words = auth
            .iter()
            .map(|w| String::from_utf8_lossy(w).into_owned())
            .collect();
        (endpoint.address.clone(), endpoint.tls, words)
    }

    fn words(words: &[&str]) -> Vec<String> {
        words.iter().map(|w| (*w).to_owned()).collect()
    }

    #[test]
    fn urls_are_read() {
        assert_eq!(parsed("redis://h"), ("h:6379".to_owned(), false, vec![]));
        assert_eq!(parsed("rediss://h:1/0"), ("h:1".to_owned(), true, vec![]));
        assert_eq!(parsed("redis://[::1]:7"), ("[::1]:7".to_owned(), false, vec![]));
        assert_eq!(parsed("redis://[::1]"), ("[::1]:6379".to_owned(), false, vec![]));
        let (address, _, auth) = parsed("redis://u:p%40%3a:@h:2");
        assert_eq!((address.as_str(), auth), ("h:2", words(&["AUTH", "u", "p@::"])));
        assert_eq!(parsed("redis://:secret@h").2, words(&["AUTH", "secret"]));
        assert_eq!(
            parsed("unix:///run/r@.sock"),
            ("unix:/run/r@.sock".to_owned(), false, vec![])
        );
        let (address, _, auth) = parsed("unix://u:p@/run/r.sock");
        assert_eq!(
            (address.as_str(), auth),
            ("unix:/run/r.sock", words(&["AUTH", "u", "p"]))
        );
    }

    #[test]
    fn an_invalid_url_gets_a_specific_error() {
        for (text, error) in [
            ("h:1", EndpointError::Scheme),
            ("http://h", EndpointError::Scheme),
            ("redis://", EndpointError::NoHost),
            ("redis://u:p@", EndpointError::NoHost),
            ("redis://h:x", EndpointError::Port),
            ("redis://h:0", EndpointError::Port),
            ("redis://h/1", EndpointError::Database),
            ("redis://u:%4@h", EndpointError::Escape),
            ("unix://", EndpointError::NoHost),
        ] {
            assert_eq!(text.parse::<Endpoint>(), Err(error), "{text}");
        }
    }

    #[test]
    fn a_password_is_not_shown() {
        let endpoint: Endpoint = "redis://u:secret@h".parse().unwrap();
        assert!(!format!("{endpoint:?}").contains("secret"));
    }
}
