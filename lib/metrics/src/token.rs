//! Checks the bearer token that guards `/metrics`.

use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::files::read_password;
use redoubt_security::PacedLog;
use std::io;
use std::path::PathBuf;
use std::sync::Mutex;

/// A token from a file. While the file can't be read, the token that was read last stays valid.
pub(crate) struct Token {
    env: Env,
    file: PathBuf,
    current: Mutex<Option<String>>,
    log: PacedLog,
}

impl Token {
    pub(crate) async fn new(env: &Env, file: PathBuf) -> Self {
        let token = Token {
            env: env.clone(),
            file,
            current: Mutex::default(),
            log: PacedLog::new(env),
        };
        token.refresh().await;
        token
    }

    /// Blocks on the disk.
    pub(crate) fn read_again(&self) -> io::Result<()> {
        self.accept(read_password(self.env.files().as_ref(), &self.file))
    }

    fn accept(&self, read: io::Result<String>) -> io::Result<()> {
        let token = read.map_err(|e| io::Error::other(format!("{}: {e}", self.file.display())))?;
        *lock(&self.current) = Some(token);
        Ok(())
    }

    /// Whether a request carries the token. Reads the token file again first, so a new token takes effect without a signal to reload.
    pub(crate) async fn admits(&self, headers: &HeaderMap) -> bool {
        self.refresh().await;
        let presented = headers
            .get(AUTHORIZATION)
            .and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        let current = lock(&self.current);
        // Compare all bytes, so that the time taken does not reveal how much of the token was right.
        current.as_ref().zip(presented).is_some_and(|(token, presented)| {
            token.len() == presented.len()
                && token.bytes().zip(presented).fold(0, |d, (a, b)| d | (a ^ b)) == 0
        })
    }

    async fn refresh(&self) {
        let read = self.env.read_password_again(&self.file).await;
        if let Err(error) = self.accept(read) {
            self.log.warn(match *lock(&self.current) {
                Some(_) => format!(
                    "the metrics token file can't be read again, so the previous token stays valid: {error}"
                ),
                None => {
                    format!("all metrics requests are refused, because the token can't be read: {error}")
                }
            });
        }
    }
}
